package orm

import (
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/access"
	"github.com/decree-tx/decree/transport/certs"
)

// TestAccessByParticipant runs one stack of each library as a client that the access file limits.
// It is not parallel, because a new JVM's first TLS request can time out under the other tests' load.
func TestAccessByParticipant(t *testing.T) {
	tier.From(t, tier.CI)
	selected := stacks("psycopg", "pg", "gorm", "jdbc")
	skipIfEmpty(t, selected)
	token, line := access.NewToken(certs.Identity{Role: certs.Client, Name: "shop"})
	w := startWorld(t, databases.Postgres, localcluster.Config{Nodes: 1, Access: []string{line, "client/* participants=", "client/shop participants=orders,billing max-timeout=25s"}})
	var programs []*program
	for _, s := range selected {
		p := w.newProgram(t, s, false)
		p.env = append(p.env, "DECREE_ENDPOINTS=https://"+w.cluster.Nodes[0].Endpoint, "DECREE_TOKEN="+token, "DECREE_CA="+w.cluster.Operator().CA)
		check(t, p.start())
		programs = append(programs, p)
	}
	// run returns the error of an order, after it has checked the outcome against the rows.
	run := func(p *program, id int64, more ...step) string {
		got := p.run(t, order(id, more...), "committed", "rejected", "aborted")
		w.settle(t)
		w.wantRows(t, id, got.Outcome == "committed")
		return got.Error
	}
	for _, p := range programs {
		equal(t, "the error of an allowed order of "+p.String(), run(p, w.newID()), "")
		for _, pay := range []func(int64, string) step{add, prepare} {
			id := w.newID()
			if got := run(p, id, pay(id, "good")); !strings.Contains(got, `may not use the participant "payments"`) {
				t.Errorf("%s: a payment returned %q", p, got)
			}
		}
	}

	// Each program now has a template, so it can prepare its branches before it is denied.
	file := w.cluster.Path("access")
	check(t, os.WriteFile(file+".new", []byte(line+"\nclient/* participants=\nclient/shop participants=orders,billing:catalogue\n"), 0o600))
	check(t, os.Rename(file+".new", file))
	for _, p := range programs {
		eventually(t, p.String()+" to be denied", func() error {
			got := run(p, w.newID())
			if got == "" {
				return errors.New("the order committed")
			}
			if !strings.Contains(got, `may not run a branch on its own connection at "billing"`) {
				t.Errorf("%s: got %q", p, got)
			}
			return nil
		})
	}
	w.audit(t)
}
