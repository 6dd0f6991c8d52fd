package coordinator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/coordinator/internal/recovery"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file finds out whether the log has lost commits, and halts the cluster if it has (R19).

// RecoveryState is what the coordinator needs besides [View] and [Log] to detect and repair a loss of its log.
// Package node implements it.
type RecoveryState interface {
	EvidenceLog
	// Recovery returns the applied state. It must not block.
	Recovery() txn.Recovery
	// ForgottenRun returns a transaction for which [txn.Transaction.BlocksKey] is true, or nil.
	ForgottenRun(owner txn.Owner, key string) *txn.Transaction
	// BeganSince reports whether a request has begun a transaction after a time. It may read the history.
	BeganSince(txn.Time) bool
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
	t          *term
	cluster    txn.Cluster
	state      txn.Recovery
	registered []string // the databases, sorted
	dormant    bool     // see mayBeCopy

	unread atomic.Value // the result of UnreadDatabases

	// guarded by term.mu
	pending   bool // a database of the start of the term may not have passed its required check
	attempted bool // each of those checks has passed or failed once
	used      bool // a request has been admitted
}

// reading is what one term has learned of a database. It is guarded by term.mu, except for the atomic fields.
type reading struct {
	checked  atomic.Bool // see checkLog
	claimed  atomic.Bool // see claim
	strayed  atomic.Bool // it has been searched for stray rows
	trusted  bool        // logChecks.witness has no doubts about it
	failure  string      // the error of its last check
	listed   bool        // prepared is set
	prepared []txn.TxID  // see recovery.Witness
}

func newLogChecks(t *term) *logChecks {
	c := &logChecks{t: t, cluster: t.View.Cluster(), state: t.recoveryState(), registered: t.DatabaseNames()}
	c.dormant = c.state.Stopped != 0 && (c.state.Checked != t.Epoch || !t.cfg.Recovery.BeganSince(c.state.Restarted))
	c.pending = slices.ContainsFunc(c.registered, func(name string) bool { return c.checkOf(name).Required() })
	return c
}

// witness returns what the checks have shown of a database. mu is held.
func (c *logChecks) witness(q *participantQueue) recovery.Witness {
	w, state := recovery.Witness{Name: q.name}, c.t.recoveryState()
	if c.t.cfg.WarnOfLostLog {
		return w
	}
	if max(state.UnreadDismissed, state.Dismissed) <= state.Restarted {
		w.Unchecked = !q.reading.checked.Load() && c.checkOf(q.name).Required()
		if c.pending {
			w.Unlisted, w.Prepared = !q.reading.listed, q.reading.prepared
		}
	}
	for _, f := range state.Findings {
		if f.Participant == q.name && !f.Dismissed {
			w.Shared, w.Stray = f.LostSince != 0, f.Newest
		}
	}
	return w
}

// use is drivers.Handle.Call for a call that writes to the participant or leads to a commit. voters are the branches that
// the call prepares or confirms.
func (q *participantQueue) use(ctx context.Context, call func(participants.Participant) error, voters ...participants.Branch) error {
	if err := q.claim(ctx); err != nil {
		return err
	}
	if len(voters) > 0 {
		if err := q.t.fitness.Admit(ctx, q.name); err != nil {
			return err
		}
	}
	return q.driver.Call(ctx, call)
}

// checkLog runs the participant's check if that is required and has not passed. Concurrent callers each run their
// own, so that they do not queue up behind a database that is down.
func (q *participantQueue) checkLog(ctx context.Context) error {
	if q.reading.checked.Load() {
		return nil
	}
	if check := q.t.logChecks.checkOf(q.name); check.Required() && q.t.HasMarkers(q.name) {
		if err := q.t.logChecks.run(ctx, q, check); err != nil {
			return err
		}
	}
	q.reading.checked.Store(true)
	return nil
}

func (c *logChecks) checkOf(name string) recovery.Check {
	_, registered := slices.BinarySearch(c.registered, name)
	return recovery.NewCheck(c.cluster, c.state, name, registered)
}

