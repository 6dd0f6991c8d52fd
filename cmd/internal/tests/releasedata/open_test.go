package releasedata

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"google.golang.org/protobuf/proto"

	"github.com/decree-tx/decree/cmd/internal/commands"
	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/cmd/internal/daemon"
	"github.com/decree-tx/decree/cmd/internal/drivers"
	"github.com/decree-tx/decree/cmd/internal/harness/releases"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/brokers"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/participanttest/transcript"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

var writeFlag = flag.String("write", "", "build this `release`, and replace its data with what it writes")

// newSession separates the parts of a dump, because a MySQL session can prepare only one branch.
const newSession = "-- In a new session:\n"

func TestDataOfEveryReleaseOpens(t *testing.T) {
	stores := []string{"boltdb", "wal"}
	versions := releases.Versions(t, repositoryRoot)
	if tier.Current() == tier.Quick {
		versions = versions[len(versions)-1:]
	}
	if *writeFlag != "" {
		versions = []string{*writeFlag}
		root, err := filepath.Abs(repositoryRoot)
		must(t, err)
		binary := releases.Build(t, root, *writeFlag, t.TempDir(), "")
		for _, store := range stores {
			if !t.Run("write/"+store, func(t *testing.T) { dataset{*writeFlag, store}.write(t, binary) }) {
				return
			}
		}
	}
	var all []*reader
	for _, version := range versions {
		for _, store := range stores {
			r := &reader{dataset: dataset{version, store}}
			text, err := os.ReadFile(r.path("records.json"))
			if err != nil {
				t.Fatalf("release %s has no data (%v); run make release-data RELEASE=%[1]s", version, err)
			}
			must(t, json.Unmarshal(text, &r.release))
			all = append(all, r)
		}
	}
	servers := map[string]*databases.Server{}
	for name, engine := range engines {
		servers[name] = databases.ForTest(t, engine, databases.Options{})
	}
	loadDumps(t, servers, all)
	broker, stream := startBroker(t)
	for _, r := range all {
		r.servers, r.broker, r.stream = servers, broker, stream
		t.Run(r.version+"/"+r.store, func(t *testing.T) {
			t.Parallel()
			r.dir = unpack(t, r.path("files.tar.zst"))
			r.checkCoverage(t)
			t.Run("directory", r.openDirectory)
			t.Run("backup", r.restoreBackup)
		})
	}
}

// loadDumps creates the readers' databases, and waits until they no longer look like an unfinished load.
func loadDumps(t *testing.T, servers map[string]*databases.Server, readers []*reader) {
	for _, name := range []string{"mysql", "postgres"} {
		for _, r := range readers {
			dump, err := os.ReadFile(r.path(name + ".sql"))
			sql := string(dump)
			if name == "mysql" {
				sql = strings.ReplaceAll(sql, newSession, "connect;\n")
			}
			must(t, err, servers[name].Create(t.Context(), r.database()), servers[name].Exec(t.Context(), r.database(), sql))
		}
	}
	const recent = "SELECT 1 FROM information_schema.tables WHERE table_schema LIKE 'shop%' AND create_time >= NOW() - INTERVAL 2 SECOND"
	poll.Until(t, "the tables to be older than two seconds", func() bool { return len(query(t, servers["mysql"], "", recent)) == 0 })
}

// reader opens one dataset with the current code.
type reader struct {
	dataset
	release records
	dir     string // has the files of the archive

	// All readers share these.
	servers map[string]*databases.Server
	broker  *brokers.Server
	stream  jetstream.Stream
}

// checkCoverage makes sure that the data has everything that the other checks are meant to exercise.
func (r *reader) checkCoverage(t *testing.T) {
	logs, _ := filepath.Glob(filepath.Join(r.dir, "data", map[string]string{"boltdb": "raft.db", "wal": "wal/*.wal"}[r.store]))
	snapshot := snapshotIndex(t, filepath.Join(r.dir, "data"))
	if len(logs) == 0 || len(r.release.Audit) == 0 || len(r.release.KV) == 0 || len(r.release.Orders) != 2*len(kinds) {
		t.Fatalf("the data lacks a %s log, an audit trail, kv values or some orders", r.store)
	}
	for order, txid := range r.release.Orders {
		tx, want := r.release.transaction(txid), r.order(order)
		kind := kindOf(order)
		if tx.GetState() != kinds[kind].left || len(tx.GetBranches()) != len(want.Branches) || kind != "open" && tx.GetKey() != want.Key {
			t.Fatalf("%s is not what its name says: %v", order, tx)
		}
		if inSnapshot := tx.GetStaged().GetIndex() <= snapshot; inSnapshot != strings.HasSuffix(order, "-1") {
			t.Fatalf("%s is on the wrong side of the snapshot at index %d: %v", order, snapshot, tx)
		}
		for _, b := range tx.GetBranches() {
			if kind == "owed" && b.GetParticipant() != "kv" && b.GetReceipt() != decreev1.Receipt_RECEIPT_UNSPECIFIED {
				t.Fatalf("%s is not owed to %s: %v", order, b.GetParticipant(), tx)
			}
		}
	}
}

