package postgres

import (
	"context"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/postgres/pgerr"
)

// forgetInterval is the time between storing a horizon and deleting the rows before it. A running prepare may
// have read the older fence and still be waiting to insert its marker row, so an existing row must stay until
// that insert has failed. The lock timeout limits that wait to one minute.
const forgetInterval = 2 * time.Minute

// housekeep periodically deletes marker rows that are older than the horizon and closes idle reader
// connections, until Close. Deleting is safe because the fence rejects any prepare that old (R11).
func (p *participant) housekeep() {
	var due map[string]txn.Time
	for async.Sleep(p.ctx, forgetInterval) && p.share.AwaitVisit(p.ctx) {
		p.readers.closeIdle()
		if err := p.withSession(p.ctx, func(s *session) error { return p.readSchema(p.ctx, s) }); err != nil {
			p.log.Debug("failed to read the system catalogs; will retry", "error", err)
		}
		due = p.fences.DeleteExpired(p.ctx, due, p.forget)
	}
}

// forget is a [sqldriver.DeleteBatch]. The row of a branch that is still prepared is invisible, so it stays.
func (p *participant) forget(ctx context.Context, cluster, from string, before txn.Time, limit int) (next string, err error) {
	err = p.withSession(ctx, func(s *session) error {
		// A promoted standby may not have this horizon yet, and a missing row would then
		// look like a lost commit.
		look, err := s.query(ctx, p.sql.Look, "", cluster)
		if err != nil {
			return err
		}
		if stored, err := parseFence(look.rows[0], 3); err != nil || stored.Horizon < before {
			return err
		}
		a, err := s.query(ctx, p.sql.Forget, from, marker.Horizon(cluster, before), limit)
		if err == nil && len(a.rows) > 0 {
			next = a.rows[0].text(0)
		}
		return err
	})
	return next, err
}

// admitDecision checks the epoch of a commit or an abort, and stores it if it is new. It avoids depending on a write to
// decree_fence, because a restore or a rebuild can make that impossible while it waits for the prepared branch's locks.
func (p *participant) admitDecision(ctx context.Context, b branch) error {
	if p.fences.HasSeenEpoch(b.Branch) {
		return nil
	}
	if _, err := p.fences.Admit(ctx, b.Branch); pgerr.Code(err) != noMatchingIndex {
		return err
	}
	// A restore has dropped the primary key, or has yet to add it.
	return p.withSession(ctx, func(s *session) error {
		seen, err := p.readState(ctx, s, b)
		if err == nil {
			_, err = seen.fence.Admit(b.Branch)
		}
		return err
	})
}

// raiseFence raises the cluster's stored fence to at least the received one, and returns the stored fence.
func (p *participant) raiseFence(ctx context.Context, cluster string, received participants.Fence) (stored participants.Fence, err error) {
	err = p.withSession(ctx, func(s *session) error {
		a, err := s.query(ctx, p.sql.RaiseFence, cluster, int64(received.Epoch), int64(received.Horizon))
		if err == nil {
			stored, err = parseFence(a.rows[0], 0)
			p.endEarlierPasses(ctx, s, cluster, received.Epoch)
		}
		return err
	})
	if err != nil && ctx.Err() != nil {
		p.suspectStandbys()
	}
	return stored, err
}

// parseFence reads the epoch and the horizon from two consecutive columns.
func parseFence(r row, column int) (participants.Fence, error) {
	epoch, err := r.number(column)
	if err != nil {
		return participants.Fence{}, err
	}
	horizon, err := r.number(column + 1)
	return participants.Fence{Epoch: uint64(epoch), Horizon: txn.Time(horizon)}, err
}
