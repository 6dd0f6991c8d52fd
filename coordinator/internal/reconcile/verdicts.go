package reconcile

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/commitcheck"
	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/coordinator/internal/recovery"
	"github.com/decree-tx/decree/fsm/txn"
)

// This file asks recovery.Knowledge.Judge before the leader logs an abort or runs a request (R19). Job.mu is held
// in the unexported functions, unless a comment says otherwise.

// keyLog implements recovery.KeyLog.
type keyLog struct{ j *Job }

func (l keyLog) Cluster() txn.Cluster { return l.j.View.Cluster() }

func (l keyLog) Transaction(id txn.TxID) (*txn.Transaction, bool) { return l.j.View.Transaction(id) }

func (l keyLog) ForgottenRun(owner txn.Owner, key string) *txn.Transaction {
	if l.j.state == nil || l.Cluster().Restored == (txn.Restored{}) {
		return nil
	}
	return l.j.state.ForgottenRun(owner, key)
}

// knowledge returns what is known of the databases that matter to a question.
func (j *Job) knowledge(q recovery.Question) recovery.Knowledge {
	k, cluster, all := recovery.Knowledge{Log: keyLog{j}}, j.View.Cluster(), !q.Limited
	for i := range q.At {
		if w, doubted := j.witness(q.At[i].Participant, cluster); doubted {
			k.Witnesses = append(k.Witnesses, w)
			all = all || w.Unlisted || len(w.Prepared) > 0
		}
	}
	if all {
		k.Witnesses = j.witnesses()
	}
	if len(k.Witnesses) > 0 || q.Unused {
		k.Restarted = j.recoveryState().Restarted
	}
	return k
}

// witnesses returns the databases that may have commits that the log lacks, sorted by name.
func (j *Job) witnesses() (all []recovery.Witness) {
	for _, name := range j.DatabaseNames() {
		if w, doubted := j.witness(name, j.View.Cluster()); doubted {
			all = append(all, w)
		}
	}
	return all
}

// witness reports false for a participant that has no commit that the log lacks, or is not a database.
func (j *Job) witness(name string, cluster txn.Cluster) (w recovery.Witness, doubted bool) {
	q := j.known(name)
	if q != nil && q.reading.trusted && !j.awaitsScan(q, cluster) {
		return w, false
	}
	if _, registered := j.View.Participant(name); !registered {
		return w, false
	}
	if q = j.participant(name); j.HasMarkers(name) {
		w = j.checkedWitness(q)
	}
	q.reading.trusted = w.Doubts == recovery.Doubts{} && len(w.Prepared) == 0
	if j.awaitsScan(q, cluster) {
		w.Unfenced = j.progressAt(name, j.scope(q)).readToEnd
		w.Unscanned = !w.Unfenced
	}
	return w, !q.reading.trusted || w.Unfenced || w.Unscanned
}

// judge answers a question. If the answer is unknown, it starts the read that may change that.
func (j *Job) judge(q recovery.Question) recovery.Verdict {
	v := j.knowledge(q).Judge(q)
	if w := v.Witness; w.Unchecked || w.Unlisted {
		j.request(recovery.Job{Kind: recovery.Checks, Participant: w.Name})
	} else if w.Unscanned || w.Unfenced {
		j.hurry(recovery.Job{Kind: recovery.Markers})
	}
	return v
}

// unreadError is [leader.ErrOutcomeUnknown] for an outcome that depends on a database. It does not name that database, which the
// caller may not be allowed to see.
type unreadError struct{}

func (unreadError) Error() string {
	return "a database may have commits that the log lacks; send the request again later, and run decree status for the command that ends the wait"
}

func (unreadError) Unwrap() error { return leader.ErrOutcomeUnknown }

var errUnread error = unreadError{}

// CheckUncommitted returns an error if it is unknown whether a txid or key has committed, or if a forgotten run of the
// key has. A txid that the log has as committed passes, because the state machine keeps its decision.
// The term calls it with its lock held.
func (j *Job) CheckUncommitted(q recovery.Question) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.checkUncommitted(q)
}

func (j *Job) checkUncommitted(q recovery.Question) error {
	v := j.judge(q)
	if err := forgottenRun(q, v); err != nil || v.Answer != recovery.Unknown {
		return err
	}
	return j.WorthWaiting(errUnread)
}

func forgottenRun(q recovery.Question, v recovery.Verdict) error {
	if q.Key == "" || v.Run == nil {
		return nil
	}
	return v.Run.KeyError()
}

// runOf asks whether the content of a request has committed under its key or txid.
func runOf(s txn.Stage) recovery.Question {
	return recovery.Question{ID: s.ID, Owner: s.Owner, Key: s.Key, Limited: true, At: s.Branches}
}

// CheckNewTxID returns an error unless a request without a key may run. running means that an application has started
// the branches. The term calls it with its lock held.
func (j *Job) CheckNewTxID(s txn.Stage, running bool) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	q, old := runOf(s), s.ID.Time() <= j.checks.state.Restarted
	switch {
	case old: // BUSY would make a block roll its branches back.
		q.Limited = len(s.Branches) > 0
		return j.checkUncommitted(q)
	case running: // Only a drive can free their locks. It cannot commit before its databases have been checked.
		return nil
	}
	return j.checkRun(q)
}

