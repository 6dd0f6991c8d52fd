package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/recovery"
	"github.com/decree-tx/decree/fsm/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file finds out whether the log has lost commits, and halts the cluster if it has (R19).

// RecoveryState is what the coordinator needs besides [View] and [Log] to detect and repair a loss of its log.
// Package node implements it.
type RecoveryState interface {
	// Recovery returns the applied state. It must not block.
	Recovery() txn.Recovery
	// ForgottenRun returns a transaction for which [txn.Transaction.BlocksKey] is true, or nil.
	ForgottenRun(owner txn.Owner, key string) *txn.Transaction
	// Record logs a command in an epoch, and returns once it is applied. Its errors are those of a Log.
	Record(ctx context.Context, epoch uint64, c txn.RecoveryCommand) error
}

func (c *Coordinator) recoveryState() txn.Recovery {
	if c.cfg.Recovery == nil {
		return txn.Recovery{}
	}
	return c.cfg.Recovery.Recovery()
}

// logChecks compares the log with the databases during one term.
type logChecks struct {
	// Set once by newLogChecks, from the state at the start of the term.
	t                 *term
	cluster           txn.Cluster
	state             txn.Recovery
	required, trusted []string      // the databases whose check is required, and the others; both sorted
	abortsAllowed     chan struct{} // closed by allowAborts
	retriesAllowed    chan struct{} // closed by allowRetries
	allowRetries      func()

	soughtStrays bool // owned by findStrays

	// guarded by term.mu
	delaysAborts bool
	delayed      []func() // each proposes an abort
}

func newLogChecks(t *term) *logChecks {
	c := &logChecks{t: t, cluster: t.view.Cluster(), state: t.recoveryState(), abortsAllowed: make(chan struct{}), retriesAllowed: make(chan struct{})}
	c.allowRetries = sync.OnceFunc(func() { close(c.retriesAllowed) })
	for _, name := range t.databaseNames() {
		if recovery.NewCheck(c.cluster, c.state, name, true).Required() {
			c.required = append(c.required, name)
		} else {
			c.trusted = append(c.trusted, name)
		}
	}
	if c.delaysAborts = len(c.required) > 0 && c.state.Checked != t.epoch && !t.halted; !c.delaysAborts {
		close(c.abortsAllowed)
		c.allowRetries()
	}
	return c
}

// databaseNames returns the participants that have marker rows, sorted by name.
func (t *term) databaseNames() (names []string) {
	for _, r := range t.view.Participants() {
		if t.drivers.Traits(r.Driver).Markers {
			names = append(names, r.Name)
		}
	}
	return names
}

func (t *term) hasMarkers(participant string) bool {
	r, _ := t.view.Participant(participant)
	return t.drivers.Traits(r.Driver).Markers
}

// use is driverHandle.call for a call that writes to the participant or leads to a commit. A database is first
// compared with the log, so that new rows cannot bury the evidence of a loss. voters are the branches that the call
// prepares or confirms.
func (q *participantQueue) use(ctx context.Context, call func(participants.Participant) error, voters ...participants.Branch) error {
	if err := q.checkLog(ctx); err != nil {
		return err
	}
	if err := q.delayRetry(ctx, voters); err != nil {
		return err
	}
	if len(voters) > 0 {
		if err := q.fitness.admit(ctx); err != nil {
			return err
		}
	}
	return q.driver.call(ctx, call)
}

// delayRetry makes the possible retry of a lost commit wait until each database has been asked once. That commit
// may have left no row, so that only the loss of another one can stop its retry.
func (q *participantQueue) delayRetry(ctx context.Context, voters []participants.Branch) error {
	t := q.t
	if len(voters) == 0 || async.IsClosed(t.logChecks.retriesAllowed) || t.cfg.WarnOfLostLog || !q.hasUnknownRun(ctx, voters) {
		return nil
	}
	select {
	case <-t.logChecks.retriesAllowed:
	case <-t.ctx.Done():
	case <-ctx.Done():
	}
	return cmp.Or(context.Cause(ctx), t.ctx.Err())
}

