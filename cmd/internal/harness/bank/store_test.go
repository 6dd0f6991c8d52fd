package bank

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/uuid"
	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/cmd/internal/sqlaccounts"
	"github.com/decree-tx/decree/cmd/internal/testcerts"
	"github.com/decree-tx/decree/participants"
	grpcparticipant "github.com/decree-tx/decree/participants/grpc"
	"github.com/decree-tx/decree/participants/kv"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/statements"
	participantv1 "github.com/decree-tx/decree/transport/api/decree/participant/v1"
	"github.com/decree-tx/decree/transport/certs"
)

// These tests check that each account store builds correct payloads and reads its participant's
// data correctly. They use real database servers and services.

func TestMain(m *testing.M) { os.Exit(databases.Run(m)) }

const cluster = "c1"

func newID(t *testing.T) (id [16]byte) {
	t.Helper()
	made, err := uuid.NewV7()
	if err != nil {
		t.Fatal(err)
	}
	return made
}

func branchOf(t *testing.T, payload any) participants.Branch {
	t.Helper()
	text, err := json.Marshal(payload)
	if err != nil {
		t.Fatal(err)
	}
	return participants.Branch{Cluster: cluster, TxID: newID(t), Number: 1, Epoch: 1, Payload: text}
}

func nameOf(b participants.Branch) Branch { return Branch{b.TxID.String(), b.Number} }

// checkContents checks the balances and the states of the branches.
func checkContents(t *testing.T, got Contents, balances map[string]int64, branches map[Branch]participants.Status) {
	t.Helper()
	if !maps.Equal(got.Balances, balances) {
		t.Errorf("balances %v, want %v", got.Balances, balances)
	}
	if !maps.Equal(got.Branches, branches) {
		t.Errorf("branches %v, want %v", got.Branches, branches)
	}
}

// scenario drives a store's participant. It opens two accounts, commits one move, leaves one
// prepared, and gets one rejected.
func scenario(t *testing.T, o AccountStore, p participants.Participant) (branches map[Branch]participants.Status) {
	t.Helper()
	ctx := t.Context()
	prepare := func(moves []Move, opening, yes bool) participants.Branch {
		t.Helper()
		b := branchOf(t, o.Payload(moves, opening))
		if vote, err := p.Prepare(ctx, b); err != nil || (vote.Reason == "") != yes {
			t.Fatalf("prepare %v: %v %v, want yes: %t", moves, vote, err, yes)
		}
		return b
	}
	alice, bob := Account{"b", "alice"}, Account{"b", "bob"}
	opening := prepare([]Move{{alice, 100}, {bob, 7}}, true, true)
	if err := p.Commit(ctx, opening); err != nil {
		t.Fatal(err)
	}
	moved := prepare([]Move{{alice, -30}, {bob, 3}}, false, true)
	if err := p.Commit(ctx, moved); err != nil {
		t.Fatal(err)
	}
	prepare([]Move{{alice, -71}}, false, false)
	held := prepare([]Move{{alice, -70}}, false, true)
	if got, err := o.Prepared(ctx, cluster); err != nil || !slices.Equal(got, []Branch{nameOf(held)}) {
		t.Errorf("prepared %v (%v), want %v", got, err, nameOf(held))
	}
	return map[Branch]participants.Status{
		nameOf(opening): participants.StatusCommitted, nameOf(moved): participants.StatusCommitted, nameOf(held): participants.StatusPrepared,
	}
}

// withoutRefusals removes a participant's records of its own no votes.
func withoutRefusals(c Contents) Contents {
	maps.DeleteFunc(c.Branches, func(_ Branch, s participants.Status) bool { return s == participants.StatusAborted })
	return c
}

func listen(t *testing.T) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// serve runs a service until stop is called.
func serve(t *testing.T, run func(ctx context.Context) error) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	served := make(chan error, 1)
	go func() { served <- run(ctx) }()
	return func() {
		cancel()
		if err := <-served; err != nil {
			t.Errorf("the service ended: %v", err)
		}
	}
}

// driven opens the store's service with decree's gRPC driver.
func driven(t *testing.T, o AccountStore) participants.Participant {
	t.Helper()
	p := o.Registration()
	config, err := p.GetConfig().MarshalJSON()
	if err != nil {
		t.Fatal(err)
	}
	opened, err := grpcparticipant.Driver{}.Open(t.Context(),
		participants.Registration{Name: p.GetName(), Driver: p.GetDriver(), Config: config}, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { opened.Close() })
	return opened
}

func TestServicesAsAccountStores(t *testing.T) {
	tier.From(t, tier.CI)
	secured, err := testcerts.New(filepath.Join(t.TempDir(), "certs"), testcerts.LongLife)
	if err != nil {
		t.Fatal(err)
	}
	defer secured.Close()
	for name, c := range map[string]*testcerts.Certificates{"in plain text": nil, "by TLS": secured} {
		t.Run(name, func(t *testing.T) { testServicesAsOffices(t, c) })
	}
}

