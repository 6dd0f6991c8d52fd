package postgres

import (
	"context"
	"time"

	"github.com/decree-tx/decree/fsm/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
)

// forgetInterval is between two rounds of forgetting. A prepare that is under way may
// have read the fence before the last round, and still wait for its row: it must find
// it, or have failed. The lock timeout bounds that wait, and is a minute at most.
const forgetInterval = 2 * time.Minute

// housekeep forgets what lies before the horizon (rule R11) and closes the idle connections of
// consistent reads, until Close.
func (p *participant) housekeep() {
	var due map[string]txn.Time
	for async.Sleep(p.ctx, forgetInterval) {
		p.readers.closeIdle()
		due = p.fences.Forget(p.ctx, due, p.forget)
	}
}

// forget deletes some rows of a cluster's branches before the horizon. It sees only
// those of branches that have ended.
func (p *participant) forget(ctx context.Context, cluster string, before txn.Time, limit int) (deleted int, err error) {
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
		a, err := s.query(ctx, p.sql.Forget, marker.GIDPrefix(cluster), marker.Horizon(cluster, before), limit)
		deleted = int(a.tag.RowsAffected())
		return err
	})
	return deleted, err
}

// raiseFence stores what was heard of a cluster, and returns what is stored then.
func (p *participant) raiseFence(ctx context.Context, cluster string, received participants.Fence) (stored participants.Fence, err error) {
	err = p.withSession(ctx, func(s *session) error {
		a, err := s.query(ctx, p.sql.RaiseFence, cluster, int64(received.Epoch), int64(received.Horizon)) //nolint:gosec // a Raft term
		if err == nil {
			stored, err = parseFence(a.rows[0], 0)
		}
		return err
	})
	if err != nil && ctx.Err() != nil {
		p.suspectStandbys()
	}
	return stored, err
}

// parseFence reads epoch and horizon in two columns of a row.
func parseFence(r row, column int) (participants.Fence, error) {
	epoch, err := r.number(column)
	if err != nil {
		return participants.Fence{}, err
	}
	horizon, err := r.number(column + 1)
	return participants.Fence{Epoch: uint64(epoch), Horizon: txn.Time(horizon)}, err //nolint:gosec // as it was stored
}
