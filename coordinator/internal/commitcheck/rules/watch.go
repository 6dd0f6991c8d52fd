package rules

import (
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// errorAfter is how long checks must fail before that is reported.
const errorAfter = 10 * time.Second

// Watch schedules the full checks of one participant during one term. The zero value is ready to use.
type Watch struct {
	// scoped is the revision whose marker table the lineage describes, primed the one whose newest commits
	// have been checked, and checked the one whose full check has finished.
	scoped, primed, checked uint64
	// requested counts the requests for a full check. result answers the first answered of them.
	requested, answered uint64
	result              Verification
	uncheckable         int // commits that are older than every row in the marker table of revision scoped
	earlier             txn.BranchID
	waiters             int
	confirming, full    failure
	// seen is txn.Tables.Seen after the last inspection. See SeenDue for the rest.
	seen           uint64
	latest, logged txn.BranchID
	loggedAt       time.Time

	// These are the arguments of the latest call of Next.
	cluster Cluster
	db      Database
	now     time.Time
	// resume takes the result of the last step, and returns the next one. It is nil between checks.
	resume func(Result) Step
}

// Next takes the result of the previous step and the present state, and returns the next step. The caller must
// read db before c, so that c.Index covers the entry that made a check due.
func (w *Watch) Next(now time.Time, c Cluster, db Database, last Result) Step {
	if w.db.Paused && !db.Paused { // Earlier failures say nothing about the database after its maintenance.
		w.full.err, w.confirming.err = nil, nil
	}
	w.now, w.cluster, w.db = now, c, db
	if resume := w.resume; resume != nil {
		w.resume = nil
		return resume(last)
	}
	return w.start()
}

// start returns the first step of whatever is needed now.
func (w *Watch) start() Step {
	wanted := w.checked != w.db.Revision || w.answered < w.requested
	if !w.suspended() && (w.db.due() || wanted && w.db.HasServer()) {
		return newFullCheck(w).begin()
	}
	return Idle{}
}

// suspended reports whether the database is paused and no operator waits for a check. A check would report the
// commits that a restore has yet to load.
func (w *Watch) suspended() bool { return w.db.Quiet() && w.waiters == 0 }

// write returns a step that changes something. If it fails, the watch starts again after a delay.
func (w *Watch) write(step Step, then func() Step) Step {
	w.resume = func(r Result) Step {
		if r.Err != nil {
			return Sleep{For: RetryDelay}
		}
		return then()
	}
	return step
}

// CanConfirm reports whether the recent commits belong to the present marker table.
func (w *Watch) CanConfirm(db Database) bool { return w.scoped == db.Revision }

// Confirmed records the result of a periodic confirmation.
func (w *Watch) Confirmed(now time.Time, err error) { w.confirming.note(now, err) }

// Err returns why the checks have been failing for some time, or nil.
func (w *Watch) Err(now time.Time) error {
	if w.db.Paused {
		return nil
	}
	for _, f := range []failure{w.full, w.confirming} {
		if f.err != nil && now.Sub(f.since) >= errorAfter {
			return f.err
		}
	}
	return nil
}

// Result returns what the last full check found, and how many commits are too old for the marker table.
func (w *Watch) Result() (found Verification, uncheckable int) { return w.result, w.uncheckable }

// Earlier returns the newest commit within the horizon that the last full check left out, because it was made with
// another marker table. It is zero if there is none.
func (w *Watch) Earlier() txn.BranchID { return w.earlier }

// Waiter is a caller that waits for a full check, which is urgent until the caller passes it to [Watch.Leave].
type Waiter struct {
	primed, request uint64
	failures        int // that the watch had seen when the wait began
}

// AwaitPrimed begins a wait until the confirmations cover the newest commits of earlier terms.
func (w *Watch) AwaitPrimed(db Database) Waiter {
	w.waiters++
	return Waiter{primed: db.Revision, failures: w.full.count}
}

// Request begins a wait for a new full check.
func (w *Watch) Request() Waiter {
	w.waiters++
	w.requested++
	return Waiter{request: w.requested, failures: w.full.count}
}

// Poll reports whether a wait is over. It ends with an error if a call to the database has failed since it began.
func (w *Watch) Poll(waiter Waiter) (over bool, err error) {
	if w.primed >= waiter.primed && w.answered >= waiter.request {
		return true, nil
	}
	if w.full.err != nil && w.full.count > waiter.failures {
		return true, w.full.err
	}
	return false, nil
}

// Leave ends a wait.
func (w *Watch) Leave(Waiter) { w.waiters-- }

// HorizonLags reports whether a later horizon is worth a log entry.
func (d Database) HorizonLags(horizon txn.Time) bool {
	return horizon.Sub(d.Lineage.Horizon) >= HorizonStep
}

// AdvanceHorizon returns the edit to log after a confirmation of the commits before horizon, or nil. watchOf
// returns a participant's watch, or nil if it has none.
func (d Database) AdvanceHorizon(horizon txn.Time, all []Database, watchOf func(name string) *Watch) Edit {
	for _, other := range all {
		if other.Lineage.Scope == d.Lineage.Scope && !watchOf(other.Name).UpToDate(other) {
			return nil
		}
	}
	return func(_ Cluster, l *txn.Lineage) {
		if l.Unchecked == 0 {
			l.Horizon = max(l.Horizon, horizon)
		}
	}
}

// UpToDate reports whether no commit is waiting to be checked.
func (w *Watch) UpToDate(db Database) bool {
	return w != nil && !db.due() && w.primed == db.Revision && w.confirming.err == nil && w.answered == w.requested
}

// failure is a series of failed attempts.
type failure struct {
	err   error
	since time.Time
	count int // of all series
}

func (f *failure) note(now time.Time, err error) {
	if err != nil {
		if f.count++; f.err == nil {
			f.since = now
		}
	}
	f.err = err
}