// checkRun returns an error unless a request may run its branches. An unknown answer is a BusyError.
func (j *Job) checkRun(q recovery.Question) error {
	v := j.judge(q)
	if err := forgottenRun(q, v); err != nil || v.Answer != recovery.Unknown {
		return err
	}
	busy := &leader.BusyError{What: "an earlier attempt is still prepared, and a database that may show its outcome", RetryAfter: time.Second}
	for _, b := range q.At {
		if _, registered := j.View.Participant(b.Participant); registered {
			j.participant(b.Participant).requested = true // The scan may now fence it.
		}
		if b.Participant == v.Witness.Name {
			busy.What, busy.Participant = fmt.Sprintf("%q", b.Participant), b.Participant
		}
	}
	switch w := v.Witness; {
	case busy.Participant != "" && j.Paused(w.Name):
		return j.CheckPaused(q.At...)
	case w.Shared:
		busy.What += " is in use by another copy of this cluster"
	case w.Unchecked || w.Unlisted:
		busy.What += " has not been read since the cluster restarted"
	case w.Unscanned || w.Unfenced:
		busy.What += " has not been read since the cluster was restored"
	default:
		busy.What += " has a commit of this request that the log lacks"
	}
	busy.What += " (see decree status)"
	return j.WorthWaiting(busy)
}

// CheckAbort is CheckUncommitted for a command that may abort a transaction. The term calls it with its lock held.
func (j *Job) CheckAbort(command txn.Command) error {
	switch c := command.(type) {
	case txn.Decide:
		if c.Decision != txn.Abort {
			return nil
		}
	case txn.Presume:
	default:
		return nil
	}
	return j.CheckUncommitted(recovery.Question{ID: command.Transaction()})
}

// checkOrphan returns an error if an unknown txid that is prepared at a participant must not be presumed aborted. It takes mu.
func (j *Job) checkOrphan(q *participant, id txn.TxID) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	question := recovery.Question{ID: id, Unused: j.unused(q)}
	switch v := j.judge(question); {
	case v.Answer != recovery.Unknown:
		return nil
	case v.Witness.Name == "":
		return waitingOrphan("no request has used the participant since the cluster restarted, so another copy of the cluster may have prepared it " +
			"(if there is none, run decree tx abort " + id.String() + ")")
	}
	return errOrphanUnread
}

const errOrphanUnread waitingOrphan = "a database may have commits that the log lacks, so its outcome is unknown"

// waitingOrphan is the reason for which an orphan stays prepared until more is known.
type waitingOrphan string

func (e waitingOrphan) Error() string { return string(e) }

// askAgain updates the status, and has the term repeat the questions that are waiting, after the job has learned
// something. It takes mu.
func (j *Job) askAgain() {
	if j.Ctx.Err() != nil {
		return
	}
	j.mu.Lock()
	j.checks.unread.Store(j.unreadDatabases())
	j.mu.Unlock()
	j.term.Reconsider()
}

// AwaitVerdict waits briefly until an unknown txid may be reported as such. It takes mu.
func (j *Job) AwaitVerdict(ctx context.Context, id txn.TxID) error {
	for began := time.Now(); ; {
		err := leader.ErrNotLeader
		if !j.HasEnded() {
			err = j.CheckUncommitted(recovery.Question{ID: id})
		}
		if !leader.AwaitChange(ctx, err, began, 0) {
			return err
		}
	}
}

// UnreadDatabase is a database that keeps some outcomes unknown.
type UnreadDatabase struct {
	Participant string
	Paused      bool
	Shared      bool   // another copy of this cluster commits there
	Error       string // why its last check has failed
}

// UnreadDatabases returns the databases that could not be read since the last full restart, and those that another
// copy of the cluster uses. It is nil on a follower, can be a second old, and does not block.
func (a API) UnreadDatabases() []UnreadDatabase {
	if j := a(); j != nil && !j.Halted {
		all, _ := j.checks.unread.Load().([]UnreadDatabase)
		return all
	}
	return nil
}

func (j *Job) unreadDatabases() (all []UnreadDatabase) {
	for _, w := range j.witnesses() {
		if w.Shared || w.Unchecked {
			all = append(all, UnreadDatabase{Participant: w.Name, Paused: j.Paused(w.Name), Shared: w.Shared, Error: j.participant(w.Name).reading.failure})
		}
	}
	// A check that has neither passed nor failed yet is no trouble.
	return slices.DeleteFunc(all, func(d UnreadDatabase) bool { return d == UnreadDatabase{Participant: d.Participant} })
}

// CheckComplete compares a database with the log, and returns an error that wraps ErrUnverified if that fails or
// another copy of the cluster commits there. The caller must have connected to a paused one. It takes mu.
func (j *Job) CheckComplete(ctx context.Context, name string) error {
	defer j.askAgain()
	if err := j.checkLog(ctx, j.participant(name)); err != nil {
		return fmt.Errorf("%w of %s: %s", commitcheck.ErrUnverified, name, err.Error())
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.judge(recovery.Question{Limited: true, At: []txn.Branch{{Participant: name}}}).Witness.Shared {
		return fmt.Errorf("%w of %s: %s", commitcheck.ErrUnverified, name, errShared.Error())
	}
	return nil
}

// CheckRead returns an error that wraps ErrUnverified if a participant is a database that has not been read since the last
// full restart and cannot be read now. Dropping its registration would end the wait for it without evidence. It takes mu.
func (a API) CheckRead(ctx context.Context, name string) error {
	j, ctx, done, err := leader.Enter(ctx, a())
	if err != nil {
		return err
	}
	defer done()
	j.mu.Lock()
	w, _ := j.witness(name, j.View.Cluster())
	j.mu.Unlock()
	if j.Halted || !w.Unchecked {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, leader.MaxWait)
	defer cancel()
	if j.checkLog(ctx, j.participant(name)) == nil {
		return nil
	}
	return fmt.Errorf("%w of %s: its database has not been read since all nodes restarted, and may have commits that the log lacks; "+
		"bring it back, or accept that they may be aborted or repeated with decree cluster dismiss unread", commitcheck.ErrUnverified, name)
}
