// Package testcerts creates the certificates for a local run: a CA, and certificates for the nodes,
// participant services and clients. It writes them to files and returns the settings that refer to
// them.
//
// It renews the certificates while they are in use, as an operator's cron job would. At half of a
// pair's lifetime it renames new files over the old ones, without notifying the holder. It starts
// no processes and opens no connections. A nil *Certificates means plaintext, so callers use the
// same code with and without TLS.
package testcerts

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/client"
)

const (
	// LongLife is long enough that no certificate is renewed during a benchmark.
	LongLife = 4 * 24 * time.Hour
	// ShortLife makes certificates expire many times during a run. A new certificate is in use two
	// seconds after it is written, while the old one remains valid for ten.
	ShortLife = 20 * time.Second
	// authorityLife is longer than any run.
	authorityLife = 10 * 365 * 24 * time.Hour
)

// The identities that drive a run. The operator administers and audits, the client runs
// transactions, and the caller calls services in the role of a node.
var (
	operator = certs.Identity{Role: certs.Operator, Name: "run"}
	user     = certs.Identity{Role: certs.Client, Name: "run"}
	caller   = certs.Identity{Role: certs.Node, Name: "calls"}
)

// Certificates holds the certificates of one run. Its methods may be called concurrently.
type Certificates struct {
	// set once by New
	dir       string
	life      time.Duration
	authority certs.Pair
	pool      *x509.CertPool
	stop      context.CancelFunc
	renewal   sync.WaitGroup

	mu      sync.Mutex
	holders []certs.Identity // whose certificates are renewed; guarded by mu
	caller  tls.Certificate  // the caller's current certificate; guarded by mu
	ends    []time.Time      // the expiry of every issued certificate; guarded by mu
	failure error            // the error that stopped renewal; guarded by mu
}

// New creates dir and a CA in it. Until Close, it renews every certificate at half of life, which
// must be at least a few seconds.
func New(dir string, life time.Duration) (_ *Certificates, err error) {
	c := &Certificates{dir: dir, life: life, pool: x509.NewCertPool()}
	if c.authority, err = certs.NewAuthority("run", authorityLife); err != nil {
		return nil, err
	}
	c.pool.AppendCertsFromPEM(c.authority.Certificate)
	if err := os.Mkdir(dir, 0o755); err != nil {
		return nil, err
	}
	if err := c.authority.Write(c.path("ca.pem"), c.path("ca.key")); err != nil {
		return nil, err
	}
	if err := errors.Join(c.add(operator), c.add(user), c.add(caller)); err != nil {
		return nil, err
	}
	ctx, stop := context.WithCancel(context.Background())
	c.stop = stop
	c.renewal.Go(func() { c.keepRenewing(ctx) })
	return c, nil
}

// keepRenewing stops at the first failure. The run then fails on expired certificates, and Close
// returns the cause.
func (c *Certificates) keepRenewing(ctx context.Context) {
	tick := time.NewTicker(c.life / 2)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		if err := c.Renew(); err != nil {
			c.mu.Lock()
			c.failure = err
			c.mu.Unlock()
			return
		}
	}
}

// Renew replaces every certificate and key immediately.
func (c *Certificates) Renew() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	var errs []error
	for _, who := range c.holders {
		errs = append(errs, c.issue(who))
	}
	return errors.Join(errs...)
}

// add issues a certificate for an identity, unless it already has one.
func (c *Certificates) add(who certs.Identity) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if slices.Contains(c.holders, who) {
		return nil
	}
	c.holders = append(c.holders, who)
	return c.issue(who)
}

// issue writes a new certificate and key. The caller must hold mu.
func (c *Certificates) issue(who certs.Identity) error {
	request := certs.Request{Identity: who, Lifetime: c.life}
	if who.Role == certs.Node || who.Role == certs.Participant {
		request.Hosts = []string{"127.0.0.1"}
	}
	pair, err := certs.Issue(c.authority, request)
	if err != nil {
		return fmt.Errorf("issue a certificate for %s: %w", who, err)
	}
	issued, err := tls.X509KeyPair(pair.Certificate, pair.Key)
	if err != nil {
		return fmt.Errorf("issue a certificate for %s: %w", who, err)
	}
	c.ends = append(c.ends, issued.Leaf.NotAfter)
	if who == caller {
		c.caller = issued
	}
	if err := replace(c.files(who), pair); err != nil {
		return fmt.Errorf("issue a certificate for %s: %w", who, err)
	}
	return nil
}

