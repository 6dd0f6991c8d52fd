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
		case left.undecided == 0 && left.reached == 0 && left.err() != nil:
			return left.err()
		}
		if !async.Sleep(ctx, leader.PollInterval) {
			return context.Cause(ctx)
		}
	}
}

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
	prepared       []string // participants that prepare their branches, and whose deliveries fail
	undelivered    []string // participants with deferred branches, whose deliveries fail
	held           []string // participants with a deferred branch that waits for a failing or damaged database
}

// err says what cannot be delivered. It returns nil if every delivery may still succeed.
func (left remaining) err() error {
	var facts []string
	add := func(format string, names []string) {
		if len(names) > 0 {
			facts = append(facts, fmt.Sprintf(format, strings.Join(slices.Sorted(slices.Values(names)), ", ")))
		}
	}
	add("branches may remain prepared at %s", left.prepared)
	add("messages may not have reached %s", left.undelivered)
	add("messages to %s are held back until a database confirms their commit", left.held)
	if len(facts) == 0 {
		return nil
	}
	return errors.New(strings.Join(facts, "; "))
}

func (t *term) unfinished() remaining {
	t.mu.Lock()
	defer t.mu.Unlock()
	left := remaining{all: len(t.live)}
	for _, d := range t.live {
		if !d.Decided() {
			left.undecided++
		}
		for i, b := range d.Branches() {
			if d.databasesOf(i+1) == delivery.Stalled && !slices.Contains(left.held, b.Participant) {
				left.held = append(left.held, b.Participant)
			}
		}
	}
	for name, q := range t.queues {
		r, _ := t.View.Participant(name)
		switch s := q.deliveries.Stats(); {
		case q.xa && s.Waiting > 0:
			left.prepared = append(left.prepared, name)
		case s.Queued+s.SetAside+s.Calls == 0:
		case s.Calls > 0 || s.Queued > 0 && s.Failures < finishMaxFailures && !time.Now().Before(s.ThrottledUntil):
			left.reached++
		case r.Mode == txn.Deferred:
			left.undelivered = append(left.undelivered, name)
		default:
			left.prepared = append(left.prepared, name)
		}
	}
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
