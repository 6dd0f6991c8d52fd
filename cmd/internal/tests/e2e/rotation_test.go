package e2e

// Three nodes and two services authenticate with certificates that expire within seconds. Transfers run
// for longer than that while leaders are killed, and none may fail, be lost or change its outcome (R1,
// R5). The tests also check what docs/operate/security.md says about expired certificates.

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
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/cmd/internal/testcerts"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/client"
)

// shortLife is the lifetime of the certificates. One is replaced at half of it and is in use two
// seconds later. Expiry is rounded to a whole second, which leaves a margin of seven seconds.
const shortLife = 20 * time.Second

// expiring is a cluster whose certificates expire, with a bank.
type expiring struct {
	*localcluster.Cluster
	t     *testing.T
	certs *testcerts.Certificates
	bank  *bank.Bank
}

func startExpiring(t *testing.T, args ...string) *expiring {
	t.Helper()
	x := &expiring{t: t}
	s := testcluster.Supervise(t, build(t, ""))
	var err error
	x.certs, err = s.NewCertificates(shortLife)
	x.must(err)
	x.Cluster, err = s.StartCluster(localcluster.Config{Certs: x.certs, Args: args})
	x.must(err)
	x.bank = &bank.Bank{Cluster: x.Cluster, Accounts: 200, Balance: 1000, Timeout: hangTimeout, Ledger: &bank.Ledger{}}
	x.within(func(ctx context.Context) {
		for _, name := range []string{"bank-a", "bank-b"} {
			office, err := bank.StartKV(x.Cluster, name, s.Path(name+".db"))
			x.must(err)
			x.bank.Stores = append(x.bank.Stores, office)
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
	ctx, cancel := context.WithTimeout(x.t.Context(), hangTimeout)
	defer cancel()
	do(ctx)
}

func (x *expiring) leader() *localcluster.Node { return testcluster.Leader(x.t, x.Cluster) }

// killLeader kills the leader, waits until clients get responses, and restarts it. If spared is the
// leader, it transfers leadership first.
func (x *expiring) killLeader(spared *localcluster.Node) {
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

// awaitAnswers waits until clients get new responses.
func (x *expiring) awaitAnswers() {
	x.t.Helper()
	before := len(x.bank.Ledger.Entries())
	poll.Until(x.t, "answers", func() bool { return len(x.bank.Ledger.Entries()) >= before+30 })
}

// An oldConnection belongs to a client whose certificate is never renewed.
type oldConnection struct {
	conn  *grpc.ClientConn
	dials atomic.Int32
	pair  tls.Certificate
}

// pair returns the operator's current certificate and key.
func (x *expiring) pair() tls.Certificate {
	x.t.Helper()
	s := x.certs.Operator()
	source, err := certs.Open(certs.Files{CA: s.CA, Certificate: s.Certificate, Key: s.Key}, nil)
	x.must(err)
	return source.Client("").Certificates[0]
}

// connect returns a connection that always presents this certificate.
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

// showing returns a client's TLS configuration that presents the certificate even if it is invalid.
func (x *expiring) showing(pair tls.Certificate) *tls.Config {
	source, err := certs.Open(certs.Files{CA: x.certs.Operator().CA}, nil)
	x.must(err)
	cfg := source.Client("")
	cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
	return cfg
}

// handshakeWith presents a certificate and waits until the node accepts or rejects it.
func (x *expiring) handshakeWith(pair tls.Certificate, to string) error {
	cfg := x.showing(pair)
	cfg.NextProtos = []string{"h2"}
	conn, err := tls.Dial("tcp", to, cfg)
	if err != nil {
		return err
	}
	defer conn.Close()
	x.must(conn.SetDeadline(time.Now().Add(hangTimeout)))
	_, err = conn.Read(make([]byte, 1))
	return err
}

// expire waits until the initial certificates of the nodes, the services and the test's three clients
// have expired.
func (x *expiring) expire() {
	x.t.Helper()
	first := len(x.Nodes) + len(x.bank.Stores) + 3
	poll.Until(x.t, "all first certificates to expire", func() bool { return x.certs.Expired() >= first })
}

func (x *expiring) logged(n *localcluster.Node, text string) bool {
	log, err := n.Log()
	x.must(err)
	return strings.Contains(log, text)
}

func TestCertificatesExpireUnderLoad(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	x := startExpiring(t)
	x.within(func(ctx context.Context) { x.must(x.bank.Open(ctx)) })
	spared := x.Nodes[0]
	old := x.connect(x.pair(), spared.Endpoint)
	x.within(func(ctx context.Context) { x.must(old.call(ctx)) })

	x.duringTransfers(func() {
		x.killLeader(spared) // The next leader loaded its certificate before the renewal.
		x.expire()
		x.awaitAnswers()
		x.outlived(old, spared)
	})
	// The restart forces new handshakes, which use the leader's renewed certificate.
	for _, o := range x.bank.Stores {
		x.must(x.Process(o.Name()).Restart())
	}
	for _, o := range x.bank.Stores {
		x.within(func(ctx context.Context) { x.must(x.AwaitReachable(ctx, o.Name())) })
	}
	x.duringTransfers(func() { x.killLeader(spared) })
	x.audit()
	if !x.logged(spared, "reloaded the certificates") {
		t.Error("the spared node has read no certificate anew")
	}
}

// All certificates expire before they are renewed. Transfers must continue until the leader fails, and
// resume after the renewal.
func TestClusterRecoversFromExpiredCertificates(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	x := startExpiring(t, steadyLeader...)
	x.must(x.certs.Close()) // This stops the renewals.
	x.within(func(ctx context.Context) { x.must(x.bank.Open(ctx)) })
	leader := x.leader()
	x.duringTransfers(func() {
		x.expire()
		x.awaitAnswers()
		x.must(leader.Kill())
		poll.Until(t, "an election to fail for want of a certificate", func() bool {
			return slices.ContainsFunc(x.Others(leader), func(n *localcluster.Node) bool { return x.logged(n, "certificate has expired") })
		})
		x.must(x.certs.Renew())
		x.leader()
		x.awaitAnswers()
		x.must(leader.Start())
	})
	// Services reload their certificates every two seconds, and the new leader cannot reach them until
	// then.
	x.audit(client.AbortUnavailable)
}

// duringTransfers calls event while transfers run.
func (x *expiring) duringTransfers(event func()) {
	x.t.Helper()
	traffic := bank.Traffic{Seed: 1, Workers: 4, Pace: 50 * time.Millisecond}
	x.must(x.bank.RunDuring(x.t.Context(), traffic, func(bank.Entry) {}, func(context.Context) error {
		event()
		return nil
	}))
}

// outlived checks how a node treats an expired certificate.
func (x *expiring) outlived(old *oldConnection, at *localcluster.Node) {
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
	web := &http.Client{Transport: &http.Transport{TLSClientConfig: x.showing(x.pair())}, Timeout: hangTimeout}
	defer web.CloseIdleConnections()
	answer, err := web.Get("https://" + at.HTTP + "/v1/cluster")
	x.must(err)
	answer.Body.Close()
	if answer.StatusCode != http.StatusOK {
		x.t.Errorf("the gateway answers %s", answer.Status)
	}
}

// audit audits the bank, and checks that no transfer failed except with the excused codes.
func (x *expiring) audit(excused ...client.AbortCode) {
	x.t.Helper()
	ctx, cancel := context.WithTimeout(x.t.Context(), hangTimeout)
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
