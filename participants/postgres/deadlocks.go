package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
)

// Only the first member of a pass may wait for a lock (see [sqldriver.RunBatch]), but the server's shortest lock timeout
// is a millisecond. During that time, a later member can be part of a cycle. The server rolls back the session that
// finds a cycle, and each waiting session looks only once, when it has waited for deadlock_timeout.
//
// A pass therefore runs only in a quiet period, in which no other session will look. One reading of pg_locks shows how
// long that lasts: until the search of the session that has waited longest, and for deadlock_timeout at most, because
// any other wait has yet to begin. A pass that is still running near the end of the period is cancelled, and starts again.

const (
	// shortestLockTimeout is the least that the server accepts, because 0 means no limit.
	shortestLockTimeout = time.Millisecond
	// searchMargin is how long before and after a search no pass runs. It covers the time that a cancellation takes.
	searchMargin = 50 * time.Millisecond
	// minDeadlockTimeout is the shortest deadlock_timeout that leaves a pass enough time.
	minDeadlockTimeout = 2 * searchMargin

	// deadlockTimeoutSetting is the session's deadlock_timeout in nanoseconds.
	deadlockTimeoutSetting = `(extract(epoch FROM current_setting('deadlock_timeout')::interval) * 1e9)::bigint`

	// nextSearchQuery returns deadlock_timeout, and the time until the next search by a session that is waiting in this
	// database, or NULL. $1 is searchMargin, and all three are in nanoseconds. decree's own branches do not count, because
	// they are retried. Before version 14, pg_locks lacks waitstart, so any waiting session may be about to search.
	nextSearchQuery = `SELECT timeout, (SELECT min(remaining) FROM (` +
		`SELECT coalesce(timeout + extract(epoch FROM (to_jsonb(l) ->> 'waitstart')::timestamptz - clock_timestamp()) * 1e9, 0)::bigint AS remaining` +
		` FROM pg_catalog.pg_locks l, pg_stat_get_activity(l.pid) a WHERE NOT granted AND a.application_name <> current_setting('application_name')` +
		` AND a.datid = (SELECT oid FROM pg_catalog.pg_database WHERE datname = current_database())` +
		`) waits WHERE remaining > -$1::bigint) FROM (SELECT ` + deadlockTimeoutSetting + ` AS timeout) setting`
)

// errQuietPeriodOver cancels a pass. It starts again for as long as its caller lets it.
var errQuietPeriodOver = errors.New("another session is about to look for a deadlock")

// readQuietPeriod updates p.deadlockTimeout and p.quietUntil. The session must not be in a transaction.
func (p *participant) readQuietPeriod(ctx context.Context, s *session) error {
	asked := time.Now()
	a, err := s.query(ctx, nextSearchQuery, int64(searchMargin))
	if err != nil {
		return fmt.Errorf("list the lock waits: %w", err)
	}
	r := a.rows[0]
	timeout, _ := r.number(0) // Both columns are bigints.
	quiet := timeout
	if r[1] != nil {
		quiet, _ = r.number(1)
	}
	p.deadlockTimeout.Store(timeout)
	p.quietUntil.Store(new(asked.Add(time.Duration(min(quiet, timeout)) - searchMargin)))
	return nil
}

// awaitQuietPeriod returns the length of a quiet period that has begun. pg_locks is costly to read, so passes share a
// reading until a quarter of deadlock_timeout has passed.
func (r *pass) awaitQuietPeriod(ctx context.Context, cancelled func() error) (time.Duration, error) {
	timeout := time.Duration(r.p.deadlockTimeout.Load())
	if until := r.p.quietUntil.Load(); until != nil && time.Until(*until) > timeout*3/4-searchMargin {
		return time.Until(*until), nil
	}
	r.s.rollback(ctx)
	for {
		if err := cmp.Or(cancelled(), r.p.readQuietPeriod(ctx, r.s)); err != nil {
			return 0, err
		}
		if left := time.Until(*r.p.quietUntil.Load()); left > 0 {
			return left, nil
		}
		async.Sleep(ctx, searchMargin/2)
	}
}
