package daemon

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/participanttest/transcript"
	"github.com/decree-tx/decree/participants/sim"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/client"
)

// These tests run three nodes with TLS on every connection. They check that certificates and the CA
// rotate under load without a failed transaction, that only nodes can use Raft, that a client can
// see and end only its own transactions, and that logs contain no payloads or credentials.

// secureCluster is a cluster with an authority, in one directory.
type secureCluster struct {
	t       *testing.T
	dir     string
	bundle  []certs.Pair // the authorities that are trusted; the last one issues
	members []*member
	log     transcript.Buffer
}

func startSecureCluster(t *testing.T) *secureCluster {
	t.Helper()
	f := &secureCluster{t: t, dir: t.TempDir()}
	f.addAuthority()
	drivers := participants.Drivers{"sim": &sim.Driver{}}
	logger := hclog.New(&hclog.LoggerOptions{Level: hclog.Trace, Output: &f.log})
	f.members = startMembers(t, func(cfg *config.Server, o *Options) {
		files := f.files("node/" + cfg.NodeID)
		cfg.TLSCA, cfg.TLSCert, cfg.TLSKey = files.CA, files.Certificate, files.Key
		o.Drivers, o.Logger = drivers, logger
	})
	return f
}

func (f *secureCluster) path(name string) string { return filepath.Join(f.dir, name) }

// addAuthority creates a CA that issues all further certificates. The old CAs remain trusted.
func (f *secureCluster) addAuthority() {
	f.t.Helper()
	pair, err := certs.NewAuthority(fmt.Sprintf("authority %d", len(f.bundle)+1), time.Hour)
	if err != nil {
		f.t.Fatal(err)
	}
	f.bundle = append(f.bundle, pair)
	f.trust(f.bundle)
}

// trust writes the bundle that everybody reads.
func (f *secureCluster) trust(bundle []certs.Pair) {
	f.t.Helper()
	var all []byte
	for _, pair := range bundle {
		all = append(all, pair.Certificate...)
	}
	f.put("ca.pem", all)
}

// put replaces a file atomically, as a rotation tool should.
func (f *secureCluster) put(name string, content []byte) {
	f.t.Helper()
	if err := os.WriteFile(f.path(name+".new"), content, 0o600); err != nil {
		f.t.Fatal(err)
	}
	if err := os.Rename(f.path(name+".new"), f.path(name)); err != nil {
		f.t.Fatal(err)
	}
}

// files issues a new certificate for an identity and returns its paths.
func (f *secureCluster) files(who string) certs.Files {
	f.t.Helper()
	id, err := certs.Parse(who)
	if err != nil {
		f.t.Fatal(err)
	}
	r := certs.Request{Identity: id, Lifetime: 10 * time.Minute}
	if id.Role == certs.Node {
		r.Hosts = []string{"127.0.0.1"}
	}
	pair, err := certs.Issue(f.bundle[len(f.bundle)-1], r)
	if err != nil {
		f.t.Fatal(err)
	}
	name := strings.ReplaceAll(who, "/", "-")
	f.put(name+".pem", pair.Certificate)
	f.put(name+".key", pair.Key)
	return certs.Files{CA: f.path("ca.pem"), Certificate: f.path(name + ".pem"), Key: f.path(name + ".key")}
}

// reload does on every node what SIGHUP does.
func (f *secureCluster) reload() {
	for _, m := range f.members {
		m.daemon.Reload()
	}
}

// client returns an SDK client with the given identity.
func (f *secureCluster) client(who string) *client.Client {
	f.t.Helper()
	files := f.files(who)
	return connect(f.t, f.members, client.Security{CA: files.CA, Certificate: files.Certificate, Key: files.Key})
}

func (f *secureCluster) register(ctx context.Context, names ...string) *client.Client {
	f.t.Helper()
	ada := f.client("operator/ada")
	for _, name := range names {
		if _, err := ada.PutParticipant(ctx, &decreev1.Participant{Name: name, Driver: "sim"}); err != nil {
			f.t.Fatal(err)
		}
	}
	return ada
}

