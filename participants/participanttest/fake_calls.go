package participanttest

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// result holds the return values of a call.
type result struct {
	vote participants.Vote
	list []participants.Branch
	err  error
}

// Prepare implements participants.Participant.
func (f *Fake) Prepare(ctx context.Context, b participants.Branch) (participants.Vote, error) {
	r := f.call(ctx, Prepare, b, func(ctx context.Context, a Answer) result {
		vote, err := f.prepare(ctx, b, a.Vote)
		return result{vote: vote, err: err}
	})
	return r.vote, r.err
}

// Commit implements participants.Participant.
func (f *Fake) Commit(ctx context.Context, b participants.Branch) error {
	return f.call(ctx, Commit, b, func(context.Context, Answer) result { return result{err: f.commit(b)} }).err
}

// Abort implements participants.Participant.
func (f *Fake) Abort(ctx context.Context, b participants.Branch) error {
	return f.call(ctx, Abort, b, func(context.Context, Answer) result { return result{err: f.abort(b)} }).err
}

// Recover implements [participants.Participant]. The branches are sorted by
// transaction ID.
func (f *Fake) Recover(ctx context.Context, cluster string) ([]participants.Branch, error) {
	r := f.call(ctx, Recover, participants.Branch{Cluster: cluster}, func(context.Context, Answer) result {
		return result{list: f.prepared(cluster)}
	})
	return r.list, r.err
}

// Recovers implements participants.Participant.
func (f *Fake) Recovers() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return !f.cannotList
}

// Status implements participants.StatusReporter. It is not recorded as a call.
func (f *Fake) Status(ctx context.Context, b participants.Branch) (participants.Status, error) {
	if err := ctx.Err(); err != nil {
		return participants.StatusUnknown, err
	}
	return f.State(b), nil
}

// Close stops any [Belated] calls in progress and waits for them to end.
func (f *Fake) Close() error {
	f.mu.Lock()
	if !f.closed {
		f.closed = true
		close(f.done)
	}
	f.mu.Unlock()
	f.belated.Wait()
	return nil
}

// record records a call, checks it against the contract, and returns its scripted answer.
func (f *Fake) record(op Op, b participants.Branch) (n int, a Answer) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.calls = append(f.calls, Call{Op: op, Branch: b})
	f.checkCaller(op, b)
	close(f.changed)
	f.changed = make(chan struct{})

	for _, k := range []scriptKey{{op, b.TxID}, {op, AnyTx}} {
		if left := f.scripts[k]; len(left) > 0 {
			if !left[0].Stay {
				f.scripts[k] = left[1:]
			}
			return len(f.calls) - 1, left[0]
		}
	}
	return len(f.calls) - 1, Answer{}
}

// checkCaller records a violation if the call breaks the contract. f.mu must be held.
func (f *Fake) checkCaller(op Op, b participants.Branch) {
	wrong := func(format string, args ...any) {
		f.violations = append(f.violations, fmt.Sprintf("call %d, %s of %s: ", len(f.calls), op, b.Name())+fmt.Sprintf(format, args...))
	}
	if f.closed {
		wrong("the participant is closed")
	}
	if op == Recover {
		return
	}
	if err := b.Validate(); err != nil {
		wrong("%v", err)
	}
	// A deposed leader's calls are not violations, because the fence rejects them.
	if _, err := f.fences[b.Cluster].Admit(b); err != nil {
		return
	}
	decision := f.decisions[idOf(b)]
	switch op {
	case Prepare:
		if decision == Commit {
			wrong("the branch was already asked to commit")
		}
		return
	case Commit:
		if !f.promised[idOf(b)] {
			wrong("the branch never voted yes")
		}
	}
	if decision != 0 && decision != op {
		wrong("the branch was already asked to %s", decision)
	}
	if decision == 0 {
		f.decisions[idOf(b)] = op
	}
}

