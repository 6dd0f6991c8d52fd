package transport

import (
	"cmp"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/transport/access"
	"github.com/decree-tx/decree/transport/certs"
)

// securedCluster holds nodes with a secured API and the CA that they trust.
type securedCluster struct {
	testNetwork
	t         testing.TB
	dir       string
	authority certs.Pair
	access    *access.File
	limits    access.Limits
}

func newSecuredCluster(t testing.TB, lines ...string) *securedCluster {
	t.Helper()
	c := &securedCluster{t: t, dir: t.TempDir()}
	var err error
	if c.authority, err = certs.NewAuthority("test", time.Hour); err != nil {
		t.Fatal(err)
	}
	c.put("ca.pem", c.authority.Certificate)
	c.admit(lines...)
	return c
}

func (c *securedCluster) path(name string) string { return filepath.Join(c.dir, name) }

func (c *securedCluster) put(name string, content []byte) {
	c.t.Helper()
	if err := os.WriteFile(c.path(name), content, 0o600); err != nil {
		c.t.Fatal(err)
	}
}

// admit replaces the access file and loads it. Other clients may use every participant.
func (c *securedCluster) admit(lines ...string) {
	c.t.Helper()
	c.put("access", []byte(strings.Join(append(lines, "client/* participants=*"), "\n")))
	if c.access != nil {
		if err := c.access.Reload(); err != nil {
			c.t.Fatal(err)
		}
		return
	}
	var err error
	if c.access, err = access.Open(c.path("access"), nil); err != nil {
		c.t.Fatal(err)
	}
}

// files returns an identity's certificate files, and issues them on first use.
func (c *securedCluster) files(who string) certs.Files {
	c.t.Helper()
	name := strings.ReplaceAll(who, "/", "-")
	files := certs.Files{CA: c.path("ca.pem"), Certificate: c.path(name + ".pem"), Key: c.path(name + ".key")}
	if _, err := os.Stat(files.Key); err == nil {
		return files
	}
	id, err := certs.Parse(who)
	if err != nil {
		c.t.Fatal(err)
	}
	r := certs.Request{Identity: id, Lifetime: 30 * time.Minute}
	if id.Role == certs.Node {
		r.Hosts = []string{"127.0.0.1"}
	}
	pair, err := certs.Issue(c.authority, r)
	if err != nil {
		c.t.Fatal(err)
	}
	if err := pair.Write(files.Certificate, files.Key); err != nil {
		c.t.Fatal(err)
	}
	return files
}

func (c *securedCluster) source(who string) *certs.Source {
	c.t.Helper()
	files := certs.Files{CA: c.path("ca.pem")}
	if who != "nobody/x" {
		files = c.files(who)
	}
	s, err := certs.Open(files, nil)
	if err != nil {
		c.t.Fatal(err)
	}
	return s
}

// node serves a node; edit may be nil.
func (c *securedCluster) node(id string, edit func(*Config)) *testNode {
	c.t.Helper()
	n := c.serve(c.t, id, func(cfg *Config) {
		cfg.Security = Security{Certificates: c.source("node/" + id), Access: c.access, Limits: c.limits}
		if edit != nil {
			edit(cfg)
		}
	})
	return n
}

func (c *securedCluster) leaderNode(id string) *testNode {
	c.t.Helper()
	n := c.node(id, nil)
	n.coordinator.lead(true)
	n.node.believe(id)
	return n
}

// dial connects with the certificate of who, or without a certificate if who is empty.
func (c *securedCluster) dial(n *testNode, who string, options ...grpc.DialOption) *grpc.ClientConn {
	c.t.Helper()
	var source *certs.Source
	if who == "" {
		var err error
		if source, err = certs.Open(certs.Files{CA: c.path("ca.pem")}, nil); err != nil {
			c.t.Fatal(err)
		}
	} else {
		source = c.source(who)
	}
	conn, err := grpc.NewClient(n.api, append(options, grpc.WithTransportCredentials(source.DialGRPC()))...)
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { conn.Close() })
	return conn
}

// httpClient is dial for the HTTP API.
func (c *securedCluster) httpClient(who string) *http.Client {
	c.t.Helper()
	cfg := c.source(cmp.Or(who, "nobody/x")).Client("")
	web := &http.Client{Transport: &http.Transport{TLSClientConfig: cfg, ForceAttemptHTTP2: true}}
	c.t.Cleanup(web.CloseIdleConnections)
	return web
}

func beginning(id txn.TxID) *txn.Transaction {
	return &txn.Transaction{ID: id, State: txn.Active, Interactive: true}
}
