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
	"github.com/decree-tx/decree/fsm/async"
	"github.com/decree-tx/decree/participants"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// record writes a call that is about to be made into the history, if one is kept; the
// function takes what came of it.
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

// interference is what another client does about an order while the first one waits.
type interference uint8

const (
	repeat  interference = iota // submits the same: it joins or learns the answer, and runs nothing twice (rule R11)
	inquire                     // asks for an outcome that will stand, and so may end what is not known yet (rule R6)
	observe                     // reads the transaction
	interferences
)

// latestInterference bounds the moment at which it does: most orders are answered
// within that time, so that it comes before, between and after all that happens.
const latestInterference = 40 * time.Millisecond

// interference is that with the n-th transfer, by the seed.
func (r Traffic) interference(n int) (what interference, after time.Duration) {
	chance := rand.New(rand.NewPCG(^r.Seed, uint64(n)))
	return interference(chance.IntN(int(interferences))), time.Duration(chance.Int64N(int64(latestInterference)))
}

// interfere is the other client's call.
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
			err = nil // which promises nothing, and neither does Undecided here
		}
		ended(client.Result{Outcome: outcome(seen.GetState())}, err)
	}
}

// outcome is the decision that a state shows.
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

// noAnswer tells the error of a call whose time was over from a refusal.
func noAnswer(err error) bool {
	return slices.ContainsFunc([]error{
		client.ErrOutcomeUnknown, client.ErrUnavailable, client.ErrNotLeader, client.ErrBusy, client.ErrShuttingDown,
		client.ErrInternal, client.ErrCanceled, context.DeadlineExceeded,
	}, func(reason error) bool { return errors.Is(err, reason) })
}

// Resolve asks for the outcome of every order that got none in time, and writes it
// down: unknown is an outcome, but no lasting one (rule R5). An order that was
// refused, or has no outcome even now, keeps its error.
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

// AuditHistory adds what nodes and participants show in the end to a history, for the
// transactions that it tells of, and has it judged: whether all that was told and found of
// each can be true of one decision, made once (rule R1).
func (e Evidence) AuditHistory(h *linearizability.Recorder) (found Findings, violations []linearizability.Violation) {
	told, observer := map[string]bool{}, 0
	for _, op := range h.Ops() {
		told[op.TxID] = true
		observer = max(observer, op.Client)
	}
	for _, view := range e.Nodes {
		observer++
		for _, txid := range slices.Sorted(maps.Keys(view.Transactions)) {
			if told[txid] {
				h.Found(observer, txid, answer(outcome(view.Transactions[txid].GetState())), view.Node)
			}
		}
	}
	for _, c := range e.Contents {
		observer++
		for branch, status := range c.Branches {
			if told[branch.TxID] {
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
