package sim

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/decree-tx/decree/participants"
)

// This file lets the leader list the databases' marker rows, and checks that they cause no false alarm (R19).

// markerPage returns the rows that a query selects. As in SQL, a full page has a cursor even if it is the last.
func markerPage(rows map[marker]participants.Status, fence participants.Fence, q participants.MarkerQuery) participants.MarkerPage {
	key := func(m marker) string { return fmt.Sprint(m.txid, "_", m.number) }
	page := participants.MarkerPage{Retained: fence.Horizon, Epoch: fence.Epoch}
	for m, status := range rows {
		inRange := m.txid.Time() >= q.From && m.txid.Time() <= q.Until && (q.Cursor == "" || key(m) < q.Cursor)
		if inRange && !fence.Expired(m.txid) && (q.Aborts || status == participants.StatusCommitted) {
			page.Rows = append(page.Rows, participants.Marker{TxID: m.txid, Number: m.number, Status: status})
		}
	}
	slices.SortFunc(page.Rows, func(a, b participants.Marker) int {
		return cmp.Or(bytes.Compare(b.TxID[:], a.TxID[:]), b.Number-a.Number)
	})
	if len(page.Rows) >= q.Limit {
		last := page.Rows[q.Limit-1]
		page.Rows, page.Next = page.Rows[:q.Limit], key(marker{last.TxID, last.Number})
	}
	return page
}

// Markers implements participants.MarkerReader. A scan gets short pages, so that it has to merge several.
func (c ledgerConnection) Markers(ctx context.Context, q participants.MarkerQuery) (page participants.MarkerPage, err error) {
	err = c.query(ctx, func() error {
		if q.Aborts {
			q.Limit = min(q.Limit, 1+c.w.bank.rng.IntN(60))
		}
		if page = markerPage(c.markers, c.fence, q); q.Aborts {
			c.finishStalledCommits() // This is the worst moment, because the scan has just missed their rows.
		}
		return nil
	})
	return page, c.noteCheck(err)
}

// noteCheck records a failed query, which also fails the prepare that had to compare the ledger with the log first.
func (c ledgerConnection) noteCheck(err error) error {
	if epoch := c.to.process.node.Machine.Cluster().Epoch; err != nil {
		c.w.mu.Lock()
		defer c.w.mu.Unlock()
		c.failedChecks[epoch] = true
	}
	return err
}

// RaiseFence implements participants.MarkerReader.
func (c ledgerConnection) RaiseFence(ctx context.Context, b participants.Branch) error {
	return c.transact(ctx, b, func(*session) error { return nil })
}

// databaseDriver is the driver of the fakes that have marker rows.
type databaseDriver struct{ *process }

// Traits implements participants.TraitsDriver.
func (databaseDriver) Traits() participants.Traits { return participants.Traits{Markers: true} }

// Markers implements participants.MarkerReader. A fake takes no part in a disaster, so it lists only its commits.
func (c databaseConnection) Markers(_ context.Context, q participants.MarkerQuery) (participants.MarkerPage, error) {
	if err := c.reachable(); err != nil {
		return participants.MarkerPage{}, err
	}
	w, rows := c.process.world, map[marker]participants.Status{}
	w.mu.Lock()
	defer w.mu.Unlock()
	for e := range w.effects {
		if _, lost := c.db.missing[e.txid]; e.participant == c.name && !lost {
			rows[marker{e.txid, e.number}] = participants.StatusCommitted
		}
	}
	page := markerPage(rows, participants.Fence{}, q)
	w.CheckedRows += len(page.Rows)
	return page, nil
}

// RaiseFence implements participants.MarkerReader.
func (c databaseConnection) RaiseFence(context.Context, participants.Branch) error {
	return c.reachable()
}

// checkNoAlarm ends the world if a node has a halt or a finding although no disk was rolled back, or a pause that no
// operator has asked for.
func (w *World) checkNoAlarm(proc *process) {
	if w.stuck {
		return
	}
	m := proc.node.Machine
	if found := m.Recovery().Findings; (len(found) > 0 || m.Cluster().Halted) && !w.rolledBack.Load() && !w.abandoned.Load() {
		w.violation("%s has raised a false alarm (halted: %t): %+v", proc.member.id, m.Cluster().Halted, found)
		w.stuck = true
	}
	for _, p := range m.Participants() {
		if p.IsPaused() && !w.everPaused[p.Name] {
			w.violation("%s has paused %s without an operator", proc.member.id, p.Name)
			w.stuck = true
		}
	}
}
