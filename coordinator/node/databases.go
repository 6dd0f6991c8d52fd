package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/async"
	"github.com/decree-tx/decree/fsm/txn"
)

// This file decides when the leader checks a database's commits. It confirms the recent ones every second
// (coordinator/confirm.go). It runs the full check (fullcheck.go) when the lineage says so, when the
// registration has changed, on request, and once in each leadership.

const (
	// confirmInterval bounds how long a loss goes unnoticed.
	confirmInterval = time.Second
	// checkRetryDelay is the delay before a failed step of a full check is retried.
	checkRetryDelay = 500 * time.Millisecond
	// backgroundPace is the time between two pages of the full checks that no caller waits for, across all databases.
	backgroundPace = 100 * time.Millisecond
	// checkErrorAfter is how long checks must fail before that is reported.
	checkErrorAfter = 10 * time.Second
	// horizonStep is the smallest advance of a database's horizon that is worth a log entry.
	horizonStep = 10 * time.Second
)

// databaseWatches has a watch for each database participant, during one leadership.
type databaseWatches struct {
	// Set once by newDatabaseWatches.
	n   *Node
	ctx context.Context
	// These slow down background checks; see fullCheck.list.
	pace    *time.Ticker
	reading chan struct{}

	mu     sync.Mutex
	byName map[string]*databaseWatch // guarded by mu
	work   sync.WaitGroup            // run waits for it
}

func newDatabaseWatches(ctx context.Context, n *Node) *databaseWatches {
	return &databaseWatches{n: n, ctx: ctx, pace: time.NewTicker(backgroundPace), reading: make(chan struct{}, 1), byName: map[string]*databaseWatch{}}
}

// run starts and wakes the watches until the leadership ends.
func (all *databaseWatches) run() {
	defer all.pace.Stop()
	for all.ctx.Err() == nil {
		for _, p := range all.n.Machine.Participants() {
			if w := all.of(p); w != nil {
				async.Signal(w.wake)
			}
		}
		select {
		case <-all.ctx.Done():
		case <-time.After(confirmInterval):
		case <-all.n.lineages.changed:
		}
	}
	all.mu.Lock()
	all.byName = nil
	all.mu.Unlock()
	all.work.Wait()
}

// of returns a participant's watch. It is nil if its driver has recorded no server, or the leadership has ended.
func (all *databaseWatches) of(p fsm.Participant) *databaseWatch {
	if all == nil || all.n.lineages.current(p) == (fsm.Lineage{}) {
		return nil
	}
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.byName == nil || all.byName[p.Name] != nil {
		return all.byName[p.Name]
	}
	ctx, stop := context.WithCancel(all.ctx)
	w := &databaseWatch{n: all.n, all: all, name: p.Name, ended: ctx.Done(), wake: make(chan struct{}, 1), progress: make(chan struct{})}
	all.byName[p.Name] = w
	all.work.Go(func() { w.runFullChecks(ctx) })
	all.work.Go(func() {
		defer stop()
		w.runConfirmations(ctx)
		all.mu.Lock()
		defer all.mu.Unlock()
		delete(all.byName, p.Name)
	})
	return w
}

// databaseWatch checks the commits of one participant.
type databaseWatch struct {
	// Set once by databaseWatches.of.
	n     *Node
	all   *databaseWatches
	name  string
	ended <-chan struct{}
	wake  chan struct{} // for runFullChecks

	mu       sync.Mutex
	state    watchState    // guarded by mu
	progress chan struct{} // guarded by mu; closed and replaced when state changes
}

type watchState struct {
	// scoped is the revision whose marker table the lineage describes, primed the one whose newest commits
	// have been checked, and checked the one whose full check has finished.
	scoped, primed, checked uint64
	// requested counts the requests for a full check. result answers the first answered of them.
	requested, answered uint64
	result              coordinator.Verification
	elsewhere           int // commits that the marker table of revision scoped knows nothing about
	waiting             int // callers of await
	confirming, full    failure
}

// failure is a series of failed attempts.
type failure struct {
	err   error
	since time.Time
	count int // of all series
}

func (f *failure) note(err error) {
	if err != nil {
		if f.count++; f.err == nil {
			f.since = time.Now()
		}
	}
	f.err = err
}

func (w *databaseWatch) load() watchState {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.state
}

func (w *databaseWatch) change(edit func(*watchState)) watchState {
	w.mu.Lock()
	defer w.mu.Unlock()
	edit(&w.state)
	close(w.progress)
	w.progress = make(chan struct{})
	return w.state
}