// credentialsOf returns the server credentials that the service's process would use.
func credentialsOf(t *testing.T, c *testcerts.Certificates) []grpc.ServerOption {
	t.Helper()
	if c == nil {
		return nil
	}
	files, err := c.Service("b")
	if err != nil {
		t.Fatal(err)
	}
	source, err := certs.Open(files, nil)
	if err != nil {
		t.Fatal(err)
	}
	return []grpc.ServerOption{grpc.Creds(credentials.NewTLS(source.ServerForNodes("h2")))}
}

// connect returns a Participant for the service at address.
func connect(t *testing.T, address string, c *testcerts.Certificates) *localcluster.Participant {
	t.Helper()
	p, err := localcluster.ConnectParticipant("b", address, c)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Close() })
	return p
}

func testServicesAsOffices(t *testing.T, c *testcerts.Certificates) {
	path := filepath.Join(t.TempDir(), "store.DB")
	for _, tt := range []struct {
		kind  string
		open  func(*localcluster.Participant, string) AccountStore
		serve func(ctx context.Context, l net.Listener, path string, opts ...grpc.ServerOption) error
	}{
		{"kv", NewKV, func(ctx context.Context, l net.Listener, path string, opts ...grpc.ServerOption) error {
			store, err := kv.Open(ctx, path, hclog.NewNullLogger())
			if err != nil {
				return err
			}
			defer store.Close()
			return grpcparticipant.Serve(ctx, l, store, opts...)
		}},
		{"wallet", NewWallet, ServeWallet},
	} {
		t.Run(tt.kind, func(t *testing.T) {
			path := path + tt.kind
			l := listen(t)
			store := tt.open(connect(t, l.Addr().String(), c), path)
			stop := serve(t, func(ctx context.Context) error { return tt.serve(ctx, l, path, credentialsOf(t, c)...) })
			want := scenario(t, store, driven(t, store))
			stop()
			got, err := store.Read(t.Context(), cluster)
			if err != nil {
				t.Fatal(err)
			}
			checkContents(t, withoutRefusals(got), map[string]int64{"alice": 70, "bob": 10}, want)
			if others, err := store.Read(t.Context(), "other"); err != nil || len(others.Branches) != 0 || len(others.Foreign) < len(want) {
				t.Errorf("another cluster's got: %v (%v)", others, err)
			}
		})
	}
}

// database is a store's database, in which the test writes what a driver would.
type database struct {
	t      *testing.T
	server *databases.Server
	name   string
	store  *sqlStore
}

func (d database) exec(sql string) {
	d.t.Helper()
	if err := d.server.Exec(d.t.Context(), d.name, sql); err != nil {
		d.t.Fatal(err)
	}
}

func openDatabase(t *testing.T, e databases.Engine) database {
	t.Helper()
	server := databases.Shared(t, e)
	name := databases.FreshDatabase(t, server)
	store, err := sqlaccounts.New(t.Context(), server.Engine(), server.DSN(name), "b", "env:DSN")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { store.DB.Close() })
	d := database{t, server, name, &sqlStore{store}}
	d.exec(`CREATE TABLE decree_branch (gid varchar(128) PRIMARY KEY, state varchar(8))`)
	return d
}

// prepared leaves a branch prepared under a name that decree could have given.
func (d database) prepared(b marker.Branch) {
	if d.server.Engine() == databases.Postgres {
		d.exec(fmt.Sprintf(`BEGIN; INSERT INTO decree_branch VALUES ('%s', 'prepared'); PREPARE TRANSACTION '%[1]s'`, b.GID()))
		d.t.Cleanup(func() { d.server.Exec(context.Background(), d.name, fmt.Sprintf(`ROLLBACK PREPARED '%s'`, b.GID())) })
		return
	}
	d.exec(fmt.Sprintf(`XA START %s; INSERT INTO decree_branch VALUES ('%s', 'prepared'); XA END %[1]s; XA PREPARE %[1]s`, b.XID(), b.GID()))
	d.t.Cleanup(func() { d.server.Exec(context.Background(), d.name, fmt.Sprintf(`XA ROLLBACK %s`, b.XID())) })
}

