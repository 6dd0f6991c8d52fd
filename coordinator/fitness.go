package coordinator

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/drivers"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/participants"
)

// This file repeats each driver's fitness check, and keeps new work away from a resource that could lose it. Decisions
// are still delivered there, because a prepared branch is no safer than a committed one.

const (
	// fitnessInterval is the usual time between two checks, and so how long a dangerous setting can go unnoticed.
	fitnessInterval = 2 * time.Second
	// A slow check is followed by a pause of fitnessPauseFactor times its duration, up to maxFitnessInterval.
	fitnessPauseFactor = 10
	maxFitnessInterval = 10 * time.Second
	// fitnessPoll is how often the leader looks for checks that are due.
	fitnessPoll = time.Second
)

// Finding is a finding of a participant's driver.
type Finding struct {
	participants.Finding
	Accepted bool // by the participant's registration
}

// Stops reports whether the finding keeps new transactions away from its participant.
func (f Finding) Stops() bool { return !f.Accepted && !f.Latent }

// fitnessWatch holds the last result of one participant's check. It is safe for concurrent use.
type fitnessWatch struct {
	// set once by newFitnessWatch
	t      *term
	driver *drivers.Handle
	turn   chan struct{} // a semaphore of size one, held by refresh

	last atomic.Pointer[fitness]
}

// fitness is the immutable result of a check.
type fitness struct {
	revision uint64 // of the registration that was checked
	findings []Finding
	due      time.Time // of the next check
	visits   uint64    // see pacing
}

func newFitnessWatch(t *term, driver *drivers.Handle) *fitnessWatch {
	return &fitnessWatch{t: t, driver: driver, turn: make(chan struct{}, 1)}
}

// result returns the last result for a registration. It is zero, and therefore overdue, if there is none.
func (w *fitnessWatch) result(r participants.Registration) fitness {
	if last := w.last.Load(); last != nil && last.revision == r.Revision {
		return *last
	}
	return fitness{}
}

// check asks the driver now. If that fails, the earlier findings stand.
func (w *fitnessWatch) check(ctx context.Context) ([]Finding, error) {
	r, _ := w.t.View.Participant(w.driver.Name)
	timed, cancel := context.WithTimeout(ctx, w.t.DeliveryTimeout)
	defer cancel()
	began := time.Now()
	var found []participants.Finding
	err := w.driver.Call(timed, func(p participants.Participant) (err error) {
		if checker, ok := p.(participants.FitnessChecker); ok {
			found, err = checker.CheckFitness(timed)
		}
		return err
	})
	if err != nil && ctx.Err() != nil {
		return nil, err // The caller has given up, which says nothing about the resource.
	}
	before := w.result(r).findings
	pause := min(max(fitnessInterval, fitnessPauseFactor*time.Since(began)), maxFitnessInterval)
	next := &fitness{revision: r.Revision, findings: before, due: time.Now().Add(pause), visits: w.t.pool.Pacing(r.Name).Visits}
	if err == nil {
		next.findings = w.judge(r, found, before)
	}
	w.last.Store(next)
	return next.findings, err
}

// judge marks or adds the findings that a registration accepts, and logs the others if they are new.
func (w *fitnessWatch) judge(r participants.Registration, found []participants.Finding, before []Finding) (judged []Finding) {
	accepted := w.t.Drivers.Accepted(r)
	for _, f := range found {
		f := Finding{f, accepted.Has(f.Name)}
		if judged = append(judged, f); !f.Accepted && !slices.Contains(before, f) {
			w.t.Logger.Error("a participant is unsafe", "participant", r.Name, "finding", f.Name, "stops_transactions", f.Stops(), "detail", f.Detail)
		}
	}
	for _, name := range accepted { // Some findings appear only in the transactions that they would refuse.
		if !slices.ContainsFunc(found, func(f participants.Finding) bool { return participants.Accepted{name}.Has(f.Name) }) {
			judged = append(judged, Finding{participants.Finding{Name: name, Detail: "the registration takes this risk wherever it arises"}, true})
		}
	}
	return judged
}

// refusal returns a BusyError if the last check has found something that stops new work. It does not block.
func (w *fitnessWatch) refusal(r participants.Registration) error {
	for _, f := range w.result(r).findings {
		if f.Stops() {
			what := fmt.Sprintf("participant %q could lose the commit (%s); run decree participant check %[1]s", r.Name, f.Name)
			return &BusyError{What: what, RetryAfter: fitnessInterval, Participant: r.Name}
		}
	}
	return nil
}

// admit is like refusal, but first waits for a check if there has been no recent one: after a change of the leader
// or the registration, or because the database was one of many idle ones.
func (w *fitnessWatch) admit(ctx context.Context) error {
	r, _ := w.t.View.Participant(w.driver.Name)
	overdue := func() bool { return time.Since(w.result(r).due) > 2*fitnessPoll+w.t.DeliveryTimeout }
	if overdue() && w.t.hasFindings(r) {
		select {
		case w.turn <- struct{}{}:
			w.refresh(ctx, overdue)
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return w.refusal(r)
}

// refresh runs a check if it is still needed, and releases the turn, which the caller holds.
func (w *fitnessWatch) refresh(ctx context.Context, needed func() bool) {
	defer func() { <-w.turn }()
	if needed() {
		_, _ = w.check(ctx) // The calls to a resource that cannot be checked fail and are reported too.
	}
}

func (t *term) hasFindings(r participants.Registration) bool {
	return len(t.Drivers.Traits(r.Driver).Findings) > 0
}

// runFitnessChecks starts the checks that are due, until the term ends. It opens no driver.
func (t *term) runFitnessChecks() {
	for async.Sleep(t.Ctx, fitnessPoll) {
		for _, name := range t.PreparingNames() {
			r, _ := t.View.Participant(name)
			if r.Paused || !t.hasFindings(r) {
				continue
			}
			w := t.queueFor(name).fitness
			due := func() bool {
				last, pace := w.result(r), t.pool.Pacing(name)
				_, open := w.driver.Capacity()
				return open && !time.Now().Before(last.due) && (!pace.Paced || pace.Visits != last.visits)
			}
			if !due() {
				continue
			}
			select {
			case w.turn <- struct{}{}:
				t.Go(func() { w.refresh(t.Ctx, due) })
			default: // A check is running.
			}
		}
	}
}
