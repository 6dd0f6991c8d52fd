package orm

import (
	"context"
	"database/sql"
	"fmt"
	"strings"
	"testing"
)

// These scenarios use "billing", which is on PostgreSQL in one test and on MySQL in the other.

func updateSQL(id int64) string { return fmt.Sprint("UPDATE item SET note = note WHERE id = ", id) }

func insertSQL(id int64) string { return fmt.Sprintf("INSERT INTO item VALUES (%d, '%s')", id, note) }

// newRow commits a row in both databases and returns its ID. The ID is negative because InnoDB can
// also lock the gap before a row that is the first on its page, which would block an order's insert.
func (w *world) newRow(t testing.TB) int64 {
	id := -w.newID()
	check(t, w.orders.begin(t, insertSQL(id)).Commit())
	check(t, w.billing.begin(t, insertSQL(id)).Commit())
	return id
}

// begin runs statements in a transaction of the test's own, which ends with the test at the latest.
func (d *database) begin(t testing.TB, statements ...string) *sql.Tx {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), *hangTimeout)
	t.Cleanup(cancel)
	tx, err := d.admin.BeginTx(ctx, nil)
	check(t, err)
	for _, statement := range statements {
		if _, err := tx.ExecContext(ctx, statement); err != nil {
			t.Fatalf("%s in %s: %v", statement, d.name, err)
		}
	}
	return tx
}

// awaitUnlocked waits until the transaction that inserted a row has been rolled back.
func (d *database) awaitUnlocked(t testing.TB, id int64) {
	t.Helper()
	if d.isPostgres() { // Only another insert waits for a row that is not committed.
		check(t, d.begin(t, insertSQL(id)).Rollback())
		return
	}
	// In InnoDB, an insert that waits for a row gets a gap lock when the row is rolled back. Two such
	// inserts with neighbouring IDs then deadlock, whereas a read that never waits cannot.
	eventually(t, "the row to be unlocked", func() error {
		_, err := d.admin.ExecContext(t.Context(), fmt.Sprintf("SELECT 1 FROM item WHERE id = %d FOR UPDATE NOWAIT", id))
		return err
	})
}

func lockTimeout(t *testing.T, w *world, p *program, id int64) {
	update := updateSQL(w.newRow(t))
	w.billing.begin(t, update)
	r := order(id, execute(billing, update))
	r.LockTimeoutMS = 500
	equal(t, "the runs by default", w.verify(t, p, r, "database_error").Runs, 1)
	r.Attempts = 2
	equal(t, "the runs when each one fails", w.verify(t, p, r, "database_error").Runs, 2)
	r.Attempts, r.Steps = 3, order(id, add(id, validCard), execute(billing, update).once()).Steps
	equal(t, "the runs when the first one fails", w.verify(t, p, withKey(id, r), "committed").Runs, 2)
}

func deadlock(t *testing.T, w *world, p *program, id int64) {
	first, second := updateSQL(w.newRow(t)), updateSQL(w.newRow(t))
	// The victim is the one that looks first on PostgreSQL, and the smaller one on MySQL.
	survive := []string{"SET LOCAL deadlock_timeout = '1h'"}
	if !w.billing.isPostgres() {
		survive = nil
		for range 30 {
			survive = append(survive, insertSQL(w.newID()))
		}
	}
	rival := w.billing.begin(t, append(survive, second)...)
	r := order(id, execute(billing, first).once(), pause().once(), execute(billing, second).once())
	r.Attempts, r.LockTimeoutMS = 3, 60_000
	p.runUntilPaused(t, r)
	updated := make(chan error, 1)
	go func() {
		_, err := rival.ExecContext(t.Context(), first)
		updated <- err
	}()
	if w.billing.isPostgres() { // It looks for a deadlock only once in each wait.
		eventually(t, "the rival to wait", func() error {
			return w.billing.admin.QueryRow("SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query = $1", first).Scan(new(int))
		})
	}
	p.resume()
	got := p.expect(t, "committed")
	check(t, <-updated)
	equal(t, "the runs", got.Runs, 2)
	w.wantBeliefTrue(t, p, r, got)
}

// serializationFailure uses "orders", because only PostgreSQL has this error.
func serializationFailure(t *testing.T, w *world, p *program, id int64) {
	row := w.newRow(t)
	r := order(id, read(orders, row), pause().once(), execute(orders, updateSQL(row)))
	r.Attempts, r.Isolation = 3, "repeatable read"
	p.runUntilPaused(t, r)
	check(t, w.orders.begin(t, updateSQL(row)).Commit())
	p.resume()
	got := p.expect(t, "committed")
	equal(t, "the runs", got.Runs, 2)
	w.wantBeliefTrue(t, p, r, got)
}