// hasUnknownRun reports whether the participant is a database in which an unknown transaction may be prepared under one
// of the branches' keys. A batch hides the keys of its members.
func (q *participantQueue) hasUnknownRun(ctx context.Context, voters []participants.Branch) bool {
	if !q.t.hasMarkers(q.name) {
		return false
	}
	prepared, err := q.listPrepared(ctx)
	q.t.mu.Lock()
	prepared = slices.DeleteFunc(prepared, func(b participants.Branch) bool { return q.t.live[b.TxID] != nil })
	q.t.mu.Unlock()
	for _, b := range prepared {
		if b.TxID.IsBatch() || slices.ContainsFunc(voters, func(v participants.Branch) bool { return v.TxID.KeyHash() == b.TxID.KeyHash() }) {
			if _, known := q.t.view.Transaction(b.TxID); !known {
				return true
			}
		}
	}
	return err != nil
}

// checkLog runs the participant's check if that is required and has not passed. Concurrent callers each run their
// own, so that they do not queue up behind a database that is down.
func (q *participantQueue) checkLog(ctx context.Context) error {
	if q.logChecked.Load() {
		return nil
	}
	if check := q.t.logChecks.checkOf(q.name); check.Required() && q.t.hasMarkers(q.name) {
		if err := q.t.logChecks.run(ctx, q, check); err != nil {
			return err
		}
	}
	q.logChecked.Store(true)
	return nil
}

func (c *logChecks) checkOf(name string) recovery.Check {
	return recovery.NewCheck(c.cluster, c.state, name, slices.Contains(c.required, name) || slices.Contains(c.trusted, name))
}

// run returns nil if the database may be used.
func (c *logChecks) run(ctx context.Context, q *participantQueue, check recovery.Check) error {
	t := c.t
	var undecided []participants.Marker // These may be much older than the newest rows.
	for tx := range t.view.Open {
		if !check.Required() {
			break
		}
		if n := tx.Branch(q.name); n > 0 && !tx.State.Decided() && tx.Staged.Epoch < t.epoch {
			undecided = append(undecided, participants.Marker{TxID: tx.ID, Number: n})
		}
	}
	page, err := q.readMarkers(ctx, check.Query(t.view.ClusterID(), t.view.Cluster()), undecided...)
	if _, found := check.Judge(t.view, page.Rows); err != nil || !found {
		return err
	}
	if err := t.log.Barrier(ctx); err != nil {
		return err
	}
	if finding, found := check.Judge(t.view, page.Rows); found {
		err = t.report(ctx, finding)
	}
	if t.view.Cluster().Halted {
		return txn.HaltedError{}
	}
	return err
}

// readMarkers reads a page, and adds some other branches to it. It asks for the status of those that have none,
// unless the log has their decision.
func (q *participantQueue) readMarkers(ctx context.Context, query participants.MarkerQuery, others ...participants.Marker) (page participants.MarkerPage, err error) {
	err = q.withMarkers(ctx, func(ctx context.Context, reader participants.MarkerReader) (err error) {
		page, err = reader.Markers(ctx, query)
		return err
	})
	if err != nil {
		return page, err
	}
	page.Rows = append(page.Rows, others...)
	var unknown []*participants.Marker
	for i, row := range page.Rows {
		if row.Status == participants.StatusUnknown {
			if tx, known := q.t.view.Transaction(row.TxID); !known || !tx.State.Decided() {
				unknown = append(unknown, &page.Rows[i])
			}
		}
	}
	for rows := range slices.Chunk(unknown, participants.MaxCheckedCommits) {
		ids := make([]BranchID, len(rows))
		for i, row := range rows {
			ids[i] = BranchID{ID: row.TxID, Branch: row.Number}
		}
		statuses, err := q.branchStatuses(ctx, ids, true)
		if err != nil {
			return page, err
		}
		for i, row := range rows {
			row.Status = statuses[i]
		}
	}
	return page, nil
}

