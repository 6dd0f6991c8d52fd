package coordinator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/delivery"
	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
)

const (
	// finishVoteTimeout is how long Finish waits for votes. It aborts the transactions that take longer, so
	// that a shutdown is quick.
	finishVoteTimeout = time.Second
	// finishMaxFailures is how many deliveries in a row must fail before a participant counts as unreachable. A
	// single failure may only be a stale connection.
	finishMaxFailures = 3
	// finishScanTimeout limits the last orphan scan.
	finishScanTimeout = time.Second
)

// Finish completes this node's transactions before the whole cluster shuts down. No leader will follow, so a
// prepared branch would keep its locks until the cluster restarts, if it ever does.
//
// It retires the coordinator, waits a second for undecided transactions and aborts the rest. Then it delivers
// the decisions to every reachable participant and ends the orphans there. It returns ErrNotLeader on a
// follower, ctx's error if ctx ends first, or an error that says what could not be delivered.
func (c *Coordinator) Finish(ctx context.Context) error {
	return c.finishWith(ctx, txn.Reason{Code: txn.ReasonClient, Detail: "the cluster is being shut down permanently"})
}

// FinishForRestart is like Finish, but its aborts count as timeouts, so their keys can run again after a restart.
func (c *Coordinator) FinishForRestart(ctx context.Context) error {
	return c.finishWith(ctx, txn.Reason{Code: txn.ReasonTimeout, Detail: "the cluster stopped before every vote had arrived"})
}

func (c *Coordinator) finishWith(ctx context.Context, why txn.Reason) error {
	c.Retire()
	t, ctx, done, err := leader.Enter(ctx, c.current())
	if err != nil {
		return err
	}
	defer done()
	t.expediteAll()
	err = t.finish(ctx, why)
	scanCtx, cancel := context.WithTimeout(ctx, finishScanTimeout)
	defer cancel()
	t.reconcile.ScanNow(scanCtx)
	return err
}

func (t *term) finish(ctx context.Context, why txn.Reason) error {
	for began := time.Now(); ; {
		left := t.unfinished()
		switch {
		case left.all == 0:
			return nil
		case left.undecided > 0 && time.Since(began) >= finishVoteTimeout:
			t.abortUndecided(why)
		case left.undecided == 0 && left.unreached != nil && left.reached == 0:
			return fmt.Errorf("%w: %s", errParticipantsUnreachable, strings.Join(left.unreached, ", "))
		case left.undecided == 0 && left.messagesHeld && left.reached == 0:
			return errMessagesHeld
		}
		if !async.Sleep(ctx, leader.PollInterval) {
			return context.Cause(ctx)
		}
	}
}

// errParticipantsUnreachable is wrapped with the names of the participants.
var errParticipantsUnreachable = errors.New("branches may remain prepared at unreachable participants")

var errMessagesHeld = errors.New("messages were not sent, because a database may have lost their transaction's commit")

// expediteAll makes all deliveries due.
func (t *term) expediteAll() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, q := range t.queues {
		q.retryAll()
	}
}

// remaining summarizes a term's unfinished work.
type remaining struct {
	all, undecided int
	reached        int      // participants with pending deliveries that may still succeed
	unreached      []string // unreachable participants with pending deliveries
	messagesHeld   bool     // a deferred branch waits for a database that is failing or damaged
}

func (t *term) unfinished() remaining {
	t.mu.Lock()
	defer t.mu.Unlock()
	left := remaining{all: len(t.live)}
	for _, d := range t.live {
		if !d.Decided() {
			left.undecided++
		}
		for i := range d.Branches() {
			left.messagesHeld = left.messagesHeld || d.databasesOf(i+1) == delivery.Stalled
		}
	}
	for name, q := range t.queues {
		switch s := q.deliveries.Stats(); {
		case q.xa && s.Waiting > 0:
			left.unreached = append(left.unreached, name)
		case s.Queued+s.SetAside+s.Calls == 0:
		case s.Calls > 0 || s.Queued > 0 && s.Failures < finishMaxFailures && !time.Now().Before(s.ThrottledUntil):
			left.reached++
		default:
			left.unreached = append(left.unreached, name)
		}
	}
	slices.Sort(left.unreached)
	return left
}

func (t *term) abortUndecided(why txn.Reason) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, d := range t.live {
		if !t.ended && !d.Decided() {
			d.abort(why)
		}
	}
}