func TestDatabasesAsAccountStores(t *testing.T) {
	tier.From(t, tier.CI)
	for _, e := range []databases.Engine{databases.Postgres, databases.MySQLOrMariaDB()} {
		t.Run(e.String(), func(t *testing.T) {
			d := openDatabase(t, e)
			mark := func(n int) marker.Branch { return marker.Branch{Cluster: cluster, TxID: newID(t), Number: n} }
			committed, aborted, held := mark(1), mark(2), mark(3)
			d.exec(`INSERT INTO account VALUES ('alice', 70), ('bob', 10)`)
			d.exec(fmt.Sprintf(`INSERT INTO decree_branch VALUES ('%s', 'prepared'), ('%s', 'aborted'), ('own', 'x')`, committed.GID(), aborted.GID()))
			d.prepared(held)

			got, err := d.store.Read(t.Context(), cluster)
			if err != nil {
				t.Fatal(err)
			}
			want := map[Branch]participants.Status{
				{committed.TxID.String(), 1}: participants.StatusCommitted, {aborted.TxID.String(), 2}: participants.StatusAborted,
				{held.TxID.String(), 3}: participants.StatusPrepared,
			}
			balances := map[string]int64{"alice": 70, "bob": 10}
			checkContents(t, got, balances, want)
			if !slices.Contains(got.Foreign, "own in state x") {
				t.Errorf("strangers %v", got.Foreign)
			}
			posted, err := d.store.Posted(t.Context(), cluster)
			if err != nil {
				t.Fatal(err)
			}
			delete(want, Branch{held.TxID.String(), 3})
			checkContents(t, posted, balances, want)
			if got, err := d.store.Prepared(t.Context(), cluster); err != nil || !slices.Equal(got, []Branch{{held.TxID.String(), 3}}) {
				t.Errorf("prepared %v (%v)", got, err)
			}
			if _, err := d.store.Prepared(t.Context(), "other"); err == nil || !strings.Contains(err.Error(), "does not belong to the cluster") {
				t.Errorf("another cluster's prepared: %v", err)
			}
		})
	}
}

// The payloads must match the catalogue, and the catalogue's SQL must run on a real server.
func TestPayloadsMatchTheCatalogue(t *testing.T) {
	tier.From(t, tier.CI)
	for _, e := range []databases.Engine{databases.Postgres, databases.MySQLOrMariaDB()} {
		t.Run(e.String(), func(t *testing.T) {
			d := openDatabase(t, e)
			var set statements.Set
			config, err := d.store.Registration().GetConfig().Fields["catalogue"].MarshalJSON()
			if err == nil {
				decoder := json.NewDecoder(bytes.NewReader(config))
				decoder.DisallowUnknownFields()
				err = decoder.Decode(&set.Catalogue)
			}
			if err != nil || set.Validate() != nil {
				t.Fatalf("catalogue %s: %v, %v", config, err, set.Validate())
			}
			alice, bob := Account{"b", "alice"}, Account{"b", "bob"}
			for _, step := range []struct {
				moves   []Move
				opening bool
				want    string // the rows affected by each statement
			}{
				{[]Move{{alice, 100}, {bob, 0}}, true, "1 1"},
				{[]Move{{alice, -30}, {bob, 30}}, false, "1 1"},
				{[]Move{{alice, -71}}, false, "0"},
			} {
				payload, err := json.Marshal(d.store.Payload(step.moves, step.opening))
				if err != nil {
					t.Fatal(err)
				}
				parsed, err := set.Parse(payload)
				if err != nil {
					t.Fatalf("%s: %v", payload, err)
				}
				var rows []string
				for _, s := range parsed {
					args := slices.Clone(s.Args)
					for i, arg := range args {
						if n, ok := arg.(json.Number); ok {
							args[i], _ = n.Int64()
						}
					}
					done, err := d.store.DB.ExecContext(t.Context(), s.SQL, args...)
					if err != nil {
						t.Fatal(err)
					}
					n, _ := done.RowsAffected()
					rows = append(rows, fmt.Sprint(n))
				}
				if got := strings.Join(rows, " "); got != step.want {
					t.Errorf("%s touched %s rows, want %s", payload, got, step.want)
				}
			}
			got, err := d.store.Read(t.Context(), cluster)
			if err != nil {
				t.Fatal(err)
			}
			checkContents(t, got, map[string]int64{"alice": 70, "bob": 30}, nil)
		})
	}
}

// A prepared move must be invisible, and an abort must release it.
func TestWalletAbortReleasesTheReservation(t *testing.T) {
	path := filepath.Join(t.TempDir(), "wallet.db")
	l := listen(t)
	store := NewWallet(connect(t, l.Addr().String(), nil), path)
	stop := serve(t, func(ctx context.Context) error { return ServeWallet(ctx, l, path) })
	branches := scenario(t, store, driven(t, store))
	for b, status := range branches {
		if status != participants.StatusPrepared {
			continue
		}
		api := store.(*walletStore).API
		if _, err := api.Abort(t.Context(), &participantv1.AbortRequest{Branch: &participantv1.Branch{Cluster: cluster, Txid: b.TxID, Number: uint32(b.Number), Epoch: 1}}); err != nil {
			t.Fatal(err)
		}
		delete(branches, b)
	}
	stop()
	got, err := store.Read(t.Context(), cluster)
	if err != nil {
		t.Fatal(err)
	}
	checkContents(t, got, map[string]int64{"alice": 70, "bob": 10}, branches)
}
