package orm

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/cmd/internal/testcerts"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/client"
)

// newCertificates makes an authority. All have the same name, so a client presents the certificate
// of another one, and a node rejects it in the handshake like one that has expired.
func newCertificates(t *testing.T) *testcerts.Certificates {
	certificates, err := testcerts.New(filepath.Join(t.TempDir(), "certs"), testcerts.LongLife)
	check(t, err)
	t.Cleanup(func() { check(t, certificates.Close()) })
	return certificates
}

// Like TestEndpointForms, this test is not parallel.
func TestClientCertificateIsRenewed(t *testing.T) {
	tier.From(t, tier.Verify)
	languages := stacks("psycopg", "asyncpg", "pg", "jdbc", "sql")
	skipIfEmpty(t, languages)
	installAll(t, languages)
	w := startWorld(t, databases.Postgres, localcluster.Config{Nodes: 1, Certs: newCertificates(t)})
	node, valid, used := w.cluster.Nodes[0], w.cluster.Operator(), newCertificates(t).Operator()
	used.CA = valid.CA
	wantRejectedInGo(t, client.Config{Endpoints: []string{node.Endpoint}, Security: used})

	var programs []*program
	for _, s := range languages {
		p := w.newProgram(t, s, false)
		p.env = append(p.env, "DECREE_ENDPOINTS="+node.Endpoint, "DECREE_CA="+used.CA, "DECREE_CERT="+used.Certificate, "DECREE_KEY="+used.Key)
		check(t, p.start())
		programs = append(programs, p)
	}
	replace := func(path, with string) {
		text, err := os.ReadFile(with)
		check(t, errors.Join(err, os.WriteFile(path, text, 0o600)))
	}
	wantCommits := func() {
		for _, p := range programs {
			id := w.newID()
			p.run(t, withKey(id, order(id)), "committed")
			w.wantRows(t, id, true)
		}
	}
	replace(used.Certificate, valid.Certificate)
	replace(used.Key, valid.Key)
	wantCommits()

	replace(used.Key, newCertificates(t).Operator().Key) // The next renewal stops halfway.
	check(t, node.Kill())
	check(t, node.Start())
	wantCommits()
}

// The other libraries have this test among their own.
func wantRejectedInGo(t *testing.T, config client.Config) {
	c, err := client.New(config)
	check(t, err)
	defer c.Close()
	eventually(t, "an error that names the certificate", func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		_, err := c.Submit(ctx, client.Transaction{Branches: []client.Branch{client.JSON(payments, payment{})}})
		if err == nil || errors.Is(err, client.ErrOutcomeUnknown) {
			t.Fatalf("with a rejected certificate, Submit returned %v", err)
		}
		if strings.Contains(err.Error(), "certificate") {
			return nil
		}
		return err
	})
}
