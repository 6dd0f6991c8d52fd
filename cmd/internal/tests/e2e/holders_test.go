package e2e

import (
	"database/sql"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/client"
)

// sharedRows is a node with the database stock, and two clients of which one has a cap on its timeouts.
type sharedRows struct {
	*testCluster
	test         *testing.T
	db           *sql.DB
	free, capped *client.Client
}

func startSharedRows(t *testing.T, engine databases.Engine) *sharedRows {
	server := databases.ForTest(t, engine, databases.Options{})
	var tokens [2]struct{ Token, Line, Limits string }
	for i, args := range []string{"free --participants stock", "capped --max-timeout 2s"} {
		if err := json.Unmarshal([]byte(run(t, strings.Fields("token create -o json client "+args)...).stdout), &tokens[i]); err != nil {
			t.Fatal(err)
		}
	}
	s := &sharedRows{test: t, testCluster: startClusterOf(t, localcluster.Config{
		Nodes: 1, Access: []string{tokens[0].Line, tokens[0].Limits, tokens[1].Line, tokens[1].Limits, "client/* participants=*"},
		Env: func(string) []string { return []string{"STOCK=" + server.DSN("stock")} },
	})}
	s.must(server.Create(t.Context(), "stock"))
	s.must(server.Exec(t.Context(), "stock", "CREATE TABLE item (id int PRIMARY KEY, n int); INSERT INTO item VALUES (1, 0), (2, 0), (3, 0), (4, 0)"))
	driver, sqlDriver := "mysql", "mysql"
	if engine == databases.Postgres {
		driver, sqlDriver = "postgres", "pgx"
	}
	s.asOperator("participant", "put", "stock", "--driver", driver, "--dsn", "env:STOCK", "--raw-sql")
	connect := func(token string) *client.Client {
		c, err := client.New(client.Config{Endpoints: []string{s.Nodes[0].Endpoint}, Security: client.Security{CA: s.Operator().CA, Token: token}})
		s.must(err)
		t.Cleanup(func() { c.Close() })
		return c
	}
	db, err := sql.Open(sqlDriver, server.DSN("stock"))
	s.must(err)
	t.Cleanup(func() { db.Close() })
	s.db, s.free, s.capped = db, connect(tokens[0].Token), connect(tokens[1].Token)
	return s
}

func (s *sharedRows) asOperator(args ...string) string {
	o := s.Operator()
	r := run(s.test, append(args, "--endpoints", s.Nodes[0].Endpoint, "--ca", o.CA, "--cert", o.Certificate, "--key", o.Key)...)
	if r.exit != 0 {
		s.test.Fatalf("%v: %+v", args, r)
	}
	return r.stdout + r.stderr
}

func updateItem(id int) string { return fmt.Sprint("UPDATE item SET n = n + 1 WHERE id = ", id) }

func itemBranch(id int) client.Branch {
	return client.JSONText("stock", fmt.Appendf(nil, `{"sql": %q}`, updateItem(id)))
}

// hold asks to lock a row for a day, on the client's own connection or in a prepared branch.
func (s *sharedRows) hold(c *client.Client, id int, ownConnection bool) (txid string, err error) {
	ctx, options := s.test.Context(), client.BeginOptions{Timeout: 24 * time.Hour}
	if ownConnection {
		options.External = []string{"stock"}
	}
	tx, err := c.BeginWith(ctx, options)
	if err != nil {
		return "", err
	}
	if !ownConnection {
		_, _, err = tx.Prepare(ctx, itemBranch(id))
		return tx.ID, err
	}
	session, err := s.db.BeginTx(ctx, nil)
	for _, statement := range append(tx.External()[0].SQL.GetBegin(), updateItem(id)) {
		if err == nil {
			_, err = session.ExecContext(ctx, statement)
		}
	}
	return tx.ID, err
}

// checkWaiterIsNotNamed expects a named transaction to leave the list when it waits for a locked row.
func (s *sharedRows) checkWaiterIsNotNamed(id int) {
	ctx := s.test.Context()
	tx, err := s.free.BeginWith(ctx, client.BeginOptions{Timeout: time.Hour, LockTimeout: time.Hour, External: []string{"stock"}})
	s.must(err)
	session, err := s.db.BeginTx(ctx, nil)
	s.must(err)
	for _, statement := range tx.External()[0].SQL.GetBegin() {
		_, err = session.ExecContext(ctx, statement)
		s.must(err)
	}
	named := func() bool { return strings.Contains(s.asOperator("participant", "check", "stock"), tx.ID) }
	poll.Until(s.test, "the check to name the idle transaction", named)
	ended := make(chan error, 1)
	go func() { _, err := session.ExecContext(ctx, updateItem(id)); ended <- err }()
	poll.Until(s.test, "the check to omit the waiting transaction", func() bool { return !named() })
	if len(ended) > 0 {
		s.test.Fatalf("the transaction has stopped waiting: %v", <-ended)
	}
	s.asOperator("tx", "abort", tx.ID)
}

func TestLockHoldersAreNamedAndCapped(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	for _, engine := range []databases.Engine{databases.Postgres, databases.MySQLOrMariaDB()} {
		t.Run(fmt.Sprint(engine), func(t *testing.T) {
			t.Parallel()
			s, places := startSharedRows(t, engine), []string{"a prepared branch", "session "}
			if engine == databases.MariaDB {
				places = places[:1] // It cannot run a branch on a pooled connection.
			}
			for i, place := range places {
				poll.NoError(t, "the capped client to lock a row", func() error { _, err := s.hold(s.capped, 3+i, i == 1); return err })
				txid, err := s.hold(s.free, 1+i, i == 1)
				s.must(err)
				poll.Until(t, "the check to name the holder of "+place, func() bool {
					_, rest, _ := strings.Cut(s.asOperator("participant", "check", "stock"), txid+" of client/free")
					rest, _, _ = strings.Cut(rest, "decree tx abort "+txid)
					return strings.Contains(rest, place)
				})
				if i == 1 {
					s.checkWaiterIsNotNamed(1 + i)
				}
				s.asOperator("tx", "abort", txid)
			}
			poll.NoError(t, "every row to be free", func() error { _, err := s.db.Exec("SELECT n FROM item FOR UPDATE NOWAIT"); return err })
			keyed := client.Transaction{Key: "order-1", Timeout: time.Hour, Branches: []client.Branch{itemBranch(1)}}
			poll.Until(t, "the retry of a capped key to be replayed", func() bool {
				r, err := s.capped.Submit(t.Context(), keyed)
				s.must(err)
				return r.Outcome == client.Committed && r.Replayed
			})
		})
	}
}