func (r *reader) openDirectory(t *testing.T) {
	services := startServices(t, func(*http.Request, string) bool { return true })
	moves := []string{
		r.release.Addresses.Services, services.URL,
		`"` + r.release.Addresses.NATS + `"`, `"` + r.broker.Address + `"`,
		"kv.db", filepath.Join(r.dir, "kv.db"),
	}
	markers := map[string][]string{}
	for name, server := range r.servers {
		dsn := filepath.Join(r.dir, name+".dsn")
		must(t, os.WriteFile(dsn, []byte(server.DSN(r.database())), 0o600))
		moves = append(moves, "env:"+strings.ToUpper(name)+"_DSN", "file:"+dsn)
		if markers[name] = r.markers(t, server); len(markers[name]) == 0 || len(r.prepared(t, server)) == 0 {
			t.Fatalf("%s.sql lacks marker rows or prepared branches", name)
		}
	}

	// The node's clock continues from the kill, so that no deadline has passed.
	behind := time.Since(r.release.Killed)
	wall := func() time.Time { return time.Now().Add(-behind) }
	route := &route{moves: strings.NewReplacer(moves...), open: make(chan struct{})}
	c, stop := startNode(t, filepath.Join(r.dir, "data"), ports.ForTest(t), wall, route)
	r.release.mustBeIn(t, readState(t, c))
	if status, err := c.Status(t.Context()); status.GetCluster() != r.release.Cluster {
		t.Errorf("the cluster is %q (%v), want %q", status.GetCluster(), err, r.release.Cluster)
	}

	close(route.open)
	committed := r.finishOrders(t, c)
	r.repeatOrders(t, c, slices.Collect(maps.Keys(r.release.Orders))...)
	r.placeNewOrder(t, c)
	committed = append(committed, "new-1")
	slices.Sort(committed)
	r.checkDatabases(t, c, committed, markers)
	r.checkKV(t, c, committed)
	if r.hasKeys() {
		r.checkPayments(t, services.received(), committed)
		r.checkMessages(t, committed)
	}

	// The node also opens what it has made of the data.
	finished := readState(t, c)
	stop()
	c, _ = startNode(t, filepath.Join(r.dir, "data"), ports.ForTest(t), wall, route)
	finished.mustBeIn(t, readState(t, c))
}

// restoreBackup uses the real clock, so the backup is as old as the release. No participant is reachable.
func (r *reader) restoreBackup(t *testing.T) {
	backup, dataDir, address := filepath.Join(r.dir, "backup.snap"), filepath.Join(r.dir, "restored"), ports.ForTest(t)
	for _, args := range [][]string{
		{"snapshot", "inspect", backup},
		{"snapshot", "restore", backup, "--node-id", "n1", "--data-dir", dataDir, "--raft-advertise", address, "--log-store", r.store, "--yes"},
	} {
		var out transcript.Buffer
		if exit := commands.Run(t.Context(), args, strings.NewReader(""), &out, &out); exit != 0 {
			t.Fatalf("decree %v exited with %d:\n%s", args, exit, &out)
		}
	}
	c, _ := startNode(t, dataDir, address, nil, &route{})
	r.release.mustBeIn(t, readState(t, c))
	r.repeatOrders(t, c, "committed-1", "committed-2", "rejected-1", "rejected-2")
}

// finishOrders commits the open orders, waits for the final state of all, and returns those that committed.
func (r *reader) finishOrders(t *testing.T, c *client.Client) (committed []string) {
	for order, txid := range r.release.Orders {
		if kindOf(order) == "open" {
			result, err := c.Resume(txid).Commit(limited(t))
			must(t, err, result.Err())
		}
		var tx *decreev1.Transaction
		poll.NoError(t, order+" to finish", func() (err error) {
			if tx, err = c.Get(t.Context(), txid); err == nil && tx.GetFinished() == nil {
				err = fmt.Errorf("it is %v", tx)
			}
			return err
		})
		if want := kinds[kindOf(order)].final; tx.GetState() != want || tx.GetDamage() > decreev1.Receipt_RECEIPT_DONE {
			t.Errorf("%s should be %s without damage, but is %v", order, want, tx)
		}
		if tx.GetState() == decreev1.State_STATE_COMMITTED {
			committed = append(committed, order)
		}
	}
	return committed
}

