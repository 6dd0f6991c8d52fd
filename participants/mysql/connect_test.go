package mysql

import (
	"bytes"
	"errors"
	"net/url"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// These tests check that a connection to the wrong server causes a retryable error and never a
// heuristic outcome (R9), that secrets are not revealed, and that the DSN cannot override the
// driver's session settings.

// A different or read-only database proves nothing about a branch, so every call must fail (R9).
func TestWrongDatabaseReportsNoOutcome(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := databases.ForTest(t, databases.MySQLOrMariaDB(), databases.Options{})
	b, other := newTestDatabase(t, server), newTestDatabase(t, server)
	r := b.registered(t, server.DSN(b.database), "")
	p := openAs(t, r)
	branch := branchOf(add("x"))
	mustPrepare(t, p, branch)

	dsn := strings.TrimPrefix(string(p.cfg.DSN), "file:")
	point := func(database string) {
		t.Helper()
		if err := os.WriteFile(dsn, []byte(server.DSN(database)), 0o600); err != nil {
			t.Fatal(err)
		}
		p.Close() // cannot fail
		var log bytes.Buffer
		opened, err := (Driver{}).Open(t.Context(), r, hclog.New(&hclog.LoggerOptions{Output: hclogSink{&log}}))
		if err != nil {
			t.Fatal(err)
		}
		p = opened.(*participant)
		t.Cleanup(func() { p.Close() }) // cannot fail
	}
	waits := func(want error) {
		t.Helper()
		var damage *participants.Heuristic
		for what, call := range map[string]func() error{
			"commit":  func() error { return p.Commit(callContext(t), branch) },
			"abort":   func() error { return p.Abort(callContext(t), branch) },
			"recover": func() error { _, err := p.Recover(callContext(t), cluster); return err },
			"status":  func() error { _, err := p.Status(callContext(t), branch); return err },
			"prepare": func() error { _, err := p.Prepare(callContext(t), branchOf(add("x"))); return err },
		} {
			if err := call(); !errors.Is(err, want) || errors.As(err, &damage) {
				t.Errorf("%s: %v, want %v", what, err, want)
			}
		}
		if p.Recovers() {
			t.Error("it says that it lists its branches")
		}
	}
	point(other.database)
	waits(errOtherDatabase)
	b.exec(t, "CREATE DATABASE nothing")
	point("nothing")
	waits(errOtherDatabase)
	b.exec(t, "SET GLOBAL read_only = ON")
	point(b.database)
	waits(errReadOnly)
	b.exec(t, "SET GLOBAL read_only = OFF")
	mustCommit(t, p, branch)
	if n := b.count(t, "x"); n != 1 {
		t.Errorf("the counter is %d, want 1", n)
	}
}

// A server that becomes read-only rejects an unprivileged user's commit. The commit succeeds once
// the server is writable again.
func TestCommitIsRetryableOnAReadOnlyServer(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := databases.ForTest(t, databases.MySQLOrMariaDB(), databases.Options{})
	b := newTestDatabase(t, server)
	b.exec(t, "CREATE USER clerk@localhost IDENTIFIED BY 'pencil'")
	b.exec(t, "GRANT ALL ON `"+b.database+"`.* TO clerk@localhost")
	b.exec(t, "GRANT "+b.rights()+" ON *.* TO clerk@localhost")
	p := b.openAt(t, strings.Replace(server.DSN(b.database), "root@", "clerk:pencil@", 1), "")
	branch := branchOf(add("x"))
	mustPrepare(t, p, branch)
	b.exec(t, "SET GLOBAL read_only = ON")
	var damage *participants.Heuristic
	if err := p.Commit(callContext(t), branch); err == nil || errors.As(err, &damage) {
		t.Fatalf("commit on a read-only server: %v, want an error that says ask again", err)
	}
	b.exec(t, "SET GLOBAL read_only = OFF")
	mustCommit(t, p, branch)
	if n := b.count(t, "x"); n != 1 {
		t.Errorf("the counter is %d, want 1", n)
	}
}

// hclogSink keeps hclog from asking whether a buffer is a terminal.
type hclogSink struct{ *bytes.Buffer }

func TestErrorsAndLogsNeverQuoteTheDSN(t *testing.T) {
	t.Parallel()
	server := borrowServer(t)
	b := newTestDatabase(t, server)
	socket := socketOf(t, server)
	const secret = "hunter2"
	for what, dsn := range map[string]string{
		"a wrong password": "root:" + secret + "@unix(" + socket + ")/" + b.database,
		"a wrong host":     "root:" + secret + "@tcp(127.0.0.1:1)/" + b.database,
		"a wrong socket":   "root:" + secret + "@unix(/nowhere)/" + b.database,
		"no slash":         "root:" + secret + "@unix(" + socket + ")",
		"no database":      "root:" + secret + "@unix(" + socket + ")/",
		"a wrong option":   "root@unix(" + socket + ")/" + b.database + "?parseTime=" + secret,
		"a wrong variable": "root@unix(" + socket + ")/" + b.database + "?tls=" + secret,
		"a URL":            "mysql://root:" + secret + "@127.0.0.1:1/" + url.PathEscape(b.database),
		"a JDBC URL":       "jdbc:mariadb://127.0.0.1:1/" + url.PathEscape(b.database) + "?user=root&password=" + secret,
		"a variable":       "root@unix(" + socket + ")/" + b.database + "?useSSL=" + secret + "'",
		"nonsense":         secret,
	} {
		var log bytes.Buffer
		logger := hclog.New(&hclog.LoggerOptions{Output: hclogSink{&log}, Level: hclog.Trace})
		r := b.registration(t, dsn, "")
		_, err := (Driver{}).Probe(callContext(t), r, logger)
		if !errors.Is(err, participants.ErrUnfit) || strings.Contains(err.Error(), secret) {
			t.Errorf("%s: probe: %v", what, err)
		}
		r.Identity = "mariadb:x/y"
		opened, err := (Driver{}).Open(t.Context(), r, logger)
		if err != nil {
			t.Fatalf("%s: open: %v", what, err)
		}
		if _, err = opened.Recover(callContext(t), cluster); err == nil || strings.Contains(err.Error(), secret) {
			t.Errorf("%s: recover: %v", what, err)
		}
		opened.Close() // cannot fail
		if strings.Contains(log.String(), secret) {
			t.Errorf("%s: the log says %s", what, log.String())
		}
	}
	r := participants.Registration{Config: []byte(`{"dsn": "root:hunter2@/x", "raw_sql": true}`)}
	if err := (Driver{}).Check(r.Config); err == nil || strings.Contains(err.Error(), secret) {
		t.Errorf("a literal secret instead of a reference: %v", err)
	}
}

func TestRotatedPasswordIsUsedWithoutARestart(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := borrowServer(t)
	b := newTestDatabase(t, server)
	user := "u" + b.database[len("test_"):]
	b.exec(t, "CREATE USER "+user+"@localhost IDENTIFIED BY 'old'")
	b.exec(t, "GRANT ALL ON `"+b.database+"`.* TO "+user+"@localhost")
	b.exec(t, "GRANT "+b.rights()+" ON *.* TO "+user+"@localhost")
	dsn := func(password string) string {
		return strings.Replace(server.DSN(b.database), "root@", user+":"+password+"@", 1)
	}
	p := b.openAt(t, dsn("old"), "")
	b.exec(t, "ALTER USER "+user+"@localhost IDENTIFIED BY 'new'")
	if err := os.WriteFile(strings.TrimPrefix(string(p.cfg.DSN), "file:"), []byte(dsn("new")), 0o600); err != nil {
		t.Fatal(err)
	}
	p.branchPool.trim(time.Now().Add(2 * idleFor))
	p.pool.trim(time.Now().Add(2 * idleFor))
	branch := branchOf(add("x"))
	mustPrepare(t, p, branch)
	mustCommit(t, p, branch)
}

func TestDriverOverridesDSNSettings(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := borrowServer(t)
	b := newTestDatabase(t, server)
	b.exec(t, "INSERT INTO account VALUES ('alice', 10)")
	p := b.openAt(t, server.DSN(b.database)+"?autocommit=0&clientFoundRows=false&multiStatements=false&interpolateParams=false"+
		"&charset=latin1&sql_mode=ANSI_QUOTES&completion_type=CHAIN&autocommit=0&completion_type=CHAIN&allowAllFiles=true&rejectReadOnly=true&parseTime=true", "")
	branch := branchOf(`{"statements": [{"name": "debit", "args": {"account": "alice", "amount": 0}}, {"name": "add", "args": ["é"]}]}`)
	mustPrepare(t, p, branch)
	mustCommit(t, p, branch)
	if n := b.count(t, "é"); n != 1 {
		t.Errorf("the counter is %d, want 1", n)
	}
	mustRefuse(t, p, branchOf(`{"name": "debit", "args": ["a lot", "alice", 1]}`), "1292")
}

// In gbk, the last byte of U+20BF and the backslash that escapes a quote form one character, which
// would let an argument end its string.
func TestDSNCharacterSetCannotBreakQuoting(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := borrowServer(t)
	b := newTestDatabase(t, server)
	for _, set := range []string{"charset=gbk", "character_set_connection=gbk", "character_set_client=gbk"} {
		p := b.openAt(t, server.DSN(b.database)+"?"+set, "")
		if v, err := p.Prepare(callContext(t), branchOf(`{"name": "look", "args": ["\u20bf'; COMMIT; DELETE FROM taken; -- "]}`)); err != nil || v.Kind != txn.VoteReadOnly {
			t.Errorf("%s: %s %q, %v; want read-only", set, v.Kind, v.Reason, err)
		}
		if n := b.number(t, "SELECT COUNT(*) FROM taken"); n != 1 {
			t.Fatalf("%s: the argument has deleted rows of another table", set)
		}
	}
}