// testSerializable makes "orders" serializable while the programs have its templates, and leaves it so. The programs
// take turns, because PostgreSQL would also report conflicts between neighbouring rows.
func testSerializable(t *testing.T, w *world, programs []*program) {
	for _, p := range programs { // PgBouncer refuses logins for a while after the previous test's restart of a database.
		eventually(t, p.String()+" to commit again", func() error {
			p.tap.intercept(nil)
			p.send(order(w.newID()))
			if got, err := p.next(); got.Outcome != "committed" {
				return fmt.Errorf("it responded with %+v, %v", got, err)
			}
			return nil
		})
	}
	w.registerAs(t, orders, w.orders, map[string]any{"serializable": true, "accept": []any{"weak-isolation"}})
	for _, p := range programs {
		t.Run(p.String(), func(t *testing.T) {
			p.tap.intercept(nil)
			wantRejected := func(r request, outcomes ...string) {
				t.Helper()
				if got := p.run(t, r, outcomes...); !strings.Contains(got.Error, "set the isolation level") {
					t.Errorf("the error %q does not say what to do", got.Error)
				}
				w.wantRows(t, r.Steps[0].ID, false)
			}
			w.verify(t, p, order(w.newID()), "aborted", "database_error") // from the old template
			wantRejected(order(w.newID()), "database_error", "aborted")
			if p.language == "java" {
				local := order(w.newID())
				local.Plain = true // Each insert gets a JTA transaction of its own, which has another template.
				p.run(t, local, "aborted")
				wantRejected(local, "aborted")
			}

			r := order(w.newID())
			r.Attempts, r.Isolation = 2, "serializable"
			w.verify(t, p, r, "committed")
			row := w.newRow(t)
			r.Steps = order(w.newID(), read(orders, row), pause().once()).Steps
			p.runUntilPaused(t, r)
			check(t, w.orders.begin(t, "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE", updateSQL(row)).Commit())
			p.resume()
			got := p.expect(t, "committed")
			equal(t, "the runs after a conflict that only validation finds", got.Runs, 2)
			w.wantBeliefTrue(t, p, r, got)
		})
	}
}

func conflictAfterLastPrepare(t *testing.T, w *world, p *program, id int64) {
	row := w.newRow(t)
	r := order(id, read(orders, row), prepare(id, validCard).at(lastPayments), pause().once(), execute(orders, updateSQL(row)))
	r.Attempts, r.Isolation = 3, "repeatable read"
	p.runUntilPaused(t, r)
	check(t, w.orders.begin(t, updateSQL(row)).Commit())
	p.resume()
	got := p.expect(t, "aborted")
	if got.Runs != 1 || !strings.Contains(got.Error, "prepare_last") {
		t.Errorf("got %v, want one run and an error that says why there was no other", got)
	}
	equal(t, "the voided authorizations", len(w.provider.inState("void")[id]), 1)
	w.wantRows(t, id, false)
}

// showSettings returns steps that read the isolation level and the lock timeout of a transaction.
func (d *database) showSettings() []step {
	if d.isPostgres() {
		return []step{query(d.name, "SELECT current_setting('transaction_isolation')"), query(d.name, "SELECT current_setting('lock_timeout')")}
	}
	// The variable has only the session's level. Reading a table starts the transaction.
	return []step{
		query(d.name, "SELECT LOWER(isolation_level), (SELECT id FROM item WHERE id = 0) FROM performance_schema.events_transactions_current"+
			" WHERE thread_id = PS_CURRENT_THREAD_ID()"),
		query(d.name, "SELECT CONCAT(@@innodb_lock_wait_timeout, 's')"),
	}
}

func blockSettings(t *testing.T, w *world, p *program, _ int64) {
	r := inBoth(w.billing.showSettings()...)
	r.After = r.Steps
	usual := p.run(t, r, "committed").Reads
	if len(usual) != 4 {
		t.Fatalf("the program read %q, want two settings in the block and two after it", usual)
	}
	equal(t, "the default settings", usual[:2], []string{usual[2], "2s"})
	r.LockTimeoutMS = 7000
	for _, r.Isolation = range []string{"read committed", "repeatable read", "serializable"} {
		want := []string{r.Isolation, "7s", usual[2], usual[3]}
		equal(t, "the settings in and after the first block", p.run(t, r, "committed").Reads, want)
		equal(t, "the settings with a cached template", p.run(t, r, "committed").Reads, want)
		header, commit := w.host(t)
		joined := r
		joined.Join = header
		equal(t, "the settings of a joined block", p.run(t, joined, "joined").Reads, want)
		commit()
	}
}
