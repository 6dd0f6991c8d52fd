package reconcile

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

// logChecks compares the log with the databases during one term.
type logChecks struct {
	// Set once by startLogChecks, from the state at the start of the term.
	cluster    txn.Cluster
	state      txn.Recovery
	registered []string // the databases, sorted
	dormant    bool     // see mayBeCopy

	unread atomic.Value // the result of UnreadDatabases

	// guarded by Job.mu
	pending   bool // a database of the start of the term may not have passed its required check
	attempted bool // each of those checks has passed or failed once
	used      bool // a request has been admitted
}

// reading is what one term has learned of a database. It is guarded by Job.mu, except for the atomic fields.
type reading struct {
	checked  atomic.Bool // see checkLog
	claimed  atomic.Bool // see Claim
	strayed  atomic.Bool // it has been searched for stray rows
	trusted  bool        // checkedWitness has no doubts about it
	failure  string      // the error of its last check
	listed   bool        // prepared is set
	prepared []txn.TxID  // see recovery.Witness
}

func (j *Job) startLogChecks() {
	c := &j.checks
	c.cluster, c.state, c.registered = j.View.Cluster(), j.recoveryState(), j.DatabaseNames()
	c.dormant = c.state.Stopped != 0 && (c.state.Checked != j.Epoch || !j.state.BeganSince(c.state.Restarted))
	c.pending = slices.ContainsFunc(c.registered, func(name string) bool { return j.checkOf(name).Required() })
}

