package coordinator

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/coordinator/internal/recovery"
	"github.com/decree-tx/decree/fsm/txn"
)

// This file asks recovery.Knowledge.Judge before the leader logs an abort or runs a request (R19). term.mu is held
// unless a comment says otherwise.

// keyLog implements recovery.KeyLog.
type keyLog struct{ t *term }

func (l keyLog) Cluster() txn.Cluster { return l.t.View.Cluster() }

func (l keyLog) Transaction(id txn.TxID) (*txn.Transaction, bool) { return l.t.View.Transaction(id) }

func (l keyLog) ForgottenRun(owner txn.Owner, key string) *txn.Transaction {
	if l.t.cfg.Recovery == nil || l.Cluster().Restored == (txn.Restored{}) {
		return nil
	}
	return l.t.cfg.Recovery.ForgottenRun(owner, key)
}

// knowledge returns what is known of the databases that matter to a question.
func (t *term) knowledge(q recovery.Question) recovery.Knowledge {
	k, cluster, all := recovery.Knowledge{Log: keyLog{t}}, t.View.Cluster(), !q.Limited
	for i := range q.At {
		if w, doubted := t.witness(q.At[i].Participant, cluster); doubted {
			k.Witnesses = append(k.Witnesses, w)
			all = all || w.Unlisted || len(w.Prepared) > 0
		}
	}
	if all {
		k.Witnesses = t.witnesses()
	}
	if len(k.Witnesses) > 0 || q.Unused {
		k.Restarted = t.recoveryState().Restarted
	}
	return k
}

// witnesses returns the databases that may have commits that the log lacks, sorted by name.
func (t *term) witnesses() (all []recovery.Witness) {
	for _, name := range t.DatabaseNames() {
		if w, doubted := t.witness(name, t.View.Cluster()); doubted {
			all = append(all, w)
		}
	}
	return all
}

// witness reports false for a participant that has no commit that the log lacks, or is not a database.
func (t *term) witness(name string, cluster txn.Cluster) (w recovery.Witness, doubted bool) {
	q := t.queues[name]
	if q != nil && q.reading.trusted && !q.awaitsScan(cluster) {
		return w, false
	}
	if _, registered := t.View.Participant(name); !registered {
		return w, false
	}
	if q = t.queue(name); t.HasMarkers(name) {
		w = t.logChecks.witness(q)
	}
	q.reading.trusted = w.Doubts == recovery.Doubts{} && len(w.Prepared) == 0
	if q.awaitsScan(cluster) {
		w.Unfenced = t.markers.at(name, q.scope()).readToEnd
		w.Unscanned = !w.Unfenced
	}
	return w, !q.reading.trusted || w.Unfenced || w.Unscanned
}

// judge answers a question. If the answer is unknown, it starts the read that may change that.
func (t *term) judge(q recovery.Question) recovery.Verdict {
	v := t.knowledge(q).Judge(q)
	if w := v.Witness; w.Unchecked || w.Unlisted {
		t.scans.request(recovery.Job{Kind: recovery.Checks, Participant: w.Name})
	} else if w.Unscanned || w.Unfenced {
		t.scans.hurry(recovery.Job{Kind: recovery.Markers})
	}
	return v
}

// unreadError is [ErrOutcomeUnknown] for an outcome that depends on a database. It does not name that database, which the
// caller may not be allowed to see.
type unreadError struct{}

func (unreadError) Error() string {
	return "a database may have commits that the log lacks; send the request again later, and run decree status for the command that ends the wait"
}

func (unreadError) Unwrap() error { return ErrOutcomeUnknown }

var errUnread error = unreadError{}