// withMarkers makes a call to a database. Without a deadline of the caller, it gets that of a delivery.
func (q *participantQueue) withMarkers(ctx context.Context, call func(context.Context, participants.MarkerReader) error) error {
	if _, limited := ctx.Deadline(); !limited {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, q.t.cfg.DeliveryTimeout)
		defer cancel()
	}
	return q.driver.call(ctx, func(p participants.Participant) error {
		reader, ok := p.(participants.MarkerReader)
		if !ok {
			return fmt.Errorf("the driver cannot list its marker rows: %w", errors.ErrUnsupported)
		}
		return call(ctx, reader)
	})
}

// ReportConflict records that a member has applied an entry that contradicts this leader's log, and halts the
// cluster unless Config.WarnOfLostLog is set. It requires Config.Recovery, and returns the errors of a [Log].
func (c *Coordinator) ReportConflict(ctx context.Context, node string, index, term uint64) error {
	t := c.current()
	if t == nil {
		return ErrNotLeader
	}
	// The member cannot say when the two logs parted. The databases' checks have covered the earlier restarts.
	state := t.recoveryState()
	since := state.Stopped
	for _, u := range state.Unchecked {
		since = min(since, u.Since)
	}
	return t.report(ctx, txn.Finding{Node: node, Index: index, Term: term, LostSince: max(since, t.view.Cluster().Expired(), 1)})
}

func (t *term) report(ctx context.Context, f txn.Finding) error {
	if f.Node != "" {
		t.logger.Error("a member has committed entries that this log lacks; see decree status", "member", f.Node, "index", f.Index, "term", f.Term)
	} else {
		t.logger.Error("a database has commits that the log lacks; see decree status", "participant", f.Participant, "commits", f.Commits, "newest", f.Newest)
	}
	defer t.FollowHalt()
	return t.cfg.Recovery.Record(ctx, t.epoch, txn.ReportFinding{Finding: f, Halt: f.LostSince != 0 && !t.cfg.WarnOfLostLog})
}

// FollowHalt makes the leader stop or resume its work if the cluster has just halted, or a halt was dismissed.
// Otherwise it notices that within a second.
func (c *Coordinator) FollowHalt() {
	if t := c.current(); t != nil && t.halted != c.view.Cluster().Halted {
		t.restart()
	}
}

// runRequired runs the required checks, and reports whether any has yet to pass.
func (c *logChecks) runRequired() (more bool) {
	t := c.t
	defer time.AfterFunc(recovery.AbortDelay, c.allowAborts).Stop()
	defer time.AfterFunc(recovery.RetryDelay, c.allowRetries).Stop()
	for again := true; again; again = len(c.unchecked()) > 0 && c.awaitRetry() {
		forEachParticipant(t.ctx, c.unchecked(), func(name string) {
			if err := t.queueFor(name).checkLog(t.ctx); err != nil { // The orphan scan warns about it.
				t.logger.Debug("cannot compare a database with the log", "participant", name, "error", err)
			}
		})
		c.allowRetries()
	}
	if t.ctx.Err() != nil {
		return false
	}
	c.allowAborts()
	c.review()
	return len(c.unchecked()) > 0
}

// awaitRetry pauses after a failed check, and reports whether aborts are still waiting for it. One broken
// connection does not show that a database is unreachable.
func (c *logChecks) awaitRetry() bool {
	select {
	case <-time.After(recovery.AbortDelay / 10):
		return true
	case <-c.abortsAllowed:
	case <-c.t.ctx.Done():
	}
	return false
}

// unchecked returns the databases whose required check has not passed.
func (c *logChecks) unchecked() []string {
	return slices.DeleteFunc(slices.Clone(c.required), func(name string) bool {
		return !c.t.hasMarkers(name) || c.t.queueFor(name).logChecked.Load()
	})
}