// await lets the full check run at full speed until a condition holds. It fails if a step of that check does.
func (w *databaseWatch) await(ctx context.Context, reached func(watchState) bool) (watchState, error) {
	before := w.change(func(s *watchState) { s.waiting++ })
	defer w.change(func(s *watchState) { s.waiting-- })
	async.Signal(w.wake)
	for {
		w.mu.Lock()
		s, progress := w.state, w.progress
		w.mu.Unlock()
		if reached(s) {
			return s, nil
		}
		if s.full.err != nil && s.full.count > before.full.count {
			return s, s.full.err
		}
		select {
		case <-progress:
		case <-w.ended:
			return s, coordinator.ErrNotLeader
		case <-ctx.Done():
			return s, fmt.Errorf("the check is still running, and decree status will report what it finds: %w", context.Cause(ctx))
		}
	}
}

// runConfirmations returns when ctx ends or the participant is no longer a database.
func (w *databaseWatch) runConfirmations(ctx context.Context) {
	var damageCursor txn.TxID
	for async.Sleep(ctx, confirmInterval) {
		p, _ := w.n.Machine.Participant(w.name)
		if w.n.lineages.current(p) == (fsm.Lineage{}) {
			return
		}
		if w.load().scoped != p.Revision {
			continue
		}
		horizon, err := w.n.Coordinator.ConfirmCommits(ctx, w.name, w.suspect)
		if err == nil {
			damageCursor, err = w.recheckDamage(ctx, damageCursor)
		}
		w.change(func(s *watchState) { s.confirming.note(err) })
		if horizon.Sub(p.Lineage.Horizon) >= horizonStep && w.all.confirmed(p) {
			_ = w.n.lineages.update(ctx, p, func(l *fsm.Lineage) { // After an error, the next round tries again.
				if l.Unchecked == 0 {
					l.Horizon = max(l.Horizon, horizon)
				}
			})
		}
	}
}

// confirmed reports whether no commit is waiting to be checked, under any name that may share a participant's
// marker table, and so its horizon.
func (all *databaseWatches) confirmed(p fsm.Participant) bool {
	scope := p.Lineage.Scope
	return !slices.ContainsFunc(all.n.Machine.Participants(), func(p fsm.Participant) bool {
		if p.Lineage.Scope != scope {
			return false
		}
		w := all.of(p)
		if w == nil {
			return true
		}
		s := w.load()
		return p.Lineage.Unchecked != 0 || s.primed != p.Revision || s.confirming.err != nil || s.answered < s.requested
	})
}

// suspect schedules a full check in the log, so that reads fail until some leader has finished it.
func (w *databaseWatch) suspect(ctx context.Context) error {
	w.n.logger.Warn("a database may lack a commit that it acknowledged; checking all of its commits", "participant", w.name)
	p, _ := w.n.Machine.Participant(w.name)
	return w.n.lineages.update(ctx, p, w.n.lineages.requireCheck)
}

func (w *databaseWatch) runFullChecks(ctx context.Context) {
	for ctx.Err() == nil {
		p, _ := w.n.Machine.Participant(w.name)
		level, s := w.n.Machine.Level(), w.load()
		var err error
		switch {
		case level >= fsm.LevelFailover && w.n.lineages.current(p) != p.Lineage: // The log can hold it now.
			err = w.n.lineages.update(ctx, p, func(*fsm.Lineage) {})
		case p.Lineage.Unchecked != 0,
			level >= fsm.LevelVerify && p.Lineage != fsm.Lineage{} && (s.checked != p.Revision || s.answered < s.requested):
			err = (&fullCheck{databaseWatch: w, participant: p, request: s.requested, startIndex: w.n.Machine.AppliedIndex()}).run(ctx)
		default:
			select {
			case <-w.wake:
			case <-ctx.Done():
			}
		}
		if err != nil && !errors.Is(err, errOutdated) {
			async.Sleep(ctx, checkRetryDelay)
		}
	}
}

// confirm implements coordinator.Config.Confirm.
func (n *Node) confirm(ctx context.Context, name string) (err error) {
	p, _ := n.Machine.Participant(name)
	w := n.watches.Load().of(p)
	if w == nil || n.Machine.Level() < fsm.LevelVerify {
		return nil
	}
	if primed := func(s watchState) bool { return s.primed >= p.Revision }; !primed(w.load()) {
		_, err = w.await(ctx, primed)
	}
	if err == nil {
		_, err = n.Coordinator.ConfirmCommits(ctx, name, w.suspect)
	}
	if err != nil {
		return fmt.Errorf("confirm the recent commits of %s: %w", name, err)
	}
	return nil
}

