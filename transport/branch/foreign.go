package branch

import (
	"context"
	"sync"
)

// foreign is the engine for a Foreign service. It records an intent before it calls Prepare, and
// records the outcome after each method returns. A crash in between leaves the earlier record, so
// the next call for the branch runs the method again.
type foreign struct {
	*recordStore
	service Foreign
	locks   branchLocks
}

func (f *foreign) prepare(ctx context.Context, m message) (Vote, error) {
	unlock, err := f.locks.lock(ctx, m.branch.Name())
	if err != nil {
		return Vote{}, err
	}
	defer unlock()
	var vote Vote
	var known bool
	var failed error
	err = f.recordStore.change(ctx, m, func(e *entry) error {
		vote, known, failed = e.record.prepare(e.fence, m)
		if known || e.record.State == stateIntent {
			return nil
		}
		if failed = e.checkOpenLimit(); failed != nil {
			return nil
		}
		return e.put(Record{State: stateIntent, Digest: m.digest, Payload: m.branch.Payload})
	})
	switch {
	case err != nil:
		return Vote{}, err // The callback may still be running, so do not read what it sets.
	case known || failed != nil:
		return vote, failed
	}
	// A crash after this point leaves the intent. Recover then lists the branch, and a later
	// prepare or abort knows that Prepare may have run.
	vote, failed = f.service.Prepare(ctx, m.branch)
	next, err := vote.record("Prepare", m, failed)
	if err != nil {
		return Vote{}, err
	}
	if err := f.recordStore.writeOutcome(m, writing(next)); err != nil {
		return Vote{}, err
	}
	return vote, nil
}

func (f *foreign) commit(ctx context.Context, m message) error {
	return f.end(ctx, m, commitDecision(), f.service.Commit)
}

func (f *foreign) abort(ctx context.Context, m message) error {
	return f.end(ctx, m, abortDecision(), f.service.Abort)
}

func (f *foreign) end(ctx context.Context, m message, d decision, run func(context.Context, Branch) error) error {
	unlock, err := f.locks.lock(ctx, m.branch.Name())
	if err != nil {
		return err
	}
	defer unlock()
	var was Record
	var known bool
	var answer error
	err = f.recordStore.change(ctx, m, func(e *entry) (err error) {
		was = e.record
		answer, known, err = e.answer(d, m)
		return err
	})
	switch {
	case err != nil:
		return err // The callback may still be running, so do not read what it sets.
	case known:
		return answer
	}
	// A crash after this point leaves the branch open. decree then delivers the decision again, and
	// the method runs again.
	answer = run(ctx, m.storedBranch(was))
	next, err := d.record(was, answer)
	if err != nil {
		return err
	}
	if err := f.recordStore.writeOutcome(m, writing(next)); err != nil {
		return err
	}
	return answer
}

// branchLocks serializes the calls for each branch. It uses no memory for a branch that has no call
// in progress.
type branchLocks struct {
	mu     sync.Mutex
	locked map[string]chan struct{} // closed when the branch is unlocked
}

// lock blocks until it has locked the branch or ctx is done.
func (l *branchLocks) lock(ctx context.Context, name string) (unlock func(), err error) {
	for {
		l.mu.Lock()
		unlocked, busy := l.locked[name]
		if !busy {
			unlocked = make(chan struct{})
			l.locked[name] = unlocked
		}
		l.mu.Unlock()
		if !busy {
			return func() { l.unlock(name, unlocked) }, nil
		}
		select {
		case <-unlocked:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

func (l *branchLocks) unlock(name string, unlocked chan struct{}) {
	l.mu.Lock()
	delete(l.locked, name)
	l.mu.Unlock()
	close(unlocked)
}
