package postgres

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/postgres/pgerr"
	"github.com/decree-tx/decree/participants/sqldriver"
)

var _ participants.LockReporter = (*participant)(nil)

// These queries find the sessions in $1 that are waiting for a lock. pg_blocking_pids briefly stops the whole
// lock manager, so it is called only for the sessions in $2. briefLocks are released before the transaction
// ends, so a session that waits for one is merely slow.
const (
	selectWaits = `SELECT pid, CASE WHEN pid = ANY ($2::int[]) THEN array_to_string(pg_blocking_pids(pid), ' ') END`
	briefLocks  = `('extend', 'page', 'frozenid')`

	waitsByActivity = selectWaits + ` FROM pg_stat_get_activity(NULL)` +
		` WHERE pid = ANY ($1::int[]) AND wait_event_type = 'Lock' AND wait_event NOT IN ` + briefLocks
	// A session that has changed its role may not see the activity of its own login. Everybody may
	// read pg_locks, but that costs the server more.
	waitsByLocks = selectWaits + ` FROM pg_locks WHERE pid = ANY ($1::int[]) AND NOT granted AND locktype NOT IN ` + briefLocks
)

// LockWaits implements participants.LockReporter.
func (p *participant) LockWaits(ctx context.Context) ([]participants.LockWait, error) {
	snapshot := p.prepares.Snapshot()
	var waits response
	if len(snapshot.Sessions) > 0 {
		err := p.withSession(ctx, func(s *session) (err error) {
			query := waitsByActivity
			if s.role != "none" {
				query = waitsByLocks
			}
			waits, err = s.query(ctx, query, intArray(snapshot.Sessions), intArray(snapshot.Waited))
			return err
		})
		if err != nil {
			return nil, fmt.Errorf("list lock waits: %w", err)
		}
	}
	waiting := map[uint64][]uint64{}
	for _, r := range waits.rows {
		var pids []uint64
		for field := range strings.FieldsSeq(r.text(0) + " " + r.text(1)) {
			pid, err := strconv.ParseUint(field, 10, 32)
			if err != nil {
				return nil, fmt.Errorf("list lock waits: %w", err)
			}
			pids = append(pids, pid)
		}
		waiting[pids[0]] = pids[1:]
	}
	return snapshot.LockWaits(waiting, p.prepareGate, 0), nil
}

func intArray(numbers []uint64) string {
	texts := make([]string, len(numbers))
	for i, n := range numbers {
		texts[i] = strconv.FormatUint(n, 10)
	}
	return "{" + strings.Join(texts, ",") + "}"
}

// runBranch runs a branch's statements on its session, where LockWaits can find them, and reports
// whether ctx ended meanwhile. The statement is then cancelled from another session, because a
// cancel request and a new connection would each cost the server a process.
func (p *participant) runBranch(ctx context.Context, s *session, w work, run func(context.Context)) (interrupted bool) {
	// After a failover, the process id may belong to another client.
	const cancelBackend = `SELECT pg_cancel_backend(pid) FROM pg_stat_get_activity($1)` +
		` WHERE application_name = current_setting('application_name')`
	pid := int64(s.conn.PID())
	w.tracked.Running(uint64(pid))
	defer w.tracked.Working()
	interrupted, err := sqldriver.Interruptible(ctx, func(ctx context.Context) error {
		return p.withSession(ctx, func(other *session) error {
			_, err := other.query(ctx, cancelBackend, pid)
			return err
		})
	}, run)
	if err != nil {
		s.conn.Close(ctx)
	}
	return interrupted
}

// errNoSlot means that the server rolled a branch back because max_prepared_transactions is reached.
var errNoSlot = errors.New("max_prepared_transactions limit reached")

// slotPause is how long a branch waits before it tries again for a prepared-transaction slot that
// another participant or client may have freed. The end of one of this participant's own branches
// wakes it sooner.
const slotPause = 50 * time.Millisecond

// awaitSlot waits until a prepared-transaction slot may be free.
func (p *participant) awaitSlot(ctx context.Context, w work) error {
	w.tracked.Blocked()
	defer w.tracked.Working()
	select {
	case <-p.slotFreed:
	case <-time.After(slotPause):
	case <-ctx.Done():
		return fmt.Errorf("%w: %w", errNoSlot, context.Cause(ctx))
	}
	return nil
}

// refuseWithoutSlot returns errNoSlot if a branch that found no prepared-transaction slot should wait for one,
// and otherwise its vote.
//
// All databases of a server share the slots. If every slot belongs to a transaction that is waiting here for
// another one, they are deadlocked and one of them must abort.
func (p *participant) refuseWithoutSlot(ctx context.Context, s *session, w work) (participants.Vote, error) {
	const advice = "raise max_prepared_transactions in postgresql.conf and restart the server"
	if timeout := time.Duration(p.cfg.LockTimeout); !w.slotWaitStart.IsZero() && time.Since(w.slotWaitStart) >= timeout {
		return participants.Conflict("prepare: no prepared-transaction slot became free within the lock_timeout of %s (SQLSTATE %s): %s",
			timeout, pgerr.OutOfMemory, advice), nil
	}
	a, err := s.query(ctx, `SELECT gid FROM pg_prepared_xacts`)
	if err != nil {
		return participants.Vote{}, err
	}
	stalled, holdsOne := p.prepares.Stalled(), false
	for _, r := range a.rows {
		holder, ok := marker.ParseGID(r.text(0))
		if !ok || holder.TxID != w.TxID && !stalled[holder.TxID] {
			return participants.Vote{}, errNoSlot
		}
		holdsOne = holdsOne || holder.TxID == w.TxID
	}
	if !holdsOne {
		return participants.Vote{}, errNoSlot
	}
	return participants.Conflict("%severy prepared-transaction slot of the server belongs to a transaction that needs another one: %s",
		txn.DeadlockDetail, advice), nil
}
