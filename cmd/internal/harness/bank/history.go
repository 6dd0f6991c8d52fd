package bank

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator/linearizability"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/participants"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// record adds the start of a call to the history, if there is one. The returned function records
// the result.
func (b *Bank) record(number int, kind linearizability.Kind, txid string) (ended func(client.Result, error)) {
	if b.History == nil {
		return func(client.Result, error) {}
	}
	end := b.History.Begin(number, kind, txid)
	return func(r client.Result, err error) {
		if err != nil {
			end(linearizability.Unknown, "", err.Error())
			return
		}
		end(answer(r.Outcome), "", r.Reason.Detail)
	}
}

func answer(o client.Outcome) linearizability.Answer {
	switch o {
	case client.Committed:
		return linearizability.Committed
	case client.Aborted:
		return linearizability.Aborted
	default:
		return linearizability.Undecided
	}
}

// interference is a call that a second client makes for an order while the first client waits.
type interference uint8

const (
	repeat  interference = iota // resubmits the order, which must not run twice (R11)
	inquire                     // asks for a final outcome, which may abort a txid that is not known yet (R6)
	observe                     // reads the transaction
	interferences
)

// latestInterference bounds the delay before an interfering call. Most orders finish within this
// time, so the calls land before, during and after every step.
const latestInterference = 40 * time.Millisecond

// interference derives the interfering call for the n-th transfer from the seed.
func (r Traffic) interference(n int) (what interference, after time.Duration) {
	chance := rand.New(rand.NewPCG(^r.Seed, uint64(n)))
	return interference(chance.IntN(int(interferences))), time.Duration(chance.Int64N(int64(latestInterference)))
}

// interfere makes the second client's call.
func (b *Bank) interfere(ctx context.Context, number int, what interference, after time.Duration, o Order) {
	if !async.Sleep(ctx, after) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, b.Timeout)
	defer cancel()
	switch what {
	case repeat:
		ended := b.record(number, linearizability.Run, o.TxID)
		r, err := b.Cluster.Client.Submit(ctx, b.Transaction(o))
		ended(r, err)
		b.Ledger.noteRefusal("submitted again", o.TxID, err)
	case inquire:
		ended := b.record(number, linearizability.Inquire, o.TxID)
		r, err := b.Cluster.Client.Inquire(ctx, o.TxID)
		ended(r, err)
		b.Ledger.noteRefusal("inquired about", o.TxID, err)
	default:
		ended := b.record(number, linearizability.Observe, o.TxID)
		seen, err := b.Cluster.Client.Get(ctx, o.TxID)
		if errors.Is(err, client.ErrNotFound) {
			err = nil // Like Undecided, this result guarantees nothing.
		}
		ended(client.Result{Outcome: outcome(seen.GetState())}, err)
	}
}

// outcome returns the decision that a state implies.
func outcome(s decreev1.State) client.Outcome {
	switch s {
	case decreev1.State_STATE_COMMITTING, decreev1.State_STATE_COMMITTED:
		return client.Committed
	case decreev1.State_STATE_ABORTING, decreev1.State_STATE_ABORTED:
		return client.Aborted
	default:
		return client.Undecided
	}
}

// noAnswer reports whether a call ended without a result, as opposed to being rejected.
func noAnswer(err error) bool {
	return slices.ContainsFunc([]error{
		client.ErrOutcomeUnknown, client.ErrUnavailable, client.ErrNotLeader, client.ErrBusy, client.ErrShuttingDown,
		client.ErrInternal, client.ErrCanceled, context.DeadlineExceeded,
	}, func(reason error) bool { return errors.Is(err, reason) })
}

// Resolve inquires about every order that timed out and records its outcome, because an unknown
// outcome must be only temporary (R5). An order that was rejected, or still has no outcome, keeps
// its error.
func (b *Bank) Resolve(ctx context.Context) {
	for n, e := range b.Ledger.Entries() {
		if e.Err == nil || !noAnswer(e.Err) {
			continue
		}
		bounded, cancel := context.WithTimeout(ctx, b.Timeout)
		ended := b.record(0, linearizability.Inquire, e.TxID)
		r, err := b.Cluster.Client.Inquire(bounded, e.TxID)
		cancel()
		ended(r, err)
		if err == nil && r.Outcome != client.Undecided {
			b.Ledger.resolve(n, r)
		}
	}
}

// AuditHistory adds the final state of the nodes and participants to a history, for the
// transactions in it. It then checks that all observations of each transaction are consistent with
// a single decision (R1).
func (e Evidence) AuditHistory(h *linearizability.Recorder) (found Findings, violations []linearizability.Violation) {
	reported, observer := map[string]bool{}, 0
	for _, op := range h.Ops() {
		reported[op.TxID] = true
		observer = max(observer, op.Client)
	}
	for _, view := range e.Nodes {
		observer++
		for _, txid := range slices.Sorted(maps.Keys(view.Transactions)) {
			if reported[txid] {
				h.Found(observer, txid, answer(outcome(view.Transactions[txid].GetState())), view.Node)
			}
		}
	}
	for _, c := range e.Contents {
		observer++
		for branch, status := range c.Branches {
			if reported[branch.TxID] {
				h.Found(observer, branch.TxID, statusAnswer(status), fmt.Sprintf("%s, branch %d", c.Participant, branch.Number))
			}
		}
	}
	violations = linearizability.Check(h.Ops())
	for _, v := range violations {
		found.Note("%v", v)
	}
	return found, violations
}

func statusAnswer(s participants.Status) linearizability.Answer {
	switch s {
	case participants.StatusCommitted:
		return linearizability.Committed
	case participants.StatusAborted:
		return linearizability.Aborted
	default:
		return linearizability.Undecided
	}
}
