package coordinator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

const (
	// finishVotes is how long Finish waits for transactions to be decided by their votes.
	// What takes longer is aborted: nobody who ends a cluster wants to wait for it.
	finishVoteTimeout = time.Second
	// finishTries is how many deliveries in a row must fail before a participant counts as
	// out of reach. One may only have met a connection that was lost.
	finishTries = 3
	// finishScan bounds the last orphan scan.
	finishScanTimeout = time.Second
	// finishPoll is how often Finish and Replace look at what is left.
	finishPoll = 5 * time.Millisecond
)

// Finish ends what this node drives, because nobody will drive it on: the cluster ends
// with this node. A prepared branch would keep its locks until the cluster is back, and
// for ever where it never is.
//
// It retires the coordinator, waits a second for undecided transactions and aborts the rest,
// delivers to every participant that can be reached, and ends the orphans there. It returns
// ErrNotLeader where the node does not lead, ctx's error where that ended first, and an error
// that names the participants that were out of reach.
func (c *Coordinator) Finish(ctx context.Context) error {
	c.Retire()
	t, ctx, done, err := c.joinTerm(ctx)
	if err != nil {
		return err
	}
	defer done()
	t.expediteAll()
	err = t.finish(ctx)
	scanCtx, cancel := context.WithTimeout(ctx, finishScanTimeout)
	defer cancel()
	t.orphans.scanNow(scanCtx)
	return err
}

func (t *term) finish(ctx context.Context) error {
	for began := time.Now(); ; {
		left := t.unfinished()
		switch {
		case left.all == 0:
			return nil
		case left.undecided > 0 && time.Since(began) >= finishVoteTimeout:
			t.abortUndecided(txn.Reason{Code: txn.ReasonClient, Detail: "the cluster is being shut down permanently"})
		case left.undecided == 0 && left.unreached != nil && left.reached == 0:
			return fmt.Errorf("%w: %s", errParticipantsUnreachable, strings.Join(left.unreached, ", "))
		}
		if !sleep(ctx, finishPoll) {
			return context.Cause(ctx)
		}
	}
}

// errOutOfReach is wrapped with the names of the participants.
var errParticipantsUnreachable = errors.New("branches may remain prepared at unreachable participants")

// expediteAll makes all deliveries due.
func (t *term) expediteAll() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, q := range t.queues {
		q.expedite()
	}
}

// remaining is what a term still drives.
type remaining struct {
	all, undecided int
	reached        int      // participants that are owed something and may answer
	unreached      []string // participants that are owed something and are out of reach
}

// unfinished counts what the term still drives.
func (t *term) unfinished() remaining {
	t.mu.Lock()
	defer t.mu.Unlock()
	left := remaining{all: len(t.live)}
	for _, d := range t.live {
		if !d.Decided() {
			left.undecided++
		}
	}
	for name, q := range t.queues {
		switch {
		case q.deliveries.Len()+q.aside.Len()+q.delivering == 0:
		case q.delivering > 0 || q.deliveries.Len() > 0 && q.failures < finishTries && !q.throttled():
			left.reached++
		default:
			left.unreached = append(left.unreached, name)
		}
	}
	slices.Sort(left.unreached)
	return left
}

// withdrawAll aborts what is undecided.
func (t *term) abortUndecided(why txn.Reason) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, d := range t.live {
		if !t.ended && !d.Decided() {
			d.carryOut(d.Withdraw(why), nil)
		}
	}
}