// review logs which checks have passed, so that the next leader need not repeat them.
func (c *logChecks) review() (again bool) {
	t := c.t
	t.FollowHalt()
	attempted := !t.halted && async.IsClosed(c.abortsAllowed)
	if state := t.recoveryState(); attempted && state.Restarted != 0 && (state.Checked != t.epoch || len(state.Unchecked) > 0) {
		if left := c.unchecked(); state.Checked != t.epoch || len(left) < len(state.Unchecked) {
			_ = t.cfg.Recovery.Record(t.ctx, t.epoch, txn.ConfirmLog{Unreachable: left}) // After an error, the next review tries again.
		}
	}
	return t.cfg.Recovery != nil
}

// findStrays reports unknown commits while the cluster runs. It leaves idle databases on a crowded server alone.
func (c *logChecks) findStrays() (again bool) {
	t := c.t
	if t.recoveryState().Checked == t.epoch {
		forEachParticipant(t.ctx, t.databaseNames(), func(name string) {
			t.mu.Lock()
			q := t.queue(name)
			own := q.mayFence() // Otherwise the old cluster may have written the rows.
			t.mu.Unlock()
			if own && !t.pacingOf(name).paced && q.checkLog(t.ctx) == nil {
				check := recovery.NewStrayCheck(t.view.Cluster(), t.recoveryState(), name, t.log.Now(), !c.soughtStrays)
				_ = c.run(t.ctx, q, check) // The orphan scan warns about a database that fails.
			}
		})
		c.soughtStrays = true
	}
	return t.cfg.Recovery != nil
}

// delays reports whether a command must wait. After a full restart, aborts wait until the databases have had their
// chance to show that the transactions committed. mu is held.
func (c *logChecks) delays(command txn.Command) bool {
	return c.delaysAborts && !c.t.cfg.WarnOfLostLog && aborts(command)
}

// delaysDrive is delays for a drive's command. A new transaction need not wait for other databases than its own, where
// a lost first run would have left rows. That run may only hold locks there, so timeouts and conflicts do wait. mu is held.
func (c *logChecks) delaysDrive(d *drive, command txn.Command) bool {
	if !c.delays(command) {
		return false
	}
	decide, _ := command.(txn.Decide)
	refused := decide.Reason.Code == txn.ReasonClient || decide.Reason.Code == txn.ReasonVote && !decide.Reason.Retry
	if tx := d.Transaction(); !refused || len(d.Branches()) == 0 || tx != nil && tx.Staged.Epoch < c.t.epoch {
		return true
	}
	return slices.ContainsFunc(d.Branches(), func(b txn.Branch) bool {
		return c.t.hasMarkers(b.Participant) && !c.t.queue(b.Participant).logChecked.Load()
	})
}

// later calls propose, with mu held, when that wait ends. mu is held.
func (c *logChecks) later(propose func()) { c.delayed = append(c.delayed, propose) }

func aborts(command txn.Command) bool {
	switch c := command.(type) {
	case txn.Presume:
		return true
	case txn.Decide:
		return c.Decision == txn.Abort
	case txn.Stage:
		return c.Abort != txn.Reason{}
	}
	return false
}

func (c *logChecks) allowAborts() {
	c.t.mu.Lock()
	defer c.t.mu.Unlock()
	if !c.delaysAborts || c.t.ctx.Err() != nil {
		return
	}
	c.delaysAborts = false
	for _, propose := range c.delayed {
		propose()
	}
	c.delayed = nil
	close(c.abortsAllowed)
}

// awaitAborts waits until an unknown txid may be reported as such.
func (c *logChecks) awaitAborts(ctx context.Context) error {
	if c.t.cfg.WarnOfLostLog {
		return nil
	}
	select {
	case <-c.abortsAllowed:
		return nil
	case <-c.t.endedDone:
		return ErrNotLeader
	case <-ctx.Done():
		return errors.Join(ErrOutcomeUnknown, context.Cause(ctx))
	}
}