// repeatOrders submits finished orders again, and expects the answers of their first runs.
func (r *reader) repeatOrders(t *testing.T, c *client.Client, orders ...string) {
	for _, order := range orders {
		if kindOf(order) == "open" {
			continue
		}
		tx, txid := r.order(order), r.release.Orders[order]
		if tx.Key == "" {
			tx.TxID = txid
		}
		result, err := c.Submit(limited(t), tx)
		commits := kinds[kindOf(order)].final == decreev1.State_STATE_COMMITTED
		if err != nil || result.TxID != txid || (result.Outcome == client.Committed) != commits {
			t.Errorf("%s ran as %s, but a repeat got %+v, %v", order, txid, result, err)
		}
		if got := string(result.Results.Bytes("payments")); commits && r.hasKeys() && !strings.Contains(got, "hold-"+order) {
			t.Errorf("a repeat of %s got the result %q", order, got)
		}
	}
}

// placeNewOrder checks that the old registrations and marker tables serve a new transaction with results.
func (r *reader) placeNewOrder(t *testing.T, c *client.Client) {
	tx := r.order("new-1")
	tx.Key = "new-1" // With a key, the node chooses a txid that suits its clock.
	for i, name := range []string{"postgres", "mysql"} {
		tx.Branches[i] = client.JSONText(name, []byte(`{"statements": [
			{"sql": "INSERT INTO orders VALUES ('new-1')"}, {"sql": "SELECT 4711 AS id", "returns": "order"}]}`))
	}
	result, err := c.Submit(limited(t), tx)
	must(t, err, result.Err())
	if strings.Count(string(result.Results.Bytes("postgres"))+string(result.Results.Bytes("mysql")), "4711") != 2 {
		t.Errorf("the new order has the results %v", result.Results)
	}
}

func (r *reader) checkDatabases(t *testing.T, c *client.Client, committed []string, markers map[string][]string) {
	for name, server := range r.servers {
		if got := query(t, server, r.database(), "SELECT name FROM orders ORDER BY name"); !slices.Equal(got, committed) {
			t.Errorf("%s has the orders %v, want %v", name, got, committed)
		}
		if left := r.prepared(t, server); len(left) > 0 {
			t.Errorf("%s still has the prepared branches %v", name, left)
		}
		now := r.markers(t, server)
		for _, row := range markers[name] {
			if !slices.Contains(now, row) {
				t.Errorf("%s has lost the marker row %s", name, row)
			}
		}
		verified, err := c.VerifyParticipant(limited(t), name)
		intact := verified.GetIntact()
		if r.before("0.3.0") { // These releases did not record which server had their commits.
			intact += verified.GetUnknown()
		}
		if err != nil || verified.GetLost() > 0 || int(intact) != len(committed) {
			t.Errorf("the marker rows of %s do not prove %d commits: %v, %v", name, len(committed), verified, err)
		}
	}
}

func (r *reader) markers(t *testing.T, server *databases.Server) []string {
	return query(t, server, r.database(), "SELECT gid, state, md5(digest), reason FROM decree_branch")
}

func (r *reader) prepared(t *testing.T, server *databases.Server) []string {
	return slices.DeleteFunc(prepared(t, server), func(id string) bool { return !strings.Contains(id, r.release.Cluster) })
}

func (r *reader) checkKV(t *testing.T, c *client.Client, committed []string) {
	values := map[string]int{}
	for order := range r.release.Orders {
		values[order] = 0
	}
	for _, order := range committed {
		values[order] = 1
	}
	maps.Copy(values, r.release.KV)
	check := kvCheck(values)
	check.Key = "check"
	result, err := c.Submit(limited(t), check)
	must(t, err, result.Err())
}

// checkPayments checks that each hold has ended as its order did, and that a repeated request kept its key.
func (r *reader) checkPayments(t *testing.T, received map[string]string, committed []string) {
	for path, key := range received {
		if first, repeated := r.release.Requests[path]; repeated && key != first {
			t.Errorf("%s has the idempotency key %q, but the release sent %q", path, key, first)
		}
	}
	for order := range r.release.Orders {
		kind := kinds[kindOf(order)]
		unfinished, commits := kind.left != kind.final, slices.Contains(committed, order)
		captured, voided := received["/capture/hold-"+order] != "", received["/void/hold-"+order] != ""
		if captured != (unfinished && commits) || voided != (unfinished && !commits) {
			t.Errorf("%s was captured: %t, and voided: %t", order, captured, voided)
		}
	}
}

// checkMessages checks that the committed orders were published, except those that the release had finished.
func (r *reader) checkMessages(t *testing.T, committed []string) {
	var got []string
	for next := uint64(1); ; {
		message, err := r.stream.GetMsg(t.Context(), next, jetstream.WithGetMsgSubject("orders."+r.database()))
		if errors.Is(err, jetstream.ErrMsgNotFound) {
			break
		}
		must(t, err)
		got, next = append(got, strings.Trim(string(message.Data), `"`)), message.Sequence+1
	}
	slices.Sort(got)
	want := slices.DeleteFunc(slices.Clone(committed), func(order string) bool { return kindOf(order) == "committed" })
	if got = slices.Compact(got); !slices.Equal(got, want) {
		t.Errorf("the broker has the messages %v, want %v", got, want)
	}
}

