package mysql

// The driver must pass the whole conformance suite on a real server. The suite runs with and
// without the binary log, because that changes how the server implements XA.

import (
	"context"
	"fmt"
	"net/url"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestConformance(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	conform(t, databases.ForTest(t, databases.MySQLOrMariaDB(), databases.Options{}))
}

func TestConformanceWithBinaryLog(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	conform(t, databases.ForTest(t, databases.MySQLOrMariaDB(), databases.Options{Settings: map[string]string{
		"log_bin": "binlog", "sync_binlog": "1", "binlog_format": "MIXED", "server_id": "1",
	}}))
}

func conform(t *testing.T, server *databases.Server) {
	b := newTestDatabase(t, server)
	participanttest.Run(t, participanttest.Harness{Batches: true, Start: func(t *testing.T) *participanttest.Subject {
		r := b.registered(t, server.DSN(b.database), shortLocks)
		current := openAs(t, r)
		reopen := func(t *testing.T) participants.Participant {
			current.Close() // cannot fail
			current = openAs(t, r)
			return current
		}
		return &participanttest.Subject{
			Participant:  current,
			Restart:      reopen,
			Effect:       func(counter string) []byte { return []byte(add(counter)) },
			MemberEffect: func(counter string) []byte { return []byte(b.bump(t, counter)) },
			WithResult:   func(counter string) []byte { return []byte(addWithResult(counter)) },
			Count:        func(t *testing.T, counter string) int { return b.count(t, counter) },
			Refused:      func() []byte { return []byte(`{"name": "debit", "args": {"account": "nobody", "amount": 1}}`) },
			ReadOnly:     func() []byte { return []byte(`{"name": "look", "args": ["nothing"]}`) },
			Conflicts:    true,
			Both: func(first, second string) []byte {
				return fmt.Appendf(nil, `{"statements": [%s, %s]}`, add(first), add(second))
			},
			FailsLate: func(counter string) []byte {
				return fmt.Appendf(nil, `{"statements": [%s, {"name": "sit", "args": ["seat"]}]}`, add(counter))
			},
			Block: func(t *testing.T, counter string) func() { return b.block(t, counter) },
			Second: func(t *testing.T) participants.Participant {
				return openAs(t, r)
			},
			Crash: func(t *testing.T) participants.Participant {
				if err := server.Kill(); err != nil {
					t.Fatal(err)
				}
				if err := server.Restart(callContext(t)); err != nil {
					t.Fatal(err)
				}
				return current
			},
			Cut: func(t *testing.T, arrives bool) participants.Participant {
				wire := participanttest.NewProxy(t, "unix", socketOf(t, server))
				p := openAs(t, b.registered(t, "root@unix("+wire.Addr()+")/"+url.PathEscape(b.database), ""))
				wire.CutAt("XA PREPARE", arrives)
				return p
			},
			Meddle: func(t *testing.T, branch participants.Branch, end participanttest.Op) {
				verb := map[participanttest.Op]string{participanttest.Commit: "XA COMMIT", participanttest.Abort: "XA ROLLBACK"}[end]
				b.endManually(t, current, branch, verb)
			},
			Foreign: func(t *testing.T) func() { return b.foreign(t) },
		}
	}})
}

// block locks a counter from another client's session.
func (b *testDatabase) block(t *testing.T, counter string) (release func()) {
	t.Helper()
	tx, err := b.db.BeginTx(context.Background(), nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := tx.Exec("INSERT INTO counter VALUES (?, 100) ON DUPLICATE KEY UPDATE n = n", counter); err != nil {
		t.Fatal(err)
	}
	return func() { tx.Rollback() }
}

// foreign prepares another client's XA transaction. check verifies that it is still prepared.
func (b *testDatabase) foreign(t *testing.T) (check func()) {
	t.Helper()
	stranger := "'stranger-" + b.database + "'"
	conn, err := b.db.Conn(context.Background())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		conn.ExecContext(context.Background(), "XA ROLLBACK "+stranger)
		conn.Close()
	})
	for _, sql := range []string{"XA START " + stranger, "INSERT INTO account VALUES ('stranger', 7)", "XA END " + stranger, "XA PREPARE " + stranger} {
		if _, err := conn.ExecContext(context.Background(), sql); err != nil {
			t.Fatalf("%s: %v", sql, err)
		}
	}
	return func() {
		t.Helper()
		if !strings.Contains(b.prepared(t), strings.Trim(stranger, "'")) {
			t.Errorf("%s is not prepared any more", stranger)
		}
	}
}

// prepared returns the output of XA RECOVER.
func (b *testDatabase) prepared(t testing.TB) string {
	t.Helper()
	all, err := b.server.Query(callContext(t), "", "XA RECOVER")
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// socketOf returns the path of the server's Unix socket.
func socketOf(t testing.TB, server *databases.Server) string {
	t.Helper()
	_, rest, _ := strings.Cut(server.DSN(""), "@unix(")
	socket, _, ok := strings.Cut(rest, ")")
	if !ok {
		t.Fatalf("no socket in %q", server.DSN(""))
	}
	return socket
}