// checkedWitness returns what the checks have shown of a database. mu is held.
func (j *Job) checkedWitness(q *participant) recovery.Witness {
	w, state := recovery.Witness{Name: q.name}, j.recoveryState()
	if j.warnOnly {
		return w
	}
	if max(state.UnreadDismissed, state.Dismissed) <= state.Restarted {
		w.Unchecked = !q.reading.checked.Load() && j.checkOf(q.name).Required()
		if j.checks.pending {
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

// checkLog runs the participant's check if that is required and has not passed. Concurrent callers each run their
// own, so that they do not queue up behind a database that is down.
func (j *Job) checkLog(ctx context.Context, q *participant) error {
	if q.reading.checked.Load() {
		return nil
	}
	if check := j.checkOf(q.name); check.Required() && j.HasMarkers(q.name) {
		if err := j.runCheck(ctx, q, check); err != nil {
			return err
		}
	}
	q.reading.checked.Store(true)
	return nil
}

func (j *Job) checkOf(name string) recovery.Check {
	_, registered := slices.BinarySearch(j.checks.registered, name)
	return recovery.NewCheck(j.checks.cluster, j.checks.state, name, registered)
}

// runCheck returns nil if the database may be used.
func (j *Job) runCheck(ctx context.Context, q *participant, check recovery.Check) error {
	var undecided []participants.Marker // These may be much older than the newest rows.
	for tx := range j.View.Open {
		if !check.Required() {
			break
		}
		if n := tx.Branch(q.name); n > 0 && !tx.State.Decided() && tx.Staged.Epoch < j.Epoch {
			undecided = append(undecided, participants.Marker{TxID: tx.ID, Number: n})
		}
	}
	page, err := j.readMarkers(ctx, q, check.Query(j.View.ClusterID(), j.View.Cluster()), undecided...)
	if _, found := check.Judge(j.View, page.Rows); err != nil || !found {
		return err
	}
	if err := j.Log.Barrier(ctx); err != nil {
		return err
	}
	if finding, found := check.Judge(j.View, page.Rows); found {
		err = j.recordFinding(ctx, q, finding)
	}
	if j.View.Cluster().Halted {
		return txn.HaltedError{}
	}
	return err
}

// recordFinding logs a finding. Another copy of the cluster halts this one only if it is idle, because stray rows can look the same.
func (j *Job) recordFinding(ctx context.Context, q *participant, f txn.Finding) (err error) {
	halt := f.LostSince != 0
	if !halt {
		if f, err = j.attributeStrays(ctx, q, f); err != nil {
			return err
		}
		halt = f.LostSince != 0 && j.idle()
	}
	err = j.report(ctx, f, halt)
	defer j.askAgain()
	j.mu.Lock()
	defer j.mu.Unlock()
	if q.reading.trusted = false; f.LostSince != 0 {
		q.reading.claimed.Store(false)
	}
	return err
}

// readMarkers reads a page, and adds some other branches to it. It asks for the status of those that have none,
// unless the log has their decision and the row can add nothing to it.
func (j *Job) readMarkers(ctx context.Context, q *participant, query participants.MarkerQuery, others ...participants.Marker) (page participants.MarkerPage, err error) {
	if j.isBeingRestored(q) {
		return page, txn.PausedError(q.name)
	}
	err = j.withMarkers(ctx, q, func(ctx context.Context, reader participants.MarkerReader) (err error) {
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
			if tx, known := j.View.Transaction(row.TxID); !known || !tx.State.Decided() || query.Aborts && (tx.Tombstone() || tx.Decision() == txn.Abort) {
				unknown = append(unknown, &page.Rows[i])
			}
		}
	}
	for rows := range slices.Chunk(unknown, participants.MaxCheckedCommits) {
		ids := make([]txn.BranchID, len(rows))
		for i, row := range rows {
			ids[i] = txn.BranchID{ID: row.TxID, Branch: row.Number}
		}
		statuses, err := j.commits.Statuses(ctx, q.name, ids, true)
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
// asked for them to be read.
func (j *Job) isBeingRestored(q *participant) bool {
	return j.Paused(q.name) && j.commits.KeepsChecking(q.name) && !j.pool.Get(q.name).Connected()
}

var errNoMarkers = fmt.Errorf("the driver cannot list its marker rows: %w", errors.ErrUnsupported)

// withMarkers makes a call to a database. Without a deadline of the caller, it gets that of a delivery.
func (j *Job) withMarkers(ctx context.Context, q *participant, call func(context.Context, participants.MarkerReader) error) error {
	if _, limited := ctx.Deadline(); !limited {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, j.DeliveryTimeout)
		defer cancel()
	}
	return j.pool.Get(q.name).Call(ctx, func(p participants.Participant) error {
		reader, ok := p.(participants.MarkerReader)
		if !ok {
			return errNoMarkers
		}
		return call(ctx, reader)
	})
}

// ReportConflict records that a member has applied an entry that contradicts this leader's log, and halts the
// cluster unless Config.WarnOnly is set. It requires Config.State, and returns the errors of the log.
func (a API) ReportConflict(ctx context.Context, node string, index, term uint64) error {
	j := a()
	if j == nil {
		return leader.ErrNotLeader
	}
	// The member cannot say when the two logs parted. The databases' checks have covered the earlier restarts.
	state := j.recoveryState()
	since := state.Stopped
	for _, u := range state.Unchecked {
		since = min(since, u.Since)
	}
	return j.report(ctx, txn.Finding{Node: node, Index: index, Term: term, LostSince: max(since, j.View.Cluster().Expired(), 1)}, true)
}

func (j *Job) report(ctx context.Context, f txn.Finding, halt bool) error {
	if f.Node != "" {
		j.Logger.Error("a member has committed entries that this log lacks; see decree status", "member", f.Node, "index", f.Index, "term", f.Term)
	} else {
		j.Logger.Error("a database has commits that the log lacks; see decree status", "participant", f.Participant, "commits", f.Commits, "newest", f.Newest)
	}
	defer j.followHalt()
	return j.state.Record(ctx, j.Epoch, txn.ReportFinding{Finding: f, Halt: halt && !j.warnOnly})
}

// FollowHalt makes the leader stop or resume its work if the cluster has just halted, or an operator has dismissed a halt
// or a wait. Otherwise it notices that within a second.
func (a API) FollowHalt() {
	if j := a(); j != nil {
		j.followHalt()
	}
}

func (j *Job) followHalt() {
	if j.Halted != j.View.Cluster().Halted {
		j.Restart()
	} else {
		j.askAgain()
	}
}

// runRequired runs the required checks of all databases, or of one, and reports whether any has yet to pass.
func (j *Job) runRequired(only string) (more bool) {
	defer j.askAgain()
	if only != "" {
		j.readDatabase(only)
		return false
	}
	leader.ForEach(j.Ctx, j.unchecked(), j.readDatabase)
	if j.Ctx.Err() != nil {
		return false
	}
	j.mu.Lock()
	j.checks.attempted = true
	j.mu.Unlock()
	j.review()
	return j.state != nil // A database may be registered later.
}

// readDatabase runs a database's check. While other checks are pending, it also notes the unknown prepared branches.
func (j *Job) readDatabase(name string) {
	q := j.participant(name)
	err := j.checkLog(j.Ctx, q)
	j.mu.Lock()
	list := err == nil && j.checks.pending && !q.reading.listed
	j.mu.Unlock()
	var unknown []txn.TxID
	if list {
		var prepared []participants.Branch
		prepared, err = j.ListPrepared(j.Ctx, name)
		for _, b := range prepared {
			if !j.isKnown(b.TxID) {
				unknown = append(unknown, b.TxID)
			}
		}
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if list {
		q.reading.listed, q.reading.prepared = err == nil || errors.Is(err, errors.ErrUnsupported), unknown
	}
	if q.reading.failure = ""; err != nil && !j.Paused(name) && j.Ctx.Err() == nil {
		q.reading.failure = leader.TruncateDetail(err.Error()) // Status shows it, and the orphan scan warns about the database.
	}
}

// unchecked returns the databases whose required check has not passed.
func (j *Job) unchecked() []string {
	return slices.DeleteFunc(j.DatabaseNames(), func(name string) bool {
		return !j.checkOf(name).Required() || j.participant(name).reading.checked.Load()
	})
}

// review logs which checks have passed, so that the next leader need not repeat them.
func (j *Job) review() (again bool) {
	defer j.followHalt()
	if j.Halted || j.state == nil {
		return j.state != nil
	}
	left, state := j.unchecked(), j.recoveryState()
	j.mu.Lock()
	j.checks.pending = j.checks.pending && len(left) > 0
	// A database that hangs must not make every later leader repeat the other checks.
	ready := j.checks.attempted || time.Since(j.Began) >= leader.MaxWait
	j.mu.Unlock()
	same := slices.EqualFunc(left, state.Unchecked, func(name string, u txn.Unchecked) bool { return name == u.Participant })
	if ready && state.Restarted != 0 && (state.Checked != j.Epoch || !same) {
		_ = j.state.Record(j.Ctx, j.Epoch, txn.ConfirmLog{Unreachable: left}) // After an error, the next review tries again.
	}
	return true
}

// findStrays reports unknown commits while the cluster runs. It leaves idle databases on a crowded server alone.
func (j *Job) findStrays() (again bool) {
	if j.recoveryState().Checked == j.Epoch {
		leader.ForEach(j.Ctx, j.DatabaseNames(), func(name string) {
			if q := j.participant(name); !j.pool.Pacing(name).Paced && j.checkLog(j.Ctx, q) == nil {
				_ = j.findStraysAt(j.Ctx, q) // The orphan scan warns about a database that fails.
			}
		})
	}
	return j.state != nil
}

func (j *Job) findStraysAt(ctx context.Context, q *participant) error {
	j.mu.Lock()
	w, _ := j.witness(q.name, j.View.Cluster())
	j.mu.Unlock()
	if w.Unscanned { // Its unknown commits are for the scan to adopt.
		return nil
	}
	err := j.runCheck(ctx, q, recovery.NewStrayCheck(j.View.Cluster(), j.recoveryState(), q.name, j.Log.Now(), !q.reading.strayed.Load()))
	if err == nil {
		q.reading.strayed.Store(true)
	}
	return err
}
