package orm

import (
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// notes returns the notes of the committed rows with IDs from first to last.
func (d *database) notes(t testing.TB, first, last int64) map[int64]string {
	t.Helper()
	rows, err := d.admin.QueryContext(t.Context(), fmt.Sprintf("SELECT id, note FROM item WHERE id BETWEEN %d AND %d", first, last))
	check(t, err)
	notes := map[int64]string{}
	for rows.Next() {
		var id int64
		var note string
		check(t, rows.Scan(&id, &note))
		notes[id] = note
	}
	check(t, errors.Join(rows.Err(), rows.Close()))
	return notes
}

// note returns the note of a committed row, or "" if there is no such row.
func (d *database) note(t testing.TB, id int64) string {
	t.Helper()
	return d.notes(t, id, id)[id]
}

// prepared returns the names of the database's prepared branches.
func (d *database) prepared(t testing.TB) []string {
	t.Helper()
	query := "XA RECOVER"
	if d.isPostgres() {
		query = "SELECT 0, 0, 0, gid FROM pg_prepared_xacts WHERE database = current_database()"
	}
	rows, err := d.admin.QueryContext(t.Context(), query)
	check(t, err)
	var names []string
	for rows.Next() {
		var name string
		check(t, rows.Scan(new(int), new(int), new(int), &name))
		names = append(names, name)
	}
	check(t, errors.Join(rows.Err(), rows.Close()))
	return names
}

// hasPrepared reports whether the database has a prepared branch of the transaction.
func (d *database) hasPrepared(t testing.TB, txid string) bool {
	t.Helper()
	names := strings.ReplaceAll(strings.Join(d.prepared(t), " "), "-", "")
	return strings.Contains(names, strings.ReplaceAll(txid, "-", ""))
}

// wantRows checks that both databases have the row now, or that neither has it.
func (w *world) wantRows(t testing.TB, id int64, want bool) {
	t.Helper()
	for _, d := range []*database{w.orders, w.billing} {
		if got := d.note(t, id) != ""; got != want {
			t.Errorf("%s has row %d: %t, want %t", d.name, id, got, want)
		}
	}
}

// settle waits until decree has finished every transaction and nothing is left prepared.
func (w *world) settle(t testing.TB) {
	t.Helper()
	poll.NoError(t, "every transaction to finish", func() error {
		if problem := w.cluster.Unsettled(t.Context()); problem != "" {
			return errors.New(problem)
		}
		if names := append(w.orders.prepared(t), w.billing.prepared(t)...); len(names) > 0 {
			return fmt.Errorf("these branches are still prepared: %q", names)
		}
		if open := w.provider.inState("authorize"); len(open) > 0 {
			return fmt.Errorf("these payments are neither captured nor voided: %v", open)
		}
		return nil
	})
}

// audit settles the world and checks that both databases have the same rows.
func (w *world) audit(t testing.TB) {
	t.Helper()
	w.settle(t)
	last := w.lastID.Load()
	inOrders, inBilling := w.orders.notes(t, 0, last), w.billing.notes(t, 0, last)
	if maps.Equal(inOrders, inBilling) {
		return
	}
	for id := range last + 1 {
		if inOrders[id] != inBilling[id] {
			t.Errorf("row %d is %q in orders and %q in billing", id, inOrders[id], inBilling[id])
		}
	}
}