// checkUncommitted returns an error if it is unknown whether a txid or key has committed, or if a forgotten run of the
// key has. A txid that the log has as committed passes, because the state machine keeps its decision.
func (t *term) checkUncommitted(q recovery.Question) error {
	v := t.judge(q)
	if err := forgottenRun(q, v); err != nil || v.Answer != recovery.Unknown {
		return err
	}
	return t.WorthWaiting(errUnread)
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

// checkNewTxID is checkRun for a request without a key. running means that an application has started the branches.
func (t *term) checkNewTxID(s txn.Stage, running bool) error {
	q, old := runOf(s), s.ID.Time() <= t.logChecks.state.Restarted
	switch {
	case old: // BUSY would make a block roll its branches back.
		q.Limited = len(s.Branches) > 0
		return t.checkUncommitted(q)
	case running: // Only a drive can free their locks. It cannot commit before its databases have been checked.
		return nil
	}
	return t.checkRun(q)
}

// checkRun returns an error unless a request may run its branches. An unknown answer is a BusyError.
func (t *term) checkRun(q recovery.Question) error {
	v := t.judge(q)
	if err := forgottenRun(q, v); err != nil || v.Answer != recovery.Unknown {
		return err
	}
	busy := &BusyError{What: "an earlier attempt is still prepared, and a database that may show its outcome", RetryAfter: time.Second}
	for _, b := range q.At {
		if _, registered := t.View.Participant(b.Participant); registered {
			t.queue(b.Participant).requested = true // The scan may now fence it.
		}
		if b.Participant == v.Witness.Name {
			busy.What, busy.Participant = fmt.Sprintf("%q", b.Participant), b.Participant
		}
	}
	switch w := v.Witness; {
	case busy.Participant != "" && t.Paused(w.Name):
		return t.CheckPaused(q.At...)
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
	return t.WorthWaiting(busy)
}

// checkAbort is checkUncommitted for a command that may abort a transaction.
func (t *term) checkAbort(command txn.Command) error {
	switch c := command.(type) {
	case txn.Decide:
		if c.Decision != txn.Abort {
			return nil
		}
	case txn.Presume:
	default:
		return nil
	}
	return t.checkUncommitted(recovery.Question{ID: command.Transaction()})
}

// checkOrphan returns an error if an unknown txid that is prepared at a participant must not be presumed aborted. It takes mu.
func (q *participantQueue) checkOrphan(id txn.TxID) error {
	q.t.mu.Lock()
	defer q.t.mu.Unlock()
	question := recovery.Question{ID: id, Unused: q.unused()}
	switch v := q.t.judge(question); {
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

// delayAbort keeps the abort of a transaction that an earlier leader began until its answer is known, and reports
// whether it has done so. Admission has asked about the others.
func (d *txDrive) delayAbort(c txn.Command) bool {
	if tx := d.Transaction(); tx == nil || tx.Staged.Epoch == d.t.Epoch || d.t.checkAbort(c) == nil {
		return false
	}
	d.t.delayedAborts = append(d.t.delayedAborts, func() { d.write(c) })
	return true
}

// askAgain repeats the questions that are waiting, and updates the status, after the leader has learned something. It takes mu.
func (t *term) askAgain() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ended || t.Ctx.Err() != nil {
		return
	}
	t.logChecks.unread.Store(t.unreadDatabases())
	t.WakeWaiters()
	delayed := t.delayedAborts
	t.delayedAborts = nil
	for _, propose := range delayed {
		propose()
	}
}

// awaitVerdict waits briefly until an unknown txid may be reported as such. It takes mu.
func (t *term) awaitVerdict(ctx context.Context, id txn.TxID) error {
	for began := time.Now(); ; {
		t.mu.Lock()
		err := ErrNotLeader
		if !t.ended {
			err = t.checkUncommitted(recovery.Question{ID: id})
		}
		t.mu.Unlock()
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
func (c *Coordinator) UnreadDatabases() []UnreadDatabase {
	if t := c.current(); t != nil && !t.Halted {
		all, _ := t.logChecks.unread.Load().([]UnreadDatabase)
		return all
	}
	return nil
}

func (t *term) unreadDatabases() (all []UnreadDatabase) {
	for _, w := range t.witnesses() {
		if w.Shared || w.Unchecked {
			all = append(all, UnreadDatabase{Participant: w.Name, Paused: t.Paused(w.Name), Shared: w.Shared, Error: t.queue(w.Name).reading.failure})
		}
	}
	// A check that has neither passed nor failed yet is no trouble.
	return slices.DeleteFunc(all, func(d UnreadDatabase) bool { return d == UnreadDatabase{Participant: d.Participant} })
}

// checkComplete compares a database with the log, and returns an error that wraps ErrUnverified if that fails or
// another copy of the cluster commits there. The caller must have connected to a paused one. It takes mu.
func (t *term) checkComplete(ctx context.Context, name string) error {
	defer t.askAgain()
	if err := t.queueFor(name).checkLog(ctx); err != nil {
		return fmt.Errorf("%w of %s: %s", ErrUnverified, name, err.Error())
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.judge(recovery.Question{Limited: true, At: []txn.Branch{{Participant: name}}}).Witness.Shared {
		return fmt.Errorf("%w of %s: %s", ErrUnverified, name, errShared.Error())
	}
	return nil
}

// CheckRead returns an error that wraps ErrUnverified if a participant is a database that has not been read since the last
// full restart and cannot be read now. Dropping its registration would end the wait for it without evidence. It takes mu.
func (c *Coordinator) CheckRead(ctx context.Context, name string) error {
	t, ctx, done, err := leader.Enter(ctx, c.current())
	if err != nil {
		return err
	}
	defer done()
	t.mu.Lock()
	w, _ := t.witness(name, t.View.Cluster())
	t.mu.Unlock()
	if t.Halted || !w.Unchecked {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, leader.MaxWait)
	defer cancel()
	if t.queueFor(name).checkLog(ctx) == nil {
		return nil
	}
	return fmt.Errorf("%w of %s: its database has not been read since all nodes restarted, and may have commits that the log lacks; "+
		"bring it back, or accept that they may be aborted or repeated with decree cluster dismiss unread", ErrUnverified, name)
}
