package e2e

// What is proven here: over three nodes and two services that know each other by
// certificates which live for seconds, money moves for longer than any of them lives,
// while leaders are killed, and no transaction fails for it, none is lost and none is
// flipped (R1, R5). What docs/operate/security.md says of expired certificates is so.

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/decree-tx/decree/cmd/internal/harness/bank"
	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/testcerts"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/client"
)

// shortLife is the lifetime of the certificates. One is replaced at half of it and is in use two
// seconds later. Expiry is rounded to a whole second, which leaves a margin of seven seconds.
const shortLife = 20 * time.Second

// expiring is a cluster whose certificates expire, with a bank.
type expiring struct {
	*testcluster.Cluster
	t     *testing.T
	certs *testcerts.Certificates
	bank  *bank.Bank
}

func startExpiring(t *testing.T, args ...string) *expiring {
	t.Helper()
	x := &expiring{t: t}
	s, err := testcluster.New(build(t, ""), t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(s.Logs())
		}
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
	x.certs, err = s.NewCertificates(shortLife)
	x.must(err)
	x.Cluster, err = s.StartCluster(testcluster.Config{Certs: x.certs, Args: args})
	x.must(err)
	x.bank = &bank.Bank{Cluster: x.Cluster, Accounts: 200, Balance: 1000, Timeout: patience, Ledger: &bank.Ledger{}}
	x.within(func(ctx context.Context) {
		for _, name := range []string{"bank-a", "bank-b"} {
			office, err := bank.StartKV(x.Cluster, name, s.Path(name+".db"))
			x.must(err)
			x.bank.Offices = append(x.bank.Offices, office)
		}
	})
	return x
}

func (x *expiring) must(err error) {
	x.t.Helper()
	if err != nil {
		x.t.Fatal(err)
	}
}

func (x *expiring) within(do func(ctx context.Context)) {
	ctx, cancel := context.WithTimeout(x.t.Context(), patience)
	defer cancel()
	do(ctx)
}

// leader waits until a node leads.
func (x *expiring) leader() (leader *testcluster.Node) {
	x.t.Helper()
	x.within(func(ctx context.Context) {
		var err error
		leader, _, err = x.AwaitLeader(ctx, 0, nil)
		x.must(err)
	})
	return leader
}

// killLeader kills the leader, waits until clients are answered, and starts it again. One
// node is spared: it hands over before.
func (x *expiring) killLeader(spared *testcluster.Node) {
	x.t.Helper()
	leader := x.leader()
	for leader == spared {
		x.within(func(ctx context.Context) { x.must(x.MakeLeader(ctx, x.Others(spared)[0])) })
		leader = x.leader()
	}
	x.must(leader.Kill())
	x.leader()
	x.awaitAnswers()
	x.must(leader.Start())
}

// awaitAnswers waits for some that come now.
func (x *expiring) awaitAnswers() {
	x.t.Helper()
	before := len(x.bank.Ledger.Entries())
	poll.Until(x.t, "answers", func() bool { return len(x.bank.Ledger.Entries()) >= before+30 })
}

// oldConnection is one of somebody whose certificate nobody replaces.
type oldConnection struct {
	conn  *grpc.ClientConn
	dials atomic.Int32
	pair  tls.Certificate
}

// pair is what an operator would show now.
func (x *expiring) pair() tls.Certificate {
	x.t.Helper()
	s := x.certs.Operator()
	source, err := certs.Open(certs.Files{CA: s.CA, Certificate: s.Certificate, Key: s.Key}, nil)
	x.must(err)
	return source.Client("").Certificates[0]
}

// connect makes one that shows a pair to a node from now on.
func (x *expiring) connect(pair tls.Certificate, to string) *oldConnection {
	x.t.Helper()
	o := &oldConnection{pair: pair}
	var err error
	o.conn, err = grpc.NewClient(to, grpc.WithTransportCredentials(credentials.NewTLS(x.showing(pair))),
		grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
			o.dials.Add(1)
			var d net.Dialer
			return d.DialContext(ctx, "tcp", address)
		}))
	x.must(err)
	x.t.Cleanup(func() { o.conn.Close() })
	return o
}

// call asks the node for its status.
func (o *oldConnection) call(ctx context.Context) error {
	_, err := decreev1.NewClusterClient(o.conn).Status(ctx, &decreev1.StatusRequest{})
	return err
}

// showing is TLS that verifies nodes as clients do, and shows a pair whatever it is worth.
func (x *expiring) showing(pair tls.Certificate) *tls.Config {
	source, err := certs.Open(certs.Files{CA: x.certs.Operator().CA}, nil)
	x.must(err)
	cfg := source.Client("")
	cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
	return cfg
}

// handshakeWith connects with a pair and waits for the node's word.
func (x *expiring) handshakeWith(pair tls.Certificate, to string) error {
	cfg := x.showing(pair)
	cfg.NextProtos = []string{"h2"}
	conn, err := tls.Dial("tcp", to, cfg)
	if err != nil {
		return err
	}
	defer conn.Close()
	x.must(conn.SetDeadline(time.Now().Add(patience)))
	_, err = conn.Read(make([]byte, 1))
	return err
}

