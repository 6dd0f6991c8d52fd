package drive_test

// In some of the simulator's worlds, participants lock a few hot rows. A prepare waits for its rows
// in order of arrival and holds them until its branch ends. Leaders poll for lock waits and follow
// a drive.Contention, as package coordinator does.

import (
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/drive"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

const (
	hotRows = 2 // per participant
	// shortLockTimeout is long enough for Contention.OnConflict to take it for a lock timeout.
	shortLockTimeout = 120 * time.Millisecond
	// slowPrepare is the longest that a slow prepare works once it has its locks.
	slowPrepare = 60 * time.Millisecond
)

// lockRequest is a prepare that has arrived and does not have all its locks yet.
type lockRequest struct {
	branch participants.Branch
	reply  func(participants.Vote, error)
	row    int // the row that it waits for
}

func (q *lockRequest) id() branchID { return branchID{q.branch.TxID, q.branch.Number} }

// rows returns the rows that the content locks: usually one, and sometimes both in either order.
func (q *lockRequest) rows() []int {
	first := int(q.branch.Digest[2]) % hotRows
	if q.branch.Digest[3] < 48 {
		return []int{first, (first + 1) % hotRows}
	}
	return []int{first}
}

// receive handles a call as soon as it has its locks.
func (r *resource) receive(op txn.WorkKind, b participants.Branch, reply func(participants.Vote, error)) {
	w := r.w
	if op != txn.PrepareBranch || w.lockTimeout == 0 {
		reply(r.handle(op, b))
		return
	}
	q := &lockRequest{branch: b, reply: reply}
	if w.rng.IntN(10) == 0 {
		q.reply = func(v participants.Vote, err error) { w.after(w.upTo(slowPrepare), func() { reply(v, err) }) }
	}
	r.requests = append(r.requests, q)
	r.grant()
	w.after(w.lockTimeout, func() {
		if slices.Contains(r.requests, q) && r.needsLocks(q) {
			w.stats.lockTimeouts++
			w.logf("%s: %s branch=%d gives up waiting for row %d", r.name, w.name(b.TxID), b.Number, q.row)
			r.remember(q.id(), participants.Refused(participants.Conflict("lock timeout")))
		}
		r.grant()
	})
}

// needsLocks reports whether a prepare would run, rather than be refused or answered from memory.
func (r *resource) needsLocks(q *lockRequest) bool {
	fence, err := r.fence.Admit(q.branch)
	_, known := r.records[q.id()].Prepare(fence, q.branch)
	return err == nil && !known
}

// grant releases the locks of branches that have ended, and runs the prepares that can run then.
func (r *resource) grant() {
	for {
		for row := range r.queues {
			r.queues[row] = slices.DeleteFunc(r.queues[row], func(k branchID) bool {
				return r.records[k].Status != participants.StatusPrepared &&
					!slices.ContainsFunc(r.requests, func(q *lockRequest) bool { return q.id() == k })
			})
		}
		i := slices.IndexFunc(r.requests, func(q *lockRequest) bool { return !r.needsLocks(q) || r.lock(q) })
		if i < 0 {
			return
		}
		q := r.requests[i]
		r.requests = slices.Delete(r.requests, i, i+1)
		q.reply(r.handle(txn.PrepareBranch, q.branch))
	}
}

// lock takes as many of a prepare's locks as it can, and reports whether it has them all.
func (r *resource) lock(q *lockRequest) bool {
	k := q.id()
	for _, row := range q.rows() {
		if !slices.Contains(r.queues[row], k) {
			r.queues[row] = append(r.queues[row], k)
		}
		if r.queues[row][0] != k {
			q.row, r.w.waited[k.txid] = row, true
			return false
		}
	}
	return true
}

// lockWaits lists the waiting prepares that one leader has sent.
func (r *resource) lockWaits(epoch uint64) (waits []participants.LockWait) {
	for _, q := range r.requests {
		if q.branch.Epoch != epoch {
			continue
		}
		wait := participants.LockWait{TxID: q.branch.TxID, Number: q.branch.Number}
		if holder := r.queues[q.row][0]; r.records[holder].Status != participants.StatusPrepared {
			wait.Blockers = []txn.TxID{holder.txid}
		}
		waits = append(waits, wait)
	}
	return waits
}

// lockWatch is a leader's state for polling one participant.
type lockWatch struct {
	sent     []txn.Time // when the unanswered prepares were sent, oldest first
	running  bool
	polledAt txn.Time
}

// watchPrepare records that a prepare was sent, and returns the function to call when it has ended.
func (l *leader) watchPrepare(r *resource) (ended func()) {
	if l.w.lockTimeout == 0 || !r.reportsWaits {
		return func() {}
	}
	if l.watches[r] == nil {
		l.watches[r] = &lockWatch{}
	}
	watch, sent := l.watches[r], l.w.now
	watch.sent = append(watch.sent, sent)
	if !watch.running {
		watch.running = true
		l.w.after(drive.PollInterval, func() { l.poll(r, watch) })
	}
	return func() {
		i := slices.Index(watch.sent, sent)
		watch.sent = slices.Delete(watch.sent, i, i+1)
	}
}

// poll asks a participant for its lock waits if that is due. The report is slightly stale when it arrives.
func (l *leader) poll(r *resource, watch *lockWatch) {
	w := l.w
	if watch.running = !l.over() && len(watch.sent) > 0; !watch.running {
		return
	}
	again := func() { w.after(drive.PollInterval, func() { l.poll(r, watch) }) }
	interval, wanted := l.contention.NextPoll(r.name, w.now.Sub(watch.sent[0]), 5*time.Millisecond)
	if !wanted || w.now.Sub(watch.polledAt) < interval || w.chance(20) {
		again()
		return
	}
	watch.polledAt = w.now
	reported := r.lockWaits(l.epoch)
	w.after(w.latency(), func() {
		if !l.over() {
			l.report(r, reported)
			again()
		}
	})
}

// report hands lock waits to the contention and aborts its victims.
func (l *leader) report(r *resource, reported []participants.LockWait) {
	var waits []drive.LockWait
	for _, wait := range reported {
		if d := l.find(wait.TxID); d != nil {
			waits = append(waits, drive.LockWait{Drive: d.Drive, Branch: wait.Number, Blockers: wait.Blockers})
		}
	}
	for _, victim := range l.contention.Report(l.clock(), r.name, waits) {
		d := l.find(victim.Drive.Run().ID)
		if d == nil || d.Drive != victim.Drive {
			l.w.violate("a deadlock's victim is a drive that has ended: %s", victim.Reason)
		}
		l.w.logf("epoch %d aborts %s: %s", l.epoch, l.w.name(d.id), victim.Reason)
		l.execute(d, d.RequestAbort(victim.Reason), nil)
	}
}

// auditDeadlock checks that only a transaction that waited for a lock was aborted for a deadlock.
func (w *world) auditDeadlock(tx *txn.Transaction) {
	if tx.Decision() != txn.Abort || !tx.Reason.Deadlock() {
		return
	}
	w.stats.deadlocks++
	if !w.waited[tx.ID] {
		w.violate("%s never waited for a lock, and was aborted: %s", w.name(tx.ID), tx.Reason)
	}
}

// runHot runs bursts of transactions on hot rows while nothing fails, with a pause after some
// bursts that is long enough for parallel prepares to return. It panics with a violation.
func (w *world) runHot(bursts int) {
	w.faultsOff, w.hasRestores, w.manualEnds, w.expiresHistory = true, false, false, false
	w.lockTimeout, w.hasBatches = 2*time.Second, false
	for _, r := range w.resources {
		r.reportsWaits = true
	}
	w.elect()
	for range bursts {
		for range 2 + w.rng.IntN(12) {
			w.stats.transactions++
			p := w.newTxClient()
			p.timeout, p.interactive = time.Minute, w.rng.IntN(8) == 0
			w.after(w.upTo(10*time.Millisecond), p.call)
		}
		w.runFor(w.upTo(time.Second << (2 * w.rng.IntN(2))))
	}
	w.runFor(settleTime)
	w.audit()
	if w.stats.lockTimeouts > 0 {
		w.violate("%d prepares waited until their lock timeout although every participant reports lock waits", w.stats.lockTimeouts)
	}
	if w.leader.contention.Advance(w.leader.clock()); slices.ContainsFunc(w.resources, func(r *resource) bool { return w.leader.contention.Sequential(r.name) }) {
		w.violate("participants are still prepared sequentially long after the last lock wait")
	}
}

// runFor runs the events of the next d.
func (w *world) runFor(d time.Duration) {
	over := false
	for w.after(d, func() { over = true }); !over; {
		w.step()
	}
}