func TestCertificatesAreReplacedUnderLoad(t *testing.T) {
	tier.From(t, tier.Verify)
	f := startSecureCluster(t)
	ctx, cancel := context.WithTimeout(t.Context(), 2*waitTimeout)
	defer cancel()
	ada := f.register(ctx, "a", "b")
	web := f.client("client/web")
	var done, failed atomic.Int64
	stop := make(chan struct{})
	var load sync.WaitGroup
	stopLoad := sync.OnceFunc(func() { close(stop); load.Wait() })
	defer stopLoad()
	for range 4 {
		load.Go(func() {
			for {
				select {
				case <-stop:
					return
				default:
				}
				r, err := web.Submit(ctx, client.Transaction{Branches: []client.Branch{client.JSON("a", 1), client.JSON("b", 2)}})
				if err != nil || r.Outcome != client.Committed {
					failed.Add(1)
					t.Errorf("%+v, %v", r, err)
					return
				}
				done.Add(1)
			}
		})
	}
	awaitCommits := func() { // waits for transactions with the current certificates
		t.Helper()
		target := done.Load() + 20
		poll.Until(t, "more transactions", func() bool { return done.Load() >= target || failed.Load() > 0 })
	}
	newLeader := func() { // forces new connections, including Raft's
		t.Helper()
		makeLeader(ctx, t, ada, another(f.members, awaitLeader(t, f.members, nil).id))
		awaitCommits()
	}
	holders := []string{"node/n1", "node/n2", "node/n3", "client/web", "operator/ada"}
	awaitCommits()
	for _, who := range holders { // the authority stays
		f.files(who)
	}
	f.reload()
	newLeader()
	old := f.bundle[0]
	f.addAuthority() // both are trusted,
	f.reload()
	awaitCommits()
	for _, who := range holders { // then all have certificates of the new one,
		f.files(who)
	}
	f.reload()
	newLeader()
	f.trust(f.bundle[1:]) // and then the old one goes
	f.reload()
	newLeader()
	for _, m := range f.members {
		for _, e := range m.daemon.Certificates().Expiry() {
			if strings.Contains(e.Subject, "authority 1") {
				t.Errorf("%s still trusts the old authority", m.id)
			}
		}
	}
	stopLoad()
	if failed.Load() > 0 {
		t.Errorf("%d of %d transactions failed", failed.Load(), done.Load())
	}
	// Certificates from the old CA must be rejected.
	f.bundle = []certs.Pair{old}
	late := f.files("operator/late")
	source, err := certs.Open(late, nil)
	if err != nil {
		t.Fatal(err)
	}
	cfg := source.Client("127.0.0.1")
	cfg.NextProtos = []string{"h2"}
	cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { // Send it regardless of its CA.
		return &cfg.Certificates[0], nil
	}
	if err := handshake(f.members[0].cfg.GRPCAddr, cfg); err == nil {
		t.Error("a certificate of the authority that went is taken")
	}
}

// handshake connects and waits for the server to accept or reject the connection.
func handshake(address string, cfg *tls.Config) error {
	conn, err := tls.Dial("tcp", address, cfg)
	if err != nil {
		return err
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(waitTimeout))
	_, err = conn.Read(make([]byte, 1))
	return err
}

func TestRaftPortAcceptsOnlyNodes(t *testing.T) {
	tier.From(t, tier.CI)
	f := startSecureCluster(t)
	for _, who := range []string{"client/web", "operator/ada", "reader/eve", "participant/a"} {
		source, err := certs.Open(f.files(who), nil)
		if err != nil {
			t.Fatal(err)
		}
		for _, cfg := range []*tls.Config{source.Client("127.0.0.1"), source.Peer()} {
			if err := handshake(f.members[0].cfg.RaftAddr, cfg); err == nil || !strings.Contains(err.Error(), "tls: ") {
				t.Errorf("%s speaks Raft: %v", who, err)
			}
		}
	}
}

// A follower asks the leader for a key in the caller's name, not in its own.
func TestAKeyFindsOnlyWhatItsOwnerSubmitted(t *testing.T) {
	tier.From(t, tier.CI)
	f := startSecureCluster(t)
	ctx, cancel := context.WithTimeout(t.Context(), 2*waitTimeout)
	defer cancel()
	f.register(ctx, "a")
	order := client.Transaction{Key: "order-4711", Branches: []client.Branch{client.JSON("a", 1)}}
	for _, m := range f.members {
		for _, who := range []string{"client/web", "client/shop"} {
			files := f.files(who)
			c := connect(t, []*member{m}, client.Security{CA: files.CA, Certificate: files.Certificate, Key: files.Key})
			r, err := c.Submit(ctx, order)
			if err != nil {
				t.Fatal(err)
			}
			var committed []string
			for tx, err := range c.List(ctx, client.Filter{Key: order.Key}) {
				if err != nil {
					t.Fatal(err)
				}
				if tx.GetReason() == nil {
					committed = append(committed, tx.GetTxid())
				}
			}
			if len(committed) != 1 || committed[0] != r.TxID {
				t.Errorf("%s has committed %s, and finds %v", who, r.TxID, committed)
			}
		}
	}
}

