package testcerts_test

// These tests check that a run's certificates are accepted and foreign ones are not, that renewal
// applies to new connections without breaking open ones, and that a nil *Certificates means
// plaintext.

import (
	"crypto/tls"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/health"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/decree-tx/decree/cmd/internal/testcerts"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/certs"
)

func newCertificates(t *testing.T, life time.Duration) *testcerts.Certificates {
	t.Helper()
	c, err := testcerts.New(filepath.Join(t.TempDir(), "certs"), life)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// must gives files, or ends the test.
func must(t *testing.T) func(certs.Files, error) certs.Files {
	return func(files certs.Files, err error) certs.Files {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return files
	}
}

// serve serves health with a service's certificate.
func serve(t *testing.T, c *testcerts.Certificates) (address string) {
	t.Helper()
	source, err := certs.Open(must(t)(c.Service("bank")), nil)
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := grpc.NewServer(grpc.Creds(credentials.NewTLS(source.ServerForNodes("h2"))))
	healthv1.RegisterHealthServer(s, health.NewServer())
	served := make(chan error, 1)
	go func() { served <- s.Serve(l) }()
	t.Cleanup(func() { s.Stop(); <-served })
	return l.Addr().String()
}

func call(t *testing.T, address string, as credentials.TransportCredentials) error {
	t.Helper()
	conn, err := grpc.NewClient(address, grpc.WithTransportCredentials(as))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_, err = healthv1.NewHealthClient(conn).Check(t.Context(), &healthv1.HealthCheckRequest{})
	return err
}

func TestServicesAcceptOnlyNodes(t *testing.T) {
	c := newCertificates(t, testcerts.LongLife)
	defer c.Close()
	address := serve(t, c)
	if err := call(t, address, c.Caller()); err != nil {
		t.Errorf("who calls as a node does: %v", err)
	}
	security := c.Client()
	client, err := certs.Open(certs.Files{CA: security.CA, Certificate: security.Certificate, Key: security.Key}, nil)
	if err != nil {
		t.Fatal(err)
	}
	cfg := client.Peer("h2")
	cfg.VerifyConnection = func(tls.ConnectionState) error { return nil } // The rejection must come from the service.
	if err := call(t, address, credentials.NewTLS(cfg)); err == nil {
		t.Error("a client calls a service")
	}
	stranger := newCertificates(t, testcerts.LongLife)
	defer stranger.Close()
	if err := call(t, address, stranger.Caller()); err == nil {
		t.Error("the node of another authority calls a service")
	}
	fields := c.Registration(address)
	for _, name := range []string{"ca", "certificate", "key"} {
		path, isFile := strings.CutPrefix(fields[name].(string), "file:")
		if _, err := os.Stat(path); err != nil || !isFile {
			t.Errorf("%s is registered as %v: %v", name, fields[name], err)
		}
	}
	if _, err := certs.OpenNode(must(t)(c.Node("n1")), nil); err != nil {
		t.Errorf("a node's: %v", err)
	}
}

// Over ten minutes, the current certificate must always have half of its lifetime left, and many
// must expire.
func TestRenewal(t *testing.T) {
	tier.From(t, tier.CI)
	synctest.Test(t, func(t *testing.T) {
		c := newCertificates(t, testcerts.ShortLife)
		files := must(t)(c.Node("n1"))
		if n := c.Expired(); n != 0 {
			t.Errorf("%d have expired at the start", n)
		}
		first := expiry(t, files)
		for began := time.Now(); time.Since(began) < 10*time.Minute; time.Sleep(7 * time.Second) {
			if left := time.Until(expiry(t, files)); left < testcerts.ShortLife/2-time.Second {
				t.Fatalf("after %s a certificate is good for %s", time.Since(began), left)
			}
		}
		if !time.Now().After(first) || c.Expired() < 4*50 { // four holders, every ten seconds
			t.Errorf("%d have expired after ten minutes, the first at %s", c.Expired(), first)
		}
		if err := c.Close(); err != nil {
			t.Error(err)
		}
		last := expiry(t, files)
		time.Sleep(testcerts.ShortLife)
		if expiry(t, files) != last {
			t.Error("it was replaced after the end")
		}
	})
}

func expiry(t *testing.T, files certs.Files) time.Time {
	t.Helper()
	pair, err := tls.LoadX509KeyPair(files.Certificate, files.Key)
	if err != nil {
		t.Fatal(err)
	}
	return pair.Leaf.NotAfter
}

// Removing the directory makes renewal fail.
func TestRenewalFailureIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCertificates(t, testcerts.ShortLife)
		if err := os.RemoveAll(filepath.Dir(c.Client().CA)); err != nil {
			t.Fatal(err)
		}
		time.Sleep(testcerts.ShortLife)
		if err := c.Close(); err == nil || !strings.Contains(err.Error(), "a certificate for operator/run: ") {
			t.Errorf("a failed replacement is reported as %v", err)
		}
	})
}

func TestPlainText(t *testing.T) {
	var none *testcerts.Certificates
	if must(t)(none.Node("n1")) != (certs.Files{}) || must(t)(none.Service("bank")) != (certs.Files{}) || len(none.Registration("127.0.0.1:1")) != 1 || none.Expired() != 0 || none.Close() != nil {
		t.Error("a run in plain text has certificates")
	}
	if none.Operator() != none.Client() || none.Caller().Info().SecurityProtocol != "insecure" {
		t.Error("clients of a run in plain text have certificates")
	}
}