// run returns nil if the database may be used.
func (c *logChecks) run(ctx context.Context, q *participantQueue, check recovery.Check) error {
	t := c.t
	var undecided []participants.Marker // These may be much older than the newest rows.
	for tx := range t.View.Open {
		if !check.Required() {
			break
		}
		if n := tx.Branch(q.name); n > 0 && !tx.State.Decided() && tx.Staged.Epoch < t.Epoch {
			undecided = append(undecided, participants.Marker{TxID: tx.ID, Number: n})
		}
	}
	page, err := q.readMarkers(ctx, check.Query(t.View.ClusterID(), t.View.Cluster()), undecided...)
	if _, found := check.Judge(t.View, page.Rows); err != nil || !found {
		return err
	}
	if err := t.log.Barrier(ctx); err != nil {
		return err
	}
	if finding, found := check.Judge(t.View, page.Rows); found {
		err = c.record(ctx, q, finding)
	}
	if t.View.Cluster().Halted {
		return txn.HaltedError{}
	}
	return err
}

// record logs a finding. Another copy of the cluster halts this one only if it is idle, because stray rows can look the same.
func (c *logChecks) record(ctx context.Context, q *participantQueue, f txn.Finding) (err error) {
	halt := f.LostSince != 0
	if !halt {
		if f, err = c.attributeStrays(ctx, q, f); err != nil {
			return err
		}
		halt = f.LostSince != 0 && c.idle()
	}
	err = c.t.report(ctx, f, halt)
	defer c.t.askAgain()
	c.t.mu.Lock()
	defer c.t.mu.Unlock()
	if q.reading.trusted = false; f.LostSince != 0 {
		q.reading.claimed.Store(false)
	}
	return err
}

// readMarkers reads a page, and adds some other branches to it. It asks for the status of those that have none,
// unless the log has their decision and the row can add nothing to it.
func (q *participantQueue) readMarkers(ctx context.Context, query participants.MarkerQuery, others ...participants.Marker) (page participants.MarkerPage, err error) {
	if q.isBeingRestored() {
		return page, txn.PausedError(q.name)
	}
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
			if tx, known := q.t.View.Transaction(row.TxID); !known || !tx.State.Decided() || query.Aborts && (tx.Tombstone() || tx.Decision() == txn.Abort) {
				unknown = append(unknown, &page.Rows[i])
			}
		}
	}
	for rows := range slices.Chunk(unknown, participants.MaxCheckedCommits) {
		ids := make([]BranchID, len(rows))
		for i, row := range rows {
			ids[i] = BranchID{ID: row.TxID, Branch: row.Number}
		}
		statuses, err := q.t.commits.Statuses(ctx, q.name, ids, true)
		if err != nil {
			return page, err
		}
		for i, row := range rows {
			row.Status = statuses[i]
		}
	}
	return page, nil
}

// isBeingRestored reports whether the marker tables have been replaced, and so may be half loaded, and no operator has
// asked for them to be read. It takes mu.
func (q *participantQueue) isBeingRestored() bool {
	return q.t.Paused(q.name) && q.t.commits.KeepsChecking(q.name) && !q.driver.Connected()
}

var errNoMarkers = fmt.Errorf("the driver cannot list its marker rows: %w", errors.ErrUnsupported)

