package branch

import (
	"context"
	"errors"
	"fmt"

	"go.etcd.io/bbolt"
)

const (
	maxHolds    = 1024 // per branch, because all are released in one transaction
	maxHoldName = 1024 // in bytes, which is ample for an identifier
)

// ErrHeld is wrapped in the error that [Tx.Hold] returns if another branch holds the name.
// Vote [Conflict] in that case, because waiting could deadlock across services.
var ErrHeld = errors.New("held by another transaction")

// A Tx is the bbolt transaction in which a [Local] service does its work. Use its buckets
// as you would inside db.Update. Do not call Commit or Rollback, retain any of its data
// after the method returns, or touch the bucket "decree".
type Tx struct {
	*bbolt.Tx
	preparing bool
	holder    string   // the branch's name
	holds     []string // the names that Hold has reserved
}

// Hold reserves a name, such as an account, a seat or a row, until the branch commits or
// aborts. If another branch holds the name, Hold returns an error that wraps [ErrHeld] and
// identifies the holder. Holding the same name twice has no further effect. Only Prepare
// may call Hold.
func (tx *Tx) Hold(name string) error {
	switch {
	case !tx.preparing:
		return errors.New("hold: only allowed in Prepare")
	case name == "" || len(name) > maxHoldName:
		return fmt.Errorf("hold: the name has %d bytes, expected 1 to %d", len(name), maxHoldName)
	}
	holds := tx.Bucket(rootName).Bucket(holdsName)
	switch holder := string(holds.Get([]byte(name))); {
	case holder == tx.holder:
		return nil
	case holder != "":
		return fmt.Errorf("%q is %w: %s", name, ErrHeld, holder)
	case len(tx.holds) >= maxHolds:
		return fmt.Errorf("hold: more than %d names", maxHolds)
	}
	tx.holds = append(tx.holds, name)
	return holds.Put([]byte(name), []byte(tx.holder))
}

// local is the engine for a Local service. It runs the service's methods inside the record store's
// transactions, so a call's writes and its record survive a crash together or not at all.
type local struct {
	*recordStore
	service Local
}

func (l *local) prepare(ctx context.Context, m message) (Vote, error) {
	var vote Vote
	var failed error
	err := l.recordStore.change(ctx, m, func(e *entry) error {
		var known bool
		if vote, known, failed = e.record.prepare(e.fence, m); known {
			return nil
		}
		if failed = e.checkOpenLimit(); failed != nil {
			return nil
		}
		e.changed = true
		tx := &Tx{Tx: e.tx, holder: m.branch.Name(), preparing: true}
		vote, failed = l.service.Prepare(tx, m.branch)
		next, err := vote.record("Prepare", m, failed)
		if err != nil {
			failed = err
			return &replaceWith{nothing} // Discard the service's writes, but still raise the fence.
		}
		if next.State != statePrepared {
			return &replaceWith{writing(next)}
		}
		next.Holds = tx.holds
		return e.put(next)
	})
	if err != nil {
		return Vote{}, err // The callback may still be running, so do not read what it sets.
	}
	return vote, failed
}

func (l *local) commit(ctx context.Context, m message) error {
	return l.end(ctx, m, commitDecision(), l.service.Commit)
}

func (l *local) abort(ctx context.Context, m message) error {
	return l.end(ctx, m, abortDecision(), l.service.Abort)
}

func (l *local) end(ctx context.Context, m message, d decision, run func(*Tx, Branch) error) error {
	var answer error
	err := l.recordStore.change(ctx, m, func(e *entry) (err error) {
		var known bool
		if answer, known, err = e.answer(d, m); known || err != nil {
			return err
		}
		e.changed = true
		answer = run(&Tx{Tx: e.tx}, m.storedBranch(e.record))
		next, err := d.record(e.record, answer)
		switch {
		case err != nil:
			answer = err
			return &replaceWith{nothing}
		case answer != nil:
			return &replaceWith{writing(next)} // A heuristic outcome discards the method's writes.
		default:
			return e.put(next)
		}
	})
	if err != nil {
		return err // The callback may still be running, so do not read what it sets.
	}
	return answer
}

func nothing(*entry) error { return nil }

func writing(r Record) func(*entry) error {
	return func(e *entry) error { return e.put(r) }
}
