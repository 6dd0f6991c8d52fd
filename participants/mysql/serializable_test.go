package mysql

import (
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// A transaction could overwrite what a prepared branch has read, and the branch's transaction could then
// conflict with it in another database. If this test fails, the server may be able to support the setting.
func TestSerializableIsRejectedBecauseARestartDropsReadLocks(t *testing.T) {
	t.Parallel()
	err := Driver{}.Check([]byte(`{"dsn": "env:A", "raw_sql": true, "serializable": true}`))
	if err == nil || !strings.Contains(err.Error(), "only PostgreSQL") {
		t.Errorf("the setting: %v, want it to be rejected", err)
	}
	tier.From(t, tier.CI)
	server := databases.ForTest(t, databases.MySQLOrMariaDB(), databases.Options{})
	db := newTestDatabase(t, server)
	run := func(sql string) error { return server.Exec(t.Context(), db.database, sql) }
	if err := run(`SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE; XA START 'reader'; SELECT * FROM taken;` +
		` INSERT INTO counter VALUES ('tea', 1); XA END 'reader'; XA PREPARE 'reader'`); err != nil {
		t.Fatal(err)
	}
	const overwrite = `SET SESSION innodb_lock_wait_timeout = 1; DELETE FROM taken`
	if err := run(overwrite); err == nil || !strings.Contains(err.Error(), "Lock wait timeout") {
		t.Fatalf("a write before the restart: %v, want it to wait for the reader", err)
	}
	if err := server.Kill(); err != nil {
		t.Fatal(err)
	}
	if err := server.Restart(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := run(overwrite + `; XA COMMIT 'reader'`); err != nil {
		t.Errorf("a write after the restart, and then the reader's commit: %v, want both to succeed", err)
	}
}