// withMarkers makes a call to a database. Without a deadline of the caller, it gets that of a delivery.
func (q *participantQueue) withMarkers(ctx context.Context, call func(context.Context, participants.MarkerReader) error) error {
	if _, limited := ctx.Deadline(); !limited {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, q.t.DeliveryTimeout)
		defer cancel()
	}
	return q.driver.Call(ctx, func(p participants.Participant) error {
		reader, ok := p.(participants.MarkerReader)
		if !ok {
			return errNoMarkers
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
	return t.report(ctx, txn.Finding{Node: node, Index: index, Term: term, LostSince: max(since, t.View.Cluster().Expired(), 1)}, true)
}

func (t *term) report(ctx context.Context, f txn.Finding, halt bool) error {
	if f.Node != "" {
		t.Logger.Error("a member has committed entries that this log lacks; see decree status", "member", f.Node, "index", f.Index, "term", f.Term)
	} else {
		t.Logger.Error("a database has commits that the log lacks; see decree status", "participant", f.Participant, "commits", f.Commits, "newest", f.Newest)
	}
	defer t.FollowHalt()
	return t.cfg.Recovery.Record(ctx, t.Epoch, txn.ReportFinding{Finding: f, Halt: halt && !t.cfg.WarnOfLostLog})
}

// FollowHalt makes the leader stop or resume its work if the cluster has just halted, or an operator has dismissed a halt
// or a wait. Otherwise it notices that within a second.
func (c *Coordinator) FollowHalt() {
	if t := c.current(); t != nil && t.Halted != c.view.Cluster().Halted {
		t.Restart()
	} else if t != nil {
		t.askAgain()
	}
}

// runRequired runs the required checks of all databases, or of one, and reports whether any has yet to pass.
func (c *logChecks) runRequired(only string) (more bool) {
	t := c.t
	defer t.askAgain()
	if only != "" {
		c.read(only)
		return false
	}
	leader.ForEach(t.Ctx, c.unchecked(), c.read)
	if t.Ctx.Err() != nil {
		return false
	}
	t.mu.Lock()
	c.attempted = true
	t.mu.Unlock()
	c.review()
	return t.cfg.Recovery != nil // A database may be registered later.
}

// read runs a database's check. While other checks are pending, it also notes the unknown prepared branches.
func (c *logChecks) read(name string) {
	t, q := c.t, c.t.queueFor(name)
	err := q.checkLog(t.Ctx)
	t.mu.Lock()
	defer t.mu.Unlock()
	if err == nil && c.pending && !q.reading.listed {
		t.mu.Unlock()
		var prepared []participants.Branch
		prepared, err = q.listPrepared(t.Ctx)
		t.mu.Lock()
		q.reading.listed, q.reading.prepared = err == nil || errors.Is(err, errors.ErrUnsupported), nil
		for _, b := range prepared {
			if _, known := t.View.Transaction(b.TxID); !known && t.live[b.TxID] == nil {
				q.reading.prepared = append(q.reading.prepared, b.TxID)
			}
		}
	}
	if q.reading.failure = ""; err != nil && !t.Paused(name) && t.Ctx.Err() == nil {
		q.reading.failure = leader.TruncateDetail(err.Error()) // Status shows it, and the orphan scan warns about the database.
	}
}

// unchecked returns the databases whose required check has not passed.
func (c *logChecks) unchecked() []string {
	return slices.DeleteFunc(c.t.DatabaseNames(), func(name string) bool {
		return !c.checkOf(name).Required() || c.t.queueFor(name).reading.checked.Load()
	})
}

// review logs which checks have passed, so that the next leader need not repeat them.
func (c *logChecks) review() (again bool) {
	t := c.t
	defer t.FollowHalt()
	if t.Halted || t.cfg.Recovery == nil {
		return t.cfg.Recovery != nil
	}
	left, state := c.unchecked(), t.recoveryState()
	t.mu.Lock()
	c.pending = c.pending && len(left) > 0
	// A database that hangs must not make every later leader repeat the other checks.
	ready := c.attempted || time.Since(t.Began) >= leader.MaxWait
	t.mu.Unlock()
	same := slices.EqualFunc(left, state.Unchecked, func(name string, u txn.Unchecked) bool { return name == u.Participant })
	if ready && state.Restarted != 0 && (state.Checked != t.Epoch || !same) {
		_ = t.cfg.Recovery.Record(t.Ctx, t.Epoch, txn.ConfirmLog{Unreachable: left}) // After an error, the next review tries again.
	}
	return true
}

// findStrays reports unknown commits while the cluster runs. It leaves idle databases on a crowded server alone.
func (c *logChecks) findStrays() (again bool) {
	t := c.t
	if t.recoveryState().Checked == t.Epoch {
		leader.ForEach(t.Ctx, t.DatabaseNames(), func(name string) {
			if q := t.queueFor(name); !t.pool.Pacing(name).Paced && q.checkLog(t.Ctx) == nil {
				_ = c.findStraysAt(t.Ctx, q) // The orphan scan warns about a database that fails.
			}
		})
	}
	return t.cfg.Recovery != nil
}

func (c *logChecks) findStraysAt(ctx context.Context, q *participantQueue) error {
	t := c.t
	t.mu.Lock()
	w, _ := t.witness(q.name, t.View.Cluster())
	t.mu.Unlock()
	if w.Unscanned { // Its unknown commits are for the scan to adopt.
		return nil
	}
	err := c.run(ctx, q, recovery.NewStrayCheck(t.View.Cluster(), t.recoveryState(), q.name, t.log.Now(), !q.reading.strayed.Load()))
	if err == nil {
		q.reading.strayed.Store(true)
	}
	return err
}
