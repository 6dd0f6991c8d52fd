package mysql

// These tests check that a branch leaves no session state for the next one, and that statements
// mean the same as for other clients under every sql_mode.

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// traces selects the session state that a branch could change.
const traces = "SELECT CONCAT_WS('|', IFNULL(@actor, '-'), @@foreign_key_checks, @@unique_checks, @@sql_mode, @@time_zone, @@character_set_client," +
	" @@character_set_results, @@collation_connection, DATABASE(), IFNULL(CURRENT_ROLE(), '-'), LAST_INSERT_ID(), /*M! @@tx_isolation */ /*!80000 @@transaction_isolation */, @@autocommit," +
	" @@completion_type, @@lc_time_names, @@group_concat_max_len, @@innodb_lock_wait_timeout, @@wait_timeout, IFNULL(IS_USED_LOCK('mine'), '-'), @@timestamp > 1)"

func tracesOf(t testing.TB, s *session) string {
	t.Helper()
	row, err := s.row(callContext(t), traces)
	if err != nil {
		t.Fatal(err)
	}
	return fmt.Sprint(row[0])
}

// mess is a procedure that changes as much session state as it can. On MySQL it cannot change the
// database or create a temporary table.
const mess = `CREATE PROCEDURE mess() BEGIN
  SET @actor = 'ann', SESSION foreign_key_checks = 0, SESSION unique_checks = 0, SESSION time_zone = '+05:00', SESSION lc_time_names = 'de_DE',
    SESSION group_concat_max_len = 4, SESSION /*M! tx_isolation */ /*!80000 transaction_isolation */ = 'SERIALIZABLE', SESSION innodb_lock_wait_timeout = 77, SESSION wait_timeout = 5, timestamp = 1;
  SET NAMES latin1;
  SET ROLE %s;
  DO GET_LOCK('mine', 0), LAST_INSERT_ID(4711);
  /*M! CREATE TEMPORARY TABLE leftover (a INT); */
  PREPARE leftover FROM 'SELECT 1';
  /*M! EXECUTE IMMEDIATE 'USE mysql'; */
END`

// The session is reset after a commit, a no vote and a read-only vote, with and without TLS and
// compression.
func TestSessionsAreResetAfterEachBranch(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := databases.ForTest(t, databases.MySQLOrMariaDB(), databases.Options{Settings: certificate(t)})
	b := newTestDatabase(t, server)
	b.exec(t, "CREATE ROLE auditor")
	b.exec(t, "GRANT auditor TO root@localhost")
	b.exec(t, fmt.Sprintf(mess, "auditor"))
	b.exec(t, "CREATE FUNCTION whisper() RETURNS INT BEGIN SET @actor = 'bob'; RETURN 1; END")
	for _, parameters := range []string{"", "?compress=true", "?tls=skip-verify", "?tls=skip-verify&compress=true", "?time_zone=%27%2B02%3A00%27&collation=utf8mb4_bin&@actor=%27clerk%27"} {
		p := b.openAt(t, server.DSN(b.database)+parameters, rawSQL+`, "max_connections": 1`)
		borrow := func() (*session, string) {
			t.Helper()
			s, err := p.branchPool.take(callContext(t))
			if err != nil {
				t.Fatal(err)
			}
			defer p.branchPool.put(s)
			return s, tracesOf(t, s)
		}
		first, want := borrow()
		for _, sql := range []string{"CALL mess()", "SELECT whisper()", "SELECT @actor := 'eve'", "UPDATE account SET balance = @actor := 5", "INSERT INTO taken VALUES ('seat')"} {
			branch := branchOf(raw(sql))
			v, err := p.Prepare(callContext(t), branch)
			if err != nil {
				t.Fatalf("%s: %v", sql, err)
			}
			if v.Kind == txn.VoteCommit {
				mustCommit(t, p, branch)
			}
			next, got := borrow()
			if got != want {
				t.Errorf("%q, after %s (%s):\n%s, want\n%s", parameters, sql, v.Kind, got, want)
			}
			if next != first {
				t.Errorf("%q: the session was replaced, not renewed, after %s", parameters, sql)
			}
			next, _ = p.branchPool.take(callContext(t))
			for _, gone := range []string{"SELECT * FROM " + quoteName(b.database) + ".leftover", "EXECUTE leftover"} {
				if _, err := next.query(callContext(t), gone); mysqlerr.Number(err) == 0 {
					t.Errorf("%s, after %s: %v", gone, sql, err)
				}
			}
			p.branchPool.put(next)
		}
		p.Close() // cannot fail
	}
	// The server runs init_connect only for new connections, and not for superusers.
	b.exec(t, "SET GLOBAL init_connect = 'SET @actor = 1'")
	p := b.open(t, rawSQL+`, "max_connections": 1`)
	was, err := p.branchPool.take(callContext(t))
	if err != nil {
		t.Fatal(err)
	}
	p.branchPool.put(was)
	branch := branchOf(raw("CALL mess()"))
	mustPrepare(t, p, branch)
	mustCommit(t, p, branch)
	if s, err := p.branchPool.take(callContext(t)); err != nil || s == was {
		t.Errorf("with init_connect, a session was used twice (%v)", err)
	}
}

