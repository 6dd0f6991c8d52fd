package coordinator

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/commitcheck"
	"github.com/decree-tx/decree/coordinator/internal/drivers"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// backgroundPace is the time between two pages of the full checks that no caller waits for, across all databases.
const backgroundPace = 100 * time.Millisecond

// commitChecks carries out what package commitcheck decides, for every database during one term.
type commitChecks struct {
	// set once by newCommitChecks
	t       *term
	state   DatabaseState
	changed chan struct{} // wakes run after a lineage has changed
	// These slow down the checks that are not urgent; see databaseWatch.list.
	pace    *time.Ticker
	priming chan struct{}

	// guarded by term.mu
	watches    map[string]*databaseWatch
	seenLogged time.Time // see seenPace
}

// newCommitChecks returns nil if Config.Databases is not set.
func newCommitChecks(t *term) *commitChecks {
	if t.cfg.Databases == nil {
		return nil
	}
	return &commitChecks{
		t: t, state: t.cfg.Databases, changed: make(chan struct{}, 1),
		pace: time.NewTicker(backgroundPace), priming: make(chan struct{}, 1), watches: map[string]*databaseWatch{},
	}
}

// run starts and wakes the watches until the term ends.
func (c *commitChecks) run() {
	defer c.pace.Stop()
	for c.t.Ctx.Err() == nil {
		for _, db := range c.state.Databases() {
			if w := c.watch(db); w != nil {
				async.Signal(w.wake)
			}
			if db.Quiet() {
				c.t.pool.IfOpen(db.Name, func(participants.Participant) { c.t.Go(func() { c.t.pool.DisconnectIfIdle(db.Name) }) })
			}
		}
		async.SleepOrWake(c.t.Ctx, commitcheck.ConfirmInterval, c.changed)
	}
}

// watch returns a participant's watch, or nil if its driver has recorded no server. It takes mu.
func (c *commitChecks) watch(db commitcheck.Database) *databaseWatch {
	if !db.HasServer() {
		return nil
	}
	c.t.mu.Lock()
	defer c.t.mu.Unlock()
	if w := c.watches[db.Name]; w != nil {
		return w
	}
	w := &databaseWatch{commitChecks: c, name: db.Name, ended: c.t.Ended(), wake: make(chan struct{}, 1), progress: make(chan struct{})}
	w.inspecting = make(chan struct{}, 1)
	if c.t.ended {
		return w // Every wait fails with ErrNotLeader.
	}
	ctx, stop := context.WithCancel(c.t.Ctx)
	c.watches[db.Name], w.ended = w, ctx.Done()
	c.t.Go(func() { w.runFullChecks(ctx) })
	c.t.Go(func() {
		defer stop()
		w.runConfirmations(ctx)
		c.t.mu.Lock()
		defer c.t.mu.Unlock()
		delete(c.watches, db.Name)
	})
	return w
}

// databaseWatch has the two goroutines that check the commits of one participant.
type databaseWatch struct {
	// set once by commitChecks.watch
	*commitChecks
	name       string
	ended      <-chan struct{}
	wake       chan struct{} // ends a commitcheck.Idle
	inspecting chan struct{} // held by inspect, so that its results are recorded in order

	// guarded by term.mu
	core     commitcheck.Watch
	progress chan struct{} // closed and replaced after each step
}

func (w *databaseWatch) runFullChecks(ctx context.Context) {
	var result commitcheck.Result
	for ctx.Err() == nil {
		w.t.mu.Lock()
		db := w.state.Database(w.name)
		step := w.core.Next(time.Now(), w.state.Cluster(), db, result)
		close(w.progress)
		w.progress = make(chan struct{})
		w.t.mu.Unlock()
		result = w.perform(ctx, step)
	}
}

func (w *databaseWatch) perform(ctx context.Context, step commitcheck.Step) (r commitcheck.Result) {
	t := w.t
	switch step := step.(type) {
	case commitcheck.Idle:
		select {
		case <-w.wake:
		case <-ctx.Done():
		}
	case commitcheck.Sleep:
		if step.Warning != nil && !errors.Is(step.Warning, ErrNotLeader) {
			t.Logger.Warn("cannot look for lost commits; will retry", "participant", w.name, "error", step.Warning)
		}
		async.Sleep(ctx, step.For)
	case commitcheck.Identify:
		r.Scope = w.scopeOf(step.Registration)
	case commitcheck.List:
		r.Page, r.Next = w.list(ctx, step)
	case commitcheck.Load:
		for _, id := range step {
			if tx, ok := t.View.Transaction(id); ok {
				r.Page = append(r.Page, tx)
			}
		}
	case commitcheck.Query:
		r.Statuses, r.Err = t.CommitStatuses(ctx, w.name, step)
	case commitcheck.Remember:
		r.Err = t.rememberCommits(ctx, w.name, step)
	case commitcheck.Repair:
		if len(step.Lost) > 0 {
			_, r.Err = w.inspect(ctx, commitcheck.Inspection{Missing: true})
		}
		if r.Err == nil {
			r.Repaired, r.Err = t.repairCommits(ctx, w.name, step)
		}
	case commitcheck.Withdraw:
		r.Err = w.withdraw(ctx, step)
	case commitcheck.Suspect:
		r.Err = w.suspect(ctx)
	case commitcheck.Update:
		r.Err = w.updateLineage(ctx, w.name, step.Revision, step.Edit)
	case commitcheck.Uncheckable:
		t.Logger.Warn("cannot check some earlier commits, because the marker table has none that old", "participant", w.name, "commits", int(step))
	case commitcheck.Finished:
		t.Logger.Info("checked a database's commits", "participant", w.name, "horizon", step.Horizon.Std().UTC(),
			"intact", step.Intact, "lost", step.Lost, "committed_again", step.Completed, "unknown", step.Unknown)
	default:
		panic(fmt.Sprintf("unknown step %T of a commit check", step))
	}
	return r
}