// call records a call, plays its script around the work, and records its answer.
func (f *Fake) call(ctx context.Context, op Op, b participants.Branch, work func(context.Context, Answer) result) result {
	n, a := f.record(op, b)
	r := f.play(ctx, a, func(ctx context.Context) result { return work(ctx, a) })
	if r.err != nil {
		r = result{err: r.err}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	c := &f.calls[n]
	c.Ended, c.Vote, c.Err = true, r.vote, r.err
	if op == Prepare && r.vote.Kind == txn.VoteCommit {
		f.promised[idOf(b)] = true
	}
	return r
}

func (f *Fake) play(ctx context.Context, a Answer, work func(context.Context) result) result {
	if a.Fate == Belated {
		return f.playBelated(ctx, a, work)
	}
	if err := f.pause(ctx, a); err != nil {
		return result{err: err}
	}
	if a.Fate == Dropped {
		return result{err: cmp.Or(a.Err, ErrCut)}
	}
	r := work(ctx)
	r.err = cmp.Or(a.Err, r.err) // The call took effect, but the script may lose its response.
	return r
}

func (f *Fake) playBelated(ctx context.Context, a Answer, work func(context.Context) result) result {
	done := make(chan result, 1)
	f.belated.Go(func() {
		// The request is in flight, so only Close can stop it.
		if f.pause(context.Background(), a) == nil {
			done <- work(context.Background())
		}
	})
	if a.Err != nil {
		return result{err: a.Err}
	}
	select {
	case r := <-done:
		return r
	case <-ctx.Done():
		return result{err: ctx.Err()}
	case <-f.done:
		return result{err: ErrCut}
	}
}

// pause waits for an answer's Hold and Delay. It returns an error if ctx ends or the fake is closed
// first.
func (f *Fake) pause(ctx context.Context, a Answer) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if a.Hold != nil {
		select {
		case <-a.Hold:
		case <-ctx.Done():
			return ctx.Err()
		case <-f.done:
			return ErrCut
		}
	}
	if a.Delay <= 0 {
		return nil
	}
	timer := time.NewTimer(a.Delay)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-f.done:
		return ErrCut
	}
}

func (f *Fake) prepare(ctx context.Context, b participants.Branch, scripted participants.Vote) (participants.Vote, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if _, err := f.admit(b); err != nil {
		return participants.Vote{}, err
	}
	k := idOf(b)
	defer f.releaseRows(k)
	if err := f.lockRows(ctx, b); err != nil {
		return participants.Vote{}, err
	}
	fence, err := f.admit(b) // A newer leader may have called during a lock wait.
	if err != nil {
		return participants.Vote{}, err
	}
	if v, known := f.records[k].Prepare(fence, b); known {
		return v, nil
	}
	switch scripted.Kind {
	case txn.VoteNone, txn.VoteCommit:
		r := b.Prepared()
		r.Result = scripted.Result
		f.records[k], f.payloads[k] = r, bytes.Clone(b.Payload)
		return participants.Vote{Kind: txn.VoteCommit, Result: r.Result}, nil
	case txn.VoteAbort:
		f.records[k] = participants.Refused(scripted)
	}
	return scripted, nil
}

func (f *Fake) commit(b participants.Branch) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	fence, err := f.admit(b)
	if err != nil {
		return err
	}
	k := idOf(b)
	before := f.records[k]
	after, err := before.Commit(fence, b)
	f.remember(k, after)
	if before.Status == participants.StatusPrepared {
		f.effects[k]++
		b.Payload = f.payloads[k]
		if f.onCommit != nil {
			f.onCommit(b)
		}
	}
	return err
}

func (f *Fake) abort(b participants.Branch) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	fence, err := f.admit(b)
	if err != nil {
		return err
	}
	after, err := f.records[idOf(b)].Abort(fence, b)
	f.remember(idOf(b), after)
	return err
}

func (f *Fake) remember(k branchID, r participants.Record) {
	if r.Status != participants.StatusUnknown {
		f.records[k] = r
		f.releaseRows(k)
	}
}

// admit raises the fence and deletes finished branches that are older than the horizon.
func (f *Fake) admit(b participants.Branch) (participants.Fence, error) {
	before := f.fences[b.Cluster]
	fence, err := before.Admit(b)
	if err != nil {
		return fence, err
	}
	f.fences[b.Cluster] = fence
	if fence.Horizon > before.Horizon {
		for k, r := range f.records {
			if k.cluster == b.Cluster && fence.Expired(k.txid) && r.Status != participants.StatusPrepared {
				delete(f.records, k)
			}
		}
	}
	return fence, nil
}

func (f *Fake) prepared(cluster string) []participants.Branch {
	f.mu.Lock()
	defer f.mu.Unlock()
	var list []participants.Branch
	for k, r := range f.records {
		if !f.cannotList && k.cluster == cluster && r.Status == participants.StatusPrepared {
			list = append(list, participants.Branch{Cluster: cluster, TxID: k.txid, Number: k.number})
		}
	}
	slices.SortFunc(list, func(a, b participants.Branch) int {
		return cmp.Or(slices.Compare(a.TxID[:], b.TxID[:]), cmp.Compare(a.Number, b.Number))
	})
	return list
}