// A rejected reset fails the next command, and turns off the reuse of sessions.
func TestRejectedResetFailsTheNextCommand(t *testing.T) {
	for _, header := range [][]byte{{9, 0, 0, 1}, {13, 0, 0, 0, 0, 0, 0, 9, 0, 0, 1}} {
		client, server := net.Pipe()
		w := &resettableConn{Conn: client, refused: new(atomic.Bool), compressed: len(header) > headerSize}
		go func() {
			command := make([]byte, 64)
			if n, err := server.Read(command); err != nil || command[n-1] != comResetConnection {
				t.Errorf("the server received % x, %v", command[:n], err)
			}
			server.Write(append(header, "\xff\x17\x04#08S01"...))
		}()
		if err := w.sendReset(); err != nil {
			t.Fatal(err)
		}
		if _, err := w.Read(make([]byte, 8)); err == nil || !w.refused.Load() {
			t.Errorf("after a refusal: %v, refused %t", err, w.refused.Load())
		}
	}
}

// certificate creates a certificate and returns the server settings that enable TLS with it.
func certificate(t *testing.T) map[string]string {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	secret, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	dir, err := os.MkdirTemp("", "decree-tls") // the server's account must reach it
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	path := filepath.Join(dir, "server.pem")
	text := append(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: secret}), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})...)
	if err := os.WriteFile(path, text, 0o644); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	return map[string]string{"ssl_cert": path, "ssl_key": path}
}

// Users' statements run under the server's sql_mode, so the driver's own must work under every
// mode.
func TestStatementsFollowTheServerSQLMode(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := databases.ForTest(t, databases.MySQLOrMariaDB(), databases.Options{})
	b := newTestDatabase(t, server)
	b.exec(t, "CREATE TABLE note (id INT PRIMARY KEY, text VARCHAR(40) NOT NULL, n TINYINT NOT NULL DEFAULT 0)")
	modes := []string{"", "ANSI", "TRADITIONAL", "NO_BACKSLASH_ESCAPES,ANSI_QUOTES", "PIPES_AS_CONCAT,HIGH_NOT_PRECEDENCE,PAD_CHAR_TO_FULL_LENGTH"}
	if !b.isMySQL() {
		modes = append(modes, "ORACLE", "PIPES_AS_CONCAT,EMPTY_STRING_IS_NULL,SIMULTANEOUS_ASSIGNMENT")
	}
	for i, mode := range modes {
		b.exec(t, "SET GLOBAL sql_mode = ?", mode)
		p := b.open(t, rawSQL)
		const text = `it's \' "7" \`
		branch := branchOf(raw("INSERT INTO note (id, text) VALUES ("+fmt.Sprint(i)+", ?)", fmt.Sprintf("%q", text)))
		mustPrepare(t, p, branch)
		mustCommit(t, p, branch)
		joined, want := branchOf(raw("UPDATE note SET n = '7' || ? WHERE id = "+fmt.Sprint(i), `"8"`)), 78
		mustPrepare(t, p, joined)
		mustCommit(t, p, joined)
		if !strings.Contains(mode, "PIPES") && mode != "ANSI" && mode != "ORACLE" {
			want = 1 // a logical or
		}
		if n := b.number(t, "SELECT n FROM note WHERE id = ? AND text = ?", i, text); n != want {
			t.Errorf("%q: '7' || '8' is %d beside the text that was sent, want %d", mode, n, want)
		}
		mustRefuse(t, p, branchOf(raw("UPDATE note SET n = 1000")), "Out of range")
		mustRefuse(t, p, branchOf(raw("UPDATE note SET text = REPEAT('x', 50)")), "too long")
		mustAbort(t, p, branchOf(add("x")))
		if strings.Contains(mode, "ESCAPES") {
			mustRefuse(t, p, branchOf(raw(`UPDATE note SET text = 'it\'s'`)), "double the quote")
		}
		p.Close() // cannot fail
	}
}

// On MySQL 8.0.33, resetting a session and its role drops the privileges on the current database.
func TestReusedSessionKeepsItsDatabasePrivileges(t *testing.T) {
	t.Parallel()
	b := sharedDatabase(t)
	p := openAs(t, b.asNewUser(t, 0))
	for range 3 {
		branch := branchOf(add("x"))
		mustPrepare(t, p, branch)
		mustCommit(t, p, branch)
	}
}