// expire waits until the certificates with which it began have ended: those of nodes and
// services, and of three who drive the test.
func (x *expiring) expire() {
	x.t.Helper()
	first := len(x.Nodes) + len(x.bank.Offices) + 3
	poll.Until(x.t, "all first certificates to expire", func() bool { return x.certs.Expired() >= first })
}

func (x *expiring) logged(n *testcluster.Node, text string) bool {
	log, err := n.Log()
	x.must(err)
	return strings.Contains(log, text)
}

func TestCertificatesExpireUnderLoad(t *testing.T) {
	t.Parallel()
	x := startExpiring(t)
	x.within(func(ctx context.Context) { x.must(x.bank.Open(ctx)) })
	spared := x.Nodes[0]
	old := x.connect(x.pair(), spared.Endpoint)
	x.within(func(ctx context.Context) { x.must(old.call(ctx)) })

	x.duringTransfers(func() {
		x.killLeader(spared) // whoever leads now read its files before they were replaced
		x.expire()
		x.awaitAnswers()
		x.outlived(old, spared)
	})
	// Started anew, the services are shown what replaced the leader's first certificate.
	for _, o := range x.bank.Offices {
		x.must(x.Process(o.Name()).Restart())
	}
	for _, o := range x.bank.Offices {
		x.within(func(ctx context.Context) { x.must(x.AwaitReachable(ctx, o.Name())) })
	}
	x.duringTransfers(func() { x.killLeader(spared) })
	x.audit()
	if !x.logged(spared, "reloaded the certificates") {
		t.Error("the spared node has read no certificate anew")
	}
}

// TestForgottenCertificates lets all of them end, and replaces them when it is too late:
// transfers go on until the leader falls, and again once there are new ones.
func TestForgottenCertificates(t *testing.T) {
	t.Parallel()
	x := startExpiring(t, steadyLeader...)
	x.must(x.certs.Close()) // nobody replaces anything
	x.within(func(ctx context.Context) { x.must(x.bank.Open(ctx)) })
	leader := x.leader()
	x.duringTransfers(func() {
		x.expire()
		x.awaitAnswers()
		x.must(leader.Kill())
		poll.Until(t, "an election to fail for want of a certificate", func() bool {
			return slices.ContainsFunc(x.Others(leader), func(n *testcluster.Node) bool { return x.logged(n, "certificate has expired") })
		})
		x.must(x.certs.Renew())
		x.leader()
		x.awaitAnswers()
		x.must(leader.Start())
	})
	// Services look for new certificates every two seconds: until then the new leader
	// reaches none.
	x.audit(client.AbortUnavailable)
}

// duringTransfers has something happen while money moves.
func (x *expiring) duringTransfers(event func()) {
	x.t.Helper()
	traffic := bank.Traffic{Seed: 1, Workers: 4, Pace: 50 * time.Millisecond}
	x.must(x.bank.RunDuring(x.t.Context(), traffic, func(bank.Entry) {}, func(context.Context) error {
		event()
		return nil
	}))
}

// outlived holds what becomes of a certificate whose time is over.
func (x *expiring) outlived(old *oldConnection, at *testcluster.Node) {
	x.t.Helper()
	if left := time.Until(old.pair.Leaf.NotAfter); left > 0 {
		x.t.Fatalf("the old certificate is good for %s", left)
	}
	x.within(func(ctx context.Context) {
		if err := old.call(ctx); err != nil || old.dials.Load() != 1 {
			x.t.Errorf("a connection that has outlived its certificate: %v, and it was made %d times", err, old.dials.Load())
		}
	})
	if err := x.handshakeWith(old.pair, at.Endpoint); err == nil || !strings.Contains(err.Error(), "expired certificate") {
		x.t.Errorf("a new connection with a certificate that has ended: %v", err)
	}
	if err := x.handshakeWith(x.pair(), at.Endpoint); err != nil {
		x.t.Errorf("a new connection with the one that replaced it: %v", err)
	}
	web := &http.Client{Transport: &http.Transport{TLSClientConfig: x.showing(x.pair())}, Timeout: patience}
	defer web.CloseIdleConnections()
	answer, err := web.Get("https://" + at.HTTP + "/v1/cluster")
	x.must(err)
	answer.Body.Close()
	if answer.StatusCode != http.StatusOK {
		x.t.Errorf("the gateway answers %s", answer.Status)
	}
}

// audit holds everything against everything else, and that nothing failed, but for what is
// excused.
func (x *expiring) audit(excused ...client.AbortCode) {
	x.t.Helper()
	ctx, cancel := context.WithTimeout(x.t.Context(), patience)
	defer cancel()
	if open := x.bank.AwaitSettled(ctx, nil); open != "" {
		x.t.Fatalf("not everything is delivered: %s", open)
	}
	read, err := x.bank.Collect(ctx)
	x.must(err)
	for _, text := range read.Audit(nil).All().Texts {
		x.t.Error(text)
	}
	reasons := map[client.AbortCode]int{}
	for _, e := range read.Entries {
		if e.Err == nil && e.Result.Outcome == client.Aborted {
			reasons[e.Result.Reason.Code]++
		}
	}
	x.t.Logf("%d transfers, aborted for %v; %d certificates expired", len(read.Entries), reasons, x.certs.Expired())
	for code, n := range reasons {
		if code != client.AbortVote && !slices.Contains(excused, code) {
			x.t.Errorf("%d transfers failed: %s", n, code)
		}
	}
}