// replace overwrites a certificate and key. Each file is replaced atomically.
func replace(to certs.Files, pair certs.Pair) error {
	const suffix = ".new"
	if err := pair.Write(to.Certificate+suffix, to.Key+suffix); err != nil {
		return err
	}
	return errors.Join(os.Rename(to.Certificate+suffix, to.Certificate), os.Rename(to.Key+suffix, to.Key))
}

func (c *Certificates) path(name string) string { return filepath.Join(c.dir, name) }

func (c *Certificates) files(who certs.Identity) certs.Files {
	name := string(who.Role) + "-" + who.Name
	return certs.Files{CA: c.path("ca.pem"), Certificate: c.path(name + ".pem"), Key: c.path(name + ".key")}
}

// Node returns the paths of a node's files, creating them on first use. They are empty without TLS.
func (c *Certificates) Node(id string) (certs.Files, error) {
	return c.of(certs.Identity{Role: certs.Node, Name: id})
}

// Service is like Node, for a participant service.
func (c *Certificates) Service(name string) (certs.Files, error) {
	return c.of(certs.Identity{Role: certs.Participant, Name: name})
}

func (c *Certificates) of(who certs.Identity) (certs.Files, error) {
	if c == nil {
		return certs.Files{}, nil
	}
	return c.files(who), c.add(who)
}

// Registration returns the participant configuration for the service at address, including the
// client certificate for calling it. All nodes share that certificate, because they run on one
// machine.
func (c *Certificates) Registration(address string) map[string]any {
	fields := map[string]any{"target": address}
	if c != nil {
		f := c.files(caller)
		fields["ca"], fields["certificate"], fields["key"] = "file:"+f.CA, "file:"+f.Certificate, "file:"+f.Key
	}
	return fields
}

// Caller returns credentials for calling a service in the role of a node.
func (c *Certificates) Caller() credentials.TransportCredentials {
	if c == nil {
		return insecure.NewCredentials()
	}
	return credentials.NewTLS(&tls.Config{
		MinVersion: tls.VersionTLS13,
		RootCAs:    c.pool,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			c.mu.Lock()
			defer c.mu.Unlock()
			present := c.caller
			return &present, nil
		},
	})
}

// Operator returns the credentials for clients that administer and audit.
func (c *Certificates) Operator() client.Security { return c.security(operator) }

// Client returns the credentials for clients that run transactions.
func (c *Certificates) Client() client.Security { return c.security(user) }

func (c *Certificates) security(who certs.Identity) client.Security {
	if c == nil {
		return client.Security{}
	}
	f := c.files(who)
	return client.Security{CA: f.CA, Certificate: f.Certificate, Key: f.Key}
}

// OperatorEnv returns the environment variables that give the CLI the operator's credentials.
func (c *Certificates) OperatorEnv() []string {
	if c == nil {
		return nil
	}
	f := c.files(operator)
	return []string{"DECREE_CA=" + f.CA, "DECREE_CERT=" + f.Certificate, "DECREE_KEY=" + f.Key}
}

// Expired returns the number of issued certificates that have expired.
func (c *Certificates) Expired() int {
	if c == nil {
		return 0
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	n := 0
	for _, end := range c.ends {
		if time.Now().After(end) {
			n++
		}
	}
	return n
}

// DescribeTLS describes a run's use of TLS for its report.
func DescribeTLS(tls bool, expired int) string {
	if tls {
		return fmt.Sprintf("over mutual TLS; %d certificates expired and were replaced", expired)
	}
	return "without TLS"
}

// Close stops renewal and returns any renewal error.
func (c *Certificates) Close() error {
	if c == nil {
		return nil
	}
	c.stop()
	c.renewal.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.failure
}