// list reads a page of the history. The checks that are priming share half a core.
func (w *databaseWatch) list(ctx context.Context, step commitcheck.List) ([]*txn.Transaction, txn.TxID) {
	switch step.Priority {
	case commitcheck.Background:
		select {
		case <-w.pace.C:
		case <-ctx.Done():
		}
	case commitcheck.Priming:
		select {
		case w.priming <- struct{}{}:
			began := time.Now()
			defer func() {
				async.Sleep(ctx, time.Since(began))
				<-w.priming
			}()
		case <-ctx.Done():
		}
	}
	return w.state.Commits(w.name, false, step.Before)
}

func (w *databaseWatch) withdraw(ctx context.Context, step commitcheck.Withdraw) error {
	for _, one := range step {
		w.t.Logger.Warn("a commit that was reported as lost is in the database again", "txid", one.Command.Transaction(), "participant", w.name)
		if _, err := w.t.propose(ctx, one.Command); err != nil {
			return err
		}
		if err := w.perform(ctx, one.Then).Err; err != nil {
			return err
		}
	}
	return nil
}

// suspect schedules a full check in the log, so that reads fail until some leader has finished it.
func (w *databaseWatch) suspect(ctx context.Context) error {
	w.t.Logger.Warn("a database may lack a commit that it acknowledged; checking all of its commits", "participant", w.name)
	_, _ = w.inspect(ctx, commitcheck.Inspection{Missing: true}) // The full check repeats this before it reports a loss.
	return w.updateLineage(ctx, w.name, w.state.Database(w.name).Revision, commitcheck.RequireCheck)
}

// runConfirmations returns when ctx ends or the participant is no longer a database.
func (w *databaseWatch) runConfirmations(ctx context.Context) {
	var damageCursor txn.TxID
	var confirmed drivers.Pacing // before the last round, if that succeeded
	if db := w.state.Database(w.name); db.Lineage.Tables.Server == 0 && !db.Paused {
		_, _ = w.inspect(ctx, commitcheck.Inspection{}) // A restore shows only as a change. The first round tries again.
	}
	for async.Sleep(ctx, commitcheck.ConfirmInterval) {
		db := w.state.Database(w.name)
		if !db.HasServer() {
			return
		}
		w.t.mu.Lock()
		ready := w.core.CanConfirm(db) && !db.Quiet()
		w.t.mu.Unlock()
		pace := w.t.pool.Pacing(w.name)
		if !ready || pace.Paced && pace == confirmed {
			continue
		}
		horizon, err := w.confirmWithTables(ctx)
		if err == nil {
			damageCursor, err = w.recheckDamage(ctx, db, damageCursor)
		}
		if confirmed = pace; err != nil {
			confirmed = drivers.Pacing{}
		}
		w.t.mu.Lock()
		w.core.Confirmed(time.Now(), err)
		w.t.mu.Unlock()
		if db.HorizonLags(horizon) {
			w.advanceHorizon(ctx, db, horizon)
		}
	}
}

func (c *commitChecks) advanceHorizon(ctx context.Context, db commitcheck.Database, horizon txn.Time) {
	all := c.state.Databases()
	c.t.mu.Lock()
	edit := db.AdvanceHorizon(horizon, all, c.coreOf)
	c.t.mu.Unlock()
	if edit != nil {
		_ = c.updateLineage(ctx, db.Name, db.Revision, edit) // After an error, the next round tries again.
	}
}

// coreOf returns the state of a participant's watch, or nil. mu is held.
func (c *commitChecks) coreOf(name string) *commitcheck.Watch {
	if w := c.watches[name]; w != nil {
		return &w.core
	}
	return nil
}

// recheckDamage looks again for one page of the commits that are reported as lost, because a restore may have
// brought them back. It returns the cursor of the next page.
func (w *databaseWatch) recheckDamage(ctx context.Context, db commitcheck.Database, cursor txn.TxID) (txn.TxID, error) {
	page, next := w.state.Commits(w.name, true, cursor)
	if page = db.ReportedLost(page); len(page) == 0 {
		return next, nil
	}
	statuses, err := w.t.CommitStatuses(ctx, w.name, commitcheck.BranchesAt(w.name, page...))
	if err != nil {
		return next, err
	}
	return next, w.withdraw(ctx, db.Withdrawals(page, statuses))
}

// await blocks until a wait is over. mu is held, and is released meanwhile.
func (w *databaseWatch) await(ctx context.Context, waiter commitcheck.Waiter) (err error) {
	defer w.core.Leave(waiter)
	if over, _ := w.core.Poll(waiter); !over {
		async.Signal(w.wake)
	}
	for err == nil {
		if over, err := w.core.Poll(waiter); over {
			return err
		}
		progress := w.progress
		w.t.mu.Unlock()
		select {
		case <-progress:
		case <-w.ended:
			err = ErrNotLeader
		case <-ctx.Done():
			err = fmt.Errorf("the check is still running, and decree status will report what it finds: %w", context.Cause(ctx))
		}
		w.t.mu.Lock()
	}
	return err
}