func (s state) transaction(txid string) *decreev1.Transaction {
	for _, tx := range s.Transactions {
		if tx.m.GetTxid() == txid {
			return tx.m
		}
	}
	return nil
}

// mustBeIn checks that a later state has the same records. Only the audit trail may have grown.
func (s state) mustBeIn(t *testing.T, later state) {
	t.Helper()
	sameRecords(t, s.Participants, later.Participants)
	sameRecords(t, s.Transactions, later.Transactions)
	sameRecords(t, s.Audit, later.Audit[max(0, len(later.Audit)-len(s.Audit)):]) // The newest record is first.
}

func sameRecords[M any](t *testing.T, want, got []record[M]) {
	t.Helper()
	if len(got) != len(want) {
		t.Fatalf("there are %d records of type %T, want %d", len(got), new(M), len(want))
	}
	for i := range want {
		if !proto.Equal(any(want[i].m).(proto.Message), any(got[i].m).(proto.Message)) {
			t.Errorf("the record\n%v\nhas become\n%v", want[i].m, got[i].m)
		}
	}
}

// route connects the stored registrations to this test's participants. Their own addresses may belong to
// another program by now, and a participant with unfinished transactions cannot be registered elsewhere.
type route struct {
	moves *strings.Replacer // rewrites a configuration
	open  chan struct{}     // until it is closed no participant opens, so no record changes
}

// routedDriver is a driver that opens its participants through a route.
type routedDriver struct {
	participants.Driver
	traits participants.Traits
	route  *route
}

func (d routedDriver) Traits() participants.Traits { return d.traits }

func (d routedDriver) Open(ctx context.Context, r participants.Registration, log hclog.Logger) (participants.Participant, error) {
	select {
	case <-d.route.open:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	r.Config = []byte(d.route.moves.Replace(string(r.Config)))
	return d.Driver.Open(ctx, r, log)
}

// startNode runs a node in this process, and waits until it leads.
func startNode(t *testing.T, dataDir, raftAddress string, wall func() time.Time, via *route) (c *client.Client, stop func()) {
	cfg := config.Default()
	cfg.NodeID, cfg.DataDir, cfg.Retention = "n1", dataDir, century
	cfg.RaftAddr, cfg.Peers = raftAddress, config.Peers{{ID: "n1", Addr: raftAddress}}
	cfg.GRPCAddr, cfg.HTTPAddr = ports.ForTest(t), ""
	// A single node cannot lose an election, and unreachable participants should not delay its stop.
	const short = 50 * time.Millisecond
	cfg.HeartbeatTimeout, cfg.ElectionTimeout, cfg.LeaderLease, cfg.StopTimeout = short, short, short, short
	cfg.DefaultTimeout, cfg.StoreTimeout = poll.Timeout, poll.Timeout
	all := drivers.ForNode("n1", "")
	for name, driver := range all {
		all[name] = routedDriver{driver, all.Traits(name), via}
	}
	var log transcript.Buffer
	ctx, cancel := context.WithCancel(context.Background())
	node, err := daemon.Open(limited(t), cfg, daemon.Options{
		Drivers: all, Logger: hclog.New(&hclog.LoggerOptions{Output: &log}), Wall: wall, Exit: func(err error) { panic(err) },
	})
	ended := make(chan error, 1)
	stop = sync.OnceFunc(func() {
		cancel()
		if err := <-ended; err != nil {
			t.Errorf("run the node: %v", err)
		}
		if t.Failed() {
			t.Logf("the node logged:\n%s", &log)
		}
	})
	t.Cleanup(stop)
	if err != nil {
		ended <- err
		t.FailNow()
	}
	go func() { ended <- node.Run(ctx) }()
	c, err = client.New(client.Config{Endpoints: []string{cfg.GRPCAddr}})
	must(t, err)
	t.Cleanup(func() { c.Close() })
	_, err = c.Recovery(limited(t)) // Only a leader that has applied its whole log answers this.
	must(t, err)
	return c, stop
}

// startBroker starts a NATS server with a stream for the orders.
func startBroker(t *testing.T) (*brokers.Server, jetstream.Stream) {
	server := brokers.NATS(t, "")
	connection, err := nats.Connect(server.Address)
	must(t, err)
	t.Cleanup(connection.Close)
	js, err := jetstream.New(connection)
	must(t, err)
	stream, err := js.CreateStream(limited(t), jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}})
	must(t, err)
	return server, stream
}

// limited returns a context that ends if a call hangs.
func limited(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
	t.Cleanup(cancel)
	return ctx
}