// The restriction must apply on every node.
func TestClientAccessesOnlyItsOwnTransactions(t *testing.T) {
	tier.From(t, tier.CI)
	f := startSecureCluster(t)
	ctx, cancel := context.WithTimeout(t.Context(), 2*waitTimeout)
	defer cancel()
	ada := f.register(ctx, "a", "b")
	web, shop, eve := f.client("client/web"), f.client("client/shop"), f.client("reader/eve")
	a, b := f.client("participant/a"), f.client("participant/b")

	txid, err := client.NewTxID()
	if err != nil {
		t.Fatal(err)
	}
	content := client.Transaction{TxID: txid, Branches: []client.Branch{client.JSON("a", 1)}}
	if r, err := web.Submit(ctx, content); err != nil || r.Outcome != client.Committed {
		t.Fatal(r, err)
	}
	open, err := web.Begin(ctx, 2*waitTimeout)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := open.Enlist(ctx, client.JSON("a", 2)); err != nil {
		t.Fatal(err)
	}
	awaitReplicated(t, f.members)
	ids := []string{txid, open.ID}
	inAll := func(c *client.Client) (n int) {
		for tx, err := range c.List(ctx, client.Filter{}) {
			if err != nil {
				t.Fatal(err)
			}
			for _, id := range ids {
				if tx.GetTxid() == id {
					n++
				}
			}
		}
		return n
	}
	for _, id := range ids {
		for name, c := range map[string]*client.Client{"its owner": web, "an operator": ada, "a reader": eve} {
			if _, err := c.Get(ctx, id); err != nil {
				t.Errorf("%s does not see %s: %v", name, id, err)
			}
		}
		never, _ := client.NewTxID()
		_, unknown := shop.Get(ctx, never)
		_, foreign := shop.Get(ctx, id)
		if !errors.Is(foreign, client.ErrNotFound) || strings.ReplaceAll(foreign.Error(), id, never) != unknown.Error() {
			t.Errorf("another's: %v; one that never was: %v", foreign, unknown)
		}
		theirs := shop.Resume(id)
		if _, err := theirs.Enlist(ctx, client.JSON("b", 1)); !errors.Is(err, client.ErrNotFound) {
			t.Errorf("enlisting to another's: %v", err)
		}
		if r, err := theirs.Commit(ctx); !errors.Is(err, client.ErrNotFound) {
			t.Errorf("committing another's: %+v, %v", r, err)
		}
		if r, err := theirs.Abort(ctx, "mine"); !errors.Is(err, client.ErrNotFound) {
			t.Errorf("aborting another's: %+v, %v", r, err)
		}
		if r, err := shop.Inquire(ctx, id); !errors.Is(err, client.ErrNotFound) {
			t.Errorf("inquiring about another's: %+v, %v", r, err)
		}
		if _, err := a.Inquire(ctx, id); err != nil {
			t.Errorf("a participant may not ask about its branch: %v", err)
		}
		if r, err := b.Inquire(ctx, id); !errors.Is(err, client.ErrNotFound) {
			t.Errorf("a participant asks about a transaction without a branch of its own: %+v, %v", r, err)
		}
		looking, enough := context.WithTimeout(ctx, 300*time.Millisecond)
		for tx, err := range shop.Watch(looking, id) {
			if err == nil {
				t.Errorf("watching another's: %s", tx)
			}
		}
		enough()
	}
	if r, err := shop.Submit(ctx, content); !errors.Is(err, client.ErrReused) {
		t.Errorf("submitting another's again: %+v, %v", r, err)
	}
	if _, err := shop.BeginAs(ctx, open.ID, 2*waitTimeout); !errors.Is(err, client.ErrReused) {
		t.Errorf("beginning another's again: %v", err)
	}
	if r, err := web.Submit(ctx, content); err != nil || r.Outcome != client.Committed {
		t.Errorf("submitting one's own again: %+v, %v", r, err)
	}
	for name, tt := range map[string]struct {
		c    *client.Client
		want int
	}{"its owner": {web, 2}, "another": {shop, 0}, "an operator": {ada, 2}, "a reader": {eve, 2}} {
		if n := inAll(tt.c); n != tt.want {
			t.Errorf("%s lists %d of 2, want %d", name, n, tt.want)
		}
	}
	if r, err := ada.Resume(open.ID).Abort(ctx, "by hand"); err != nil || r.Outcome != client.Aborted {
		t.Errorf("an operator's abort: %+v, %v", r, err)
	}
	if r, err := open.Commit(ctx); !errors.Is(err, client.ErrAborted) {
		t.Errorf("its owner after that: %+v, %v", r, err)
	}
}

// The nodes use their highest log verbosity.
func TestLogsContainNoSecrets(t *testing.T) {
	tier.From(t, tier.CI)
	f := startSecureCluster(t)
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	f.register(ctx, "a", "b")
	web := f.client("client/web")
	const secret = "the-payload-of-a-branch"
	if r, err := web.Submit(ctx, client.Transaction{Branches: []client.Branch{client.JSON("a", secret), client.Bytes("b", []byte(secret))}}); err != nil || r.Outcome != client.Committed {
		t.Fatal(r, err)
	}
	tx, err := web.Begin(ctx, 2*waitTimeout)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := tx.Enlist(ctx, client.JSON("a", secret)); err != nil {
		t.Fatal(err)
	}
	if _, err := tx.Abort(ctx, "no"); err != nil {
		t.Fatal(err)
	}
	text := f.log.String()
	for _, never := range []string{secret, "PRIVATE KEY"} {
		if strings.Contains(text, never) {
			t.Errorf("%q is in the log", never)
		}
	}
	if !strings.Contains(text, "node is serving") {
		t.Error("there is no log to look at")
	}
}
