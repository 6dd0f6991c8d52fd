package drive_test

// The simulator's leader wraps drive.Drive as package coordinator does, but without goroutines or queue limits.
// The drive makes every decision.

import (
	"errors"
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/drive"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// leader is the leader of one term.
type leader struct {
	w     *world
	epoch uint64
	since txn.Time // when the epoch was opened,
	base  txn.Time // and cluster time then
	// states is what a deposed leader had applied. It is nil for the current leader, which has applied
	// everything.
	states  map[txn.TxID]*txn.Transaction
	cluster txn.Cluster

	dead  bool // the process has crashed
	ended bool // it knows that its term is over

	contention drive.Contention
	watches    map[*resource]*lockWatch

	queue        []proposal
	unanswered   []*entry // sent, and their proposers not yet notified; in log order
	inFlight     []*entry // proposed and not committed, in order
	lastCommitAt txn.Time // when the last of inFlight commits

	drives         []*txDrive // oldest first
	stopped        []*txDrive
	members        []*txDrive         // waiting for a batch
	held           []*txn.Transaction // in doubt since before a restore
	barrierPending bool
	inquiries      []func() // fail the callers' requests if the leader stops
}

// txDrive is a drive.Drive with its waiting clients.
type txDrive struct {
	*drive.Drive
	id             txn.TxID
	known          *txn.Transaction
	failure        error
	waiters        []waiter
	tries          int
	firstReceiptAt txn.Time
	flushing       bool
	members        []*txDrive // of a batch
}

// answer is the response to a caller.
type answer struct {
	tx        *txn.Transaction
	delivered bool
	err       error
}

// milestone is the point in a transaction that a caller waits for.
type milestone uint8

const (
	untilStaged milestone = iota
	untilDecided
	untilDelivered
)

type waiter struct {
	until milestone
	reply func(answer)
}

func newLeader(w *world) *leader {
	return &leader{w: w, epoch: w.cluster.Epoch, since: w.now, base: w.cluster.Now, watches: map[*resource]*lockWatch{}}
}

func (l *leader) clock() txn.Time { return l.base.Add(l.w.now.Sub(l.since)) }

func (l *leader) view(id txn.TxID) *txn.Transaction {
	if l.states != nil {
		return l.states[id]
	}
	return l.w.states[id]
}

// horizon returns the horizon to send to a participant. It never passes a transaction that is still pending
// there, because the participant forgets branches older than the horizon.
func (l *leader) horizon(r *resource) txn.Time {
	h := l.w.cluster.Horizon
	if l.states != nil {
		h = l.cluster.Horizon
	}
	for _, d := range l.drives {
		if l.owes(d, r) {
			h = min(h, d.id.Time())
		}
	}
	for _, tx := range l.held {
		if tx.Branch(r.name) != 0 && l.inDoubt(l.view(tx.ID)) {
			h = min(h, tx.ID.Time())
		}
	}
	return h
}

func (l *leader) owes(d *txDrive, r *resource) bool {
	for _, b := range d.Branches() {
		if b.Participant == r.name {
			return !d.Decided() || b.Owed()
		}
	}
	return false
}

func (l *leader) over() bool { return l.dead || l.ended }

// takeOver resumes every unfinished transaction (R13), and starts the orphan scans.
func (l *leader) takeOver() {
	for _, id := range slices.Clone(l.w.open) {
		if tx := l.w.states[id]; l.inDoubt(tx) {
			l.held = append(l.held, tx)
		} else {
			l.resume(tx)
		}
	}
	for _, r := range l.w.resources {
		if r.canList {
			l.w.after(orphanGrace+l.w.latency(), func() { l.scan(r) })
		}
	}
}

// stepDown stops a leader that has learned that its term is over.
func (l *leader) stepDown() {
	if l.over() {
		return
	}
	l.ended = true
	l.w.deposed = slices.DeleteFunc(l.w.deposed, func(o *leader) bool { return o == l })
	l.w.logf("--- epoch %d knows that it is over", l.epoch)
	l.failWaiters()
}

// failWaiters gives every waiting caller an unknown outcome. A lost connection to a crashed leader means the
// same.
func (l *leader) failWaiters() {
	for _, d := range l.drives {
		waiters := d.waiters
		d.waiters = nil
		for _, a := range waiters {
			a.reply(answer{err: errUnknown})
		}
	}
	for _, respond := range l.inquiries {
		respond()
	}
	l.inquiries = nil
}

func (l *leader) find(id txn.TxID) *txDrive {
	for _, d := range l.drives {
		if d.id == id {
			return d
		}
	}
	return nil
}

// lookup returns a transaction's drive, resuming it if necessary. For one that is finished or in doubt it
// returns the state instead, and for an unknown one it returns neither.
func (l *leader) lookup(id txn.TxID) (*txDrive, *txn.Transaction) {
	if d := l.find(id); d != nil {
		return d, nil
	}
	tx := l.view(id)
	if tx == nil || tx.State.Finished() || l.inDoubt(tx) {
		return nil, tx
	}
	return l.resume(tx), nil
}

// inDoubt reports whether only an operator may decide a transaction that is known.
func (l *leader) inDoubt(tx *txn.Transaction) bool { return tx != nil && l.w.cluster.Held(tx) }

func (l *leader) resume(tx *txn.Transaction) *txDrive {
	core, acts := drive.Policy{Contention: &l.contention}.Resume(tx, l.clock())
	return l.addDrive(tx.ID, core, acts)
}

func (l *leader) addDrive(id txn.TxID, core *drive.Drive, acts drive.Acts) *txDrive {
	d := &txDrive{Drive: core, id: id}
	l.drives = append(l.drives, d)
	if tx := d.Transaction(); tx != nil && !tx.State.Decided() {
		l.setDeadline(d, tx.Deadline().Sub(l.clock()))
	}
	l.execute(d, acts, nil)
	return d
}

func (l *leader) begin(s txn.Stage) *txDrive {
	eager := !slices.ContainsFunc(s.Branches, func(b txn.Branch) bool { return !l.w.resource(b.Participant).canList })
	l.contention.Advance(l.clock())
	core, acts := drive.Policy{Contention: &l.contention}.Open(s, eager)
	if l.w.hasBatches && eager && !s.Interactive && !l.w.chance(200) {
		core, acts = drive.Policy{Contention: &l.contention}.OpenMember(s)
	}
	d := &txDrive{Drive: core, id: s.ID}
	if d.AwaitsBatch() {
		l.join(d)
	}
	l.drives = append(l.drives, d)
	l.setDeadline(d, s.Timeout)
	l.execute(d, acts, nil)
	return d
}

func (l *leader) setDeadline(d *txDrive, left time.Duration) {
	l.w.after(max(left, 0), func() {
		if !l.over() {
			l.execute(d, d.RequestAbort(txn.TimeIsUp), nil)
		}
	})
}

// execute performs the acts that an event returned.
func (l *leader) execute(d *txDrive, a drive.Acts, err error) {
	l.catchUp(d)
	if a.Refused {
		d.fail(err)
	}
	if a.Propose != nil {
		l.propose(d, a.Propose)
	}
	for _, call := range a.Calls {
		l.enqueue(d, call, l.w.upTo(time.Millisecond))
	}
	switch a.End {
	case drive.AwaitBarrier:
		l.awaitBarrier(d)
	case drive.Release:
		l.removeDrive(d)
	}
}

func (l *leader) propose(d *txDrive, c txn.Command) {
	switch c.(type) {
	case txn.Decide, txn.CommitBatch:
		l.w.atStep(l, "the decision is proposed")
	case txn.Acknowledge:
		l.w.atStep(l, "receipts are proposed")
	}
	l.write(c, func(tx *txn.Transaction, err error) {
		if !l.over() {
			l.execute(d, d.OnOwnProposal(c, fateOf(err), tx, err), err)
			if _, ok := c.(txn.CommitBatch); ok {
				l.onBatchResult(d, fateOf(err))
			}
		}
	})
}

// command proposes a command that does not come from a drive, and notifies the transaction's drive if there is
// one.
func (l *leader) command(c txn.Command, done func(*txn.Transaction, error)) {
	l.write(c, func(tx *txn.Transaction, err error) {
		if l.over() {
			return
		}
		if d := l.find(c.Transaction()); d != nil {
			l.execute(d, d.OnOtherCommand(fateOf(err), tx), err)
		}
		done(tx, err)
	})
}

// catchUp notifies the waiting clients of a newly applied state.
func (l *leader) catchUp(d *txDrive) {
	tx := d.Transaction()
	if tx == nil || tx == d.known {
		return
	}
	if d.known == nil {
		l.w.atStep(l, "staging is applied")
	}
	if tx.State.Decided() && (d.known == nil || !d.known.State.Decided()) {
		l.w.atStep(l, "the decision is applied")
		if d.PreparedSequentially() {
			l.w.stats.sequential++
		}
	}
	d.known = tx
	d.notifyWaiters()
}

// notifyWaiters answers the clients whose milestone has been reached, or whose request has failed.
func (d *txDrive) notifyWaiters() {
	waiters := d.waiters
	d.waiters = nil // a reply may add a new waiter
	for _, a := range waiters {
		switch {
		case d.reached(a.until):
			a.reply(answer{tx: d.Transaction(), delivered: d.Delivered()})
		case d.failure != nil && !d.Decided():
			a.reply(answer{err: d.failure})
		default:
			d.waiters = append(d.waiters, a)
		}
	}
}

func (d *txDrive) reached(m milestone) bool {
	switch m {
	case untilStaged:
		return d.Transaction() != nil
	case untilDecided:
		return d.Decided()
	default:
		return d.Delivered()
	}
}

func (d *txDrive) await(until milestone, respond func(answer)) {
	d.waiters = append(d.waiters, waiter{until, respond})
	d.notifyWaiters()
}

func (d *txDrive) fail(err error) {
	if d.failure == nil {
		d.failure = err
		d.notifyWaiters()
	}
}

func (l *leader) removeDrive(d *txDrive) {
	l.drives = slices.DeleteFunc(l.drives, func(o *txDrive) bool { return o == d })
}

// awaitBarrier fails a stopped drive's clients, and resumes its transaction after a barrier (R5).
func (l *leader) awaitBarrier(d *txDrive) {
	d.fail(errUnknown)
	l.stopped = append(l.stopped, d)
	if !l.barrierPending {
		l.barrierPending = true
		l.barrier(l.resumeStopped)
	}
}

// barrier calls then after all committed entries are applied, if l is still the leader.
func (l *leader) barrier(then func()) {
	l.w.after(l.w.latency(), func() {
		if l.w.leader == l {
			then()
		}
	})
}

func (l *leader) resumeStopped() {
	l.barrierPending = false
	batch := l.stopped
	l.stopped = nil
	for _, old := range batch {
		if l.find(old.id) != old {
			continue
		}
		l.removeDrive(old)
		if core, acts := old.AfterBarrier(l.view(old.id), l.clock()); core != nil {
			l.addDrive(old.id, core, acts)
		}
	}
}

// branch builds the argument of a call to a participant.
func (l *leader) branch(r *resource, id txn.TxID, number int, digest txn.Digest) participants.Branch {
	return participants.Branch{Cluster: clusterID, TxID: id, Number: number, Epoch: l.epoch, Digest: digest, Horizon: l.horizon(r)}
}

// enqueue makes a call after a queueing delay, if the drive still wants it.
func (l *leader) enqueue(d *txDrive, call txn.Work, wait time.Duration) {
	l.w.after(wait, func() {
		b := d.Branches()
		if l.over() || !d.Wants(call) || call.Branch > len(b) {
			return
		}
		r := l.w.resource(b[call.Branch-1].Participant)
		switch {
		case call.Kind != txn.PrepareBranch:
			l.deliver(d, r, call)
		case d.Transaction() == nil && !r.canList: // must wait for the Stage entry (R4)
			l.enqueue(d, call, l.w.latency())
		default:
			l.prepare(d, r, call)
		}
	})
}

func (l *leader) prepare(d *txDrive, r *resource, call txn.Work) {
	w := l.w
	w.atStep(l, "a prepare is sent")
	if d.id.IsBatch() {
		w.violate("R18: %s is prepared a second time", w.name(d.id))
	}
	if d.Transaction() == nil && !r.canList {
		w.violate("R4: a prepare of %s was sent before staging, to %s which cannot list", w.name(d.id), r.name)
	}
	answered, sent, ended := false, w.now, l.watchPrepare(r)
	voted := func(vote participants.Vote, err error) {
		if answered || l.over() {
			return
		}
		answered = true
		ended()
		w.atStep(l, "a vote arrives")
		if vote.Kind == txn.VoteAbort && vote.Retry {
			l.contention.OnConflict(l.clock(), d.Drive, call.Branch, w.now.Sub(sent))
		}
		kind, why := vote.Kind, txn.Reason{Code: txn.ReasonVote, Branch: call.Branch, Detail: vote.Reason, Retry: vote.Retry}
		if err != nil {
			kind, why = txn.VoteAbort, txn.Reason{Code: txn.ReasonUnavailable, Branch: call.Branch, Detail: err.Error()}
		}
		l.execute(d, d.OnVote(call.Branch, kind, []byte(vote.Result), why), nil)
	}
	b := l.branch(r, d.id, call.Branch, d.Branches()[call.Branch-1].Digest)
	w.send(r, call.Kind, b, voted)
	w.atStep(l, "a branch has prepared")
	w.after(callTimeout+w.lockTimeout, func() { voted(participants.Vote{}, errCut) })
}

// deliver sends the decision to a branch, and retries until the branch acknowledges it (R10).
func (l *leader) deliver(d *txDrive, r *resource, call txn.Work) {
	w := l.w
	w.atStep(l, "a delivery is sent")
	w.checkDelivery(d.id, call.Kind, r, call.Branch)
	answered := false
	heard := func(_ participants.Vote, err error) {
		if answered || l.over() {
			return
		}
		answered = true
		if damage, ok := errors.AsType[*participants.Heuristic](err); ok {
			l.acknowledge(d, call.Branch, damage.Receipt)
			return
		}
		if err != nil {
			d.tries++
			l.enqueue(d, call, w.upTo(min(backoffCap, time.Millisecond<<min(d.tries, 10))))
			return
		}
		w.atStep(l, "a receipt arrives")
		l.acknowledge(d, call.Branch, txn.Done)
	}
	w.send(r, call.Kind, l.branch(r, d.id, call.Branch, txn.Digest{}), heard)
	w.after(callTimeout, func() { heard(participants.Vote{}, errCut) })
}

// checkDelivery checks that a delivery matches an applied decision (R2). A branch that was left by a submission
// with other content must be aborted even if the transaction committed.
func (w *world) checkDelivery(id txn.TxID, kind txn.WorkKind, r *resource, number int) {
	tx := w.last[id]
	if tx == nil || !tx.State.Decided() {
		w.violate("R2: %s of %s is sent, but it is %s", kind, w.name(id), stateOf(tx))
	}
	want := txn.AbortBranch
	own := tx.Branch(r.name) == number && tx.Branches[number-1].Vote != txn.VoteReadOnly
	if tx.Decision() == txn.Commit && (own || tx.Tombstone()) {
		want = txn.CommitBranch
	}
	if kind != want {
		w.violate("R2: %s of branch %d of %s is sent to %s, but the transaction is %s", kind, number, w.name(id), r.name, tx.State)
	}
}

func (l *leader) acknowledge(d *txDrive, branch int, receipt txn.Receipt) {
	if !d.OnReceipt(branch, receipt) {
		return
	}
	if d.firstReceiptAt == 0 {
		d.firstReceiptAt = l.w.now
	}
	d.notifyWaiters()
	l.scheduleFlush(d)
}

func (l *leader) scheduleFlush(d *txDrive) {
	if d.flushing {
		return
	}
	d.flushing = true
	l.w.after(receiptDelay, func() {
		d.flushing = false
		switch {
		case l.over() || d.Stopped():
		case d.HasAllReceipts() || l.w.now.Sub(d.firstReceiptAt) >= partialAfter:
			d.firstReceiptAt = 0
			l.propose(d, d.Receipts())
		default:
			l.scheduleFlush(d)
		}
	})
}

var errMismatch = errors.New("the txid was used with other content")