// checkedHorizon implements coordinator.Config.CheckedHorizon. A transaction that has left the history cannot be
// checked, so it holds nothing back.
func (n *Node) checkedHorizon(name string) txn.Time {
	cluster := n.Machine.Cluster()
	if p, _ := n.Machine.Participant(name); p.Lineage.Scope != 0 {
		return min(cluster.Horizon, max(p.Lineage.Horizon, cluster.Forgotten))
	}
	return cluster.Horizon
}

// CommitCheckError returns why this leader has been unable to check a participant's commits for some time, or nil.
func (n *Node) CommitCheckError(name string) error {
	p, _ := n.Machine.Participant(name)
	if w := n.watches.Load().of(p); w != nil {
		s := w.load()
		for _, f := range []failure{s.full, s.confirming} {
			if f.err != nil && time.Since(f.since) >= checkErrorAfter {
				return f.err
			}
		}
	}
	return nil
}

// VerifyCommits runs the full check for every name of a participant's database, and waits for it. Errors are
// coordinator.ErrNotLeader, coordinator.ErrUnknownParticipant, coordinator.ErrInvalid for a participant that is not
// a database, fsm.ErrLevel and coordinator.ErrUnverified.
func (n *Node) VerifyCommits(ctx context.Context, name string) (coordinator.Verification, error) {
	s, err := n.verify(ctx, name)
	total := s.result
	p, _ := n.Machine.Participant(name)
	for _, other := range n.lineages.sharing(p) {
		if err == nil {
			s, err = n.verify(ctx, other.Name)
			total.Add(s.result)
		}
	}
	return total, err
}

func (n *Node) verify(ctx context.Context, name string) (s watchState, err error) {
	if !n.Coordinator.Leads() {
		return s, coordinator.ErrNotLeader
	}
	if n.Machine.Level() < fsm.LevelVerify {
		return s, n.explainLevel(fmt.Errorf("%w: verifying commits", fsm.ErrLevel))
	}
	p, ok := n.Machine.Participant(name)
	if !ok {
		return s, fmt.Errorf("%w %q", coordinator.ErrUnknownParticipant, name)
	}
	if _, err = n.Coordinator.CommitStatuses(ctx, name, nil); errors.Is(err, errors.ErrUnsupported) {
		return s, fmt.Errorf("%w: %q has the driver %s, and only PostgreSQL, MySQL and MariaDB can be verified", coordinator.ErrInvalid, name, p.Driver)
	}
	if w := n.watches.Load().of(p); w == nil {
		err = errors.New("decree has not used its database yet; run decree participant check " + name)
	} else if err == nil {
		request := w.change(func(s *watchState) { s.requested++ }).requested
		s, err = w.await(ctx, func(s watchState) bool { return s.answered >= request })
	}
	if err != nil && !errors.Is(err, coordinator.ErrNotLeader) {
		err = fmt.Errorf("%w of %s: %s", coordinator.ErrUnverified, name, err.Error())
	}
	return s, err
}

// lossWarnings waits briefly for the full check after a participant was registered again, and describes the result.
func (n *Node) lossWarnings(ctx context.Context, before fsm.Participant) (warnings []string) {
	if before.Lineage.Scope == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, registrationCheckTimeout)
	defer cancel()
	s, err := n.verify(ctx, before.Name)
	if errors.Is(err, coordinator.ErrUnverified) {
		return []string{err.Error()}
	}
	if err == nil && s.result.Lost > 0 {
		warnings = append(warnings, fmt.Sprintf("the database lacks %d of the commits that it acknowledged since %s: list them with decree delivery list --participant %s --state damaged",
			s.result.Lost, s.result.Oldest.Std().UTC().Format(time.RFC3339), before.Name))
	}
	if err == nil && s.elsewhere > 0 {
		warnings = append(warnings, fmt.Sprintf("decree cannot check %d of the earlier commits, because the new marker table has none that old. "+
			"If this database is a copy of the previous one, it may lack them: see decree tx list --participant %s --state committed", s.elsewhere, before.Name))
	}
	return warnings
}

// registrationCheckTimeout bounds how long a registration waits for the full check, which then continues.
const registrationCheckTimeout = 2 * time.Second
