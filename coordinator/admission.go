package coordinator

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/admission"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file connects the admission.Controller, which decides when a transaction may start, to the drives and the
// clock. All functions require term.mu.
//
// A submission that has to wait is a drive that holds back its staging. Retries join it and limits count it like
// any other, but a refusal leaves nothing behind. An interactive transaction is staged before its branches are
// known, so it waits when it has some to prepare, and a refusal aborts it. The same goes for a waiting submission
// once it is staged, which happens if its client leaves or inquires, and after maxUnstagedWait.

// admitter carries out the decisions of the term's admission.Controller.
type admitter struct {
	admission.Controller
	t          *term
	sweep      *time.Timer // nil if no sweep is scheduled
	running    bool        // run is on the stack
	refusalLog logLimiter
}

// driveAdmission is a drive's part of the admission state.
type driveAdmission struct {
	branches []admittedBranch // by branch; may be shorter than the drive's branches
	queued   bool             // a submission that has not been admitted
	calls    []txn.Work       // the prepares whose ticket is waiting
	identity string           // replaces the owner, if set
}

type admittedBranch struct {
	ticket          *admission.Ticket // nil if none covers the branch
	at              *admission.Participant
	inFlight        bool // its prepare, which may outlast the decision
	prepared, ended bool
}

const (
	// maxUnstagedWait is far below the shortest retention, after which the log would reject a waiting txid as too old.
	maxUnstagedWait = 30 * time.Second
	// refusalLogInterval limits the warnings about overload.
	refusalLogInterval = 10 * time.Second
)

// run starts and refuses the transactions that need not wait any longer. It must follow every event.
func (a *admitter) run() {
	if !a.Contended() || a.running || a.t.ended || a.t.ctx.Err() != nil {
		return
	}
	a.running = true
	for now := time.Now(); ; {
		ticket := a.Next(now)
		if ticket == nil {
			break
		}
		d := ticket.Owner.(*drive)
		if ticket.Refusal == nil && d.unstarted() && ticket.Outdated() {
			a.Release(ticket, now)
			d.admission.branches = nil
			ticket = d.requestTicket(d.admissionRequest(), d.Branches(), 0)
		}
		if ticket.Refusal != nil {
			d.refuse(ticket)
		} else if !ticket.Waiting() {
			d.admitted()
		}
	}
	a.running = false
	a.scheduleSweep()
}

func (a *admitter) scheduleSweep() {
	if a.sweep != nil || !a.Contended() {
		return
	}
	a.sweep = time.AfterFunc(admission.SweepInterval, func() {
		a.t.mu.Lock()
		defer a.t.mu.Unlock()
		a.sweep = nil
		for _, q := range a.t.queues {
			if q.connecting {
				q.forAdmission()
			}
		}
		a.Sweep(time.Now())
		a.run()
	})
}

// displace refuses a waiting transaction of an identity that has more of them than owner, if there is one.
func (a *admitter) displace(owner txn.Owner, at *admission.Participant) bool {
	defer a.run()
	return a.Displace(owner.String(), at, time.Now())
}

// busy returns the error for a refusal, and warns the operator.
func (a *admitter) busy(r *admission.Refusal) *BusyError {
	what := fmt.Sprintf("participant %q is overloaded or not responding", r.Participant)
	switch {
	case r.Participant == "":
		what = fmt.Sprintf("the prepared-transaction slots of database server %s are all reserved", r.Server)
	case r.Server != "":
		what = fmt.Sprintf("transactions that wait for participant %q have reserved most prepared-transaction slots of database server %s", r.Participant, r.Server)
	}
	if suppressed, ok := a.refusalLog.allow(time.Now(), refusalLogInterval); ok {
		a.t.logger.Warn("refusing transactions that could not finish in time", "reason", what, "suppressed", suppressed)
	}
	return &BusyError{What: what, RetryAfter: r.RetryAfter, Participant: r.Participant}
}

// forAdmission returns the participant's admission state, with the limits that its driver currently reports.
func (q *participantQueue) forAdmission() *admission.Participant {
	q.readRegistration()
	capacity, open := q.driver.capacity()
	if q.load.Prepares.Max = q.maxPrepares; capacity.Prepares > 0 {
		// One prepare may queue for each connection, so that none is idle between two transactions.
		q.load.Prepares.Max = min(q.maxPrepares, 2*capacity.Prepares)
	}
	// A database gets one transaction until its first connection has shown which server it shares with others.
	if q.connecting = q.connecting && capacity.Server.Name == "" && (!open || capacity.Prepares > 0); q.connecting {
		q.load.Prepares.Max = 1
	}
	q.t.admitter.SetServer(q.load, capacity.Server.Name, capacity.Server.PreparedSlots)
	return q.load
}

// requestTicket asks to start the branches that have no ticket yet, or just one of them if only is not 0.
func (d *drive) requestTicket(r admission.Request, branches []txn.Branch, only int) *admission.Ticket {
	state := &d.admission
	state.branches = append(state.branches, make([]admittedBranch, len(branches)-len(state.branches))...)
	r.Branches = make([]admission.Branch, 0, len(branches))
	for i := range branches {
		b, s := &branches[i], &state.branches[i]
		if s.ticket == nil && b.Mode != txn.Deferred && (only == 0 || only == i+1) && (b.Vote == txn.VoteNone || b.Vote == txn.VoteCommit) {
			s.at, s.prepared = d.t.queue(b.Participant).forAdmission(), b.Vote == txn.VoteCommit
			r.Branches = append(r.Branches, admission.Branch{At: s.at, Prepared: s.prepared})
		}
	}
	ticket := d.t.admitter.Admit(r, time.Now())
	ticket.Owner = d
	for i := range state.branches {
		if s := &state.branches[i]; s.at != nil && s.ticket == nil {
			s.ticket = ticket
		}
	}
	d.t.admitter.scheduleSweep()
	return ticket
}

func (d *drive) admissionRequest() admission.Request {
	return admission.Request{Identity: cmp.Or(d.admission.identity, d.Owner().String()), Timeout: d.Timeout(), Deadline: d.deadline}
}

// checkRoom returns a BusyError if a branch that is being enlisted would be refused when its turn to prepare came
// now. The application then learns of it before it prepares its own branches.
func (d *drive) checkRoom(b *txn.Branch) error {
	if b.External || b.Mode == txn.Deferred {
		return nil
	}
	r := d.admissionRequest()
	r.Branches = []admission.Branch{{At: d.t.queue(b.Participant).forAdmission()}}
	defer d.t.admitter.scheduleSweep()
	if refusal := d.t.admitter.Check(r, time.Now()); refusal != nil {
		busy := d.t.admitter.busy(refusal)
		busy.Participant = b.Participant // also if only its server is full
		return busy
	}
	return nil
}

// mayPrepare reports whether a prepare is admitted. If not, it is sent once it is, or the transaction is aborted.
func (d *drive) mayPrepare(w txn.Work) bool {
	state := &d.admission
	if len(state.branches) < w.Branch || state.branches[w.Branch-1].ticket == nil {
		r, only := d.admissionRequest(), 0
		if d.Unsealed() != nil {
			only = w.Branch
		}
		// A resumed transaction may hold locks here already, and a dump waits for those in progress to end.
		r.Force = d.resumed || d.t.pauses.active()
		if ticket := d.requestTicket(r, d.Branches(), only); ticket.Refusal != nil {
			d.refuse(ticket)
		}
	}
	switch b := state.branches[w.Branch-1]; {
	case b.ticket.Refusal != nil:
		return false
	case b.ticket.Waiting():
		state.calls = append(state.calls, w)
		return false
	case d.PreparedSequentially():
		d.t.admitter.HoldBack(b.ticket, b.at, false, time.Now())
	}
	return true
}

// yieldHeldBack lends out the places of prepares that wait for a lock at another participant.
func (d *drive) yieldHeldBack() {
	for i, b := range d.admission.branches {
		if b.ticket != nil && d.HeldBack(i+1) && !d.Branches()[i].Last {
			d.t.admitter.HoldBack(b.ticket, b.at, true, time.Now())
		}
	}
}

// unstarted reports whether the drive waits for admission, and has proposed and sent nothing.
func (d *drive) unstarted() bool { return d.admission.queued && d.heldStaging != nil }

// admitted continues a drive whose ticket has waited.
func (d *drive) admitted() {
	unstarted, calls := d.unstarted(), d.admission.calls
	d.admission.queued, d.admission.calls = false, nil
	if !unstarted {
		d.carryOut(txn.Acts{Calls: calls}, nil)
		return
	}
	d.start(d.open(d.takeHeldStaging().(txn.Stage), false), false)
}

// skipQueue admits a waiting submission for which an earlier leader has already prepared a branch. The
// transactions ahead of it may be waiting for that branch's locks.
func (d *drive) skipQueue() {
	for _, b := range d.admission.branches {
		if (d.admission.queued || d.member != nil) && b.ticket != nil && b.ticket.Waiting() {
			d.leaveQueue() // A batch would wait for those locks too.
			d.t.admitter.Force(b.ticket, time.Now())
			d.admitted()
		}
	}
}

// refuse ends a drive whose ticket was refused.
func (d *drive) refuse(ticket *admission.Ticket) {
	busy := d.t.admitter.busy(ticket.Refusal)
	if d.unstarted() {
		d.t.cfg.Meter.Refused(busy)
		d.discard(busy)
		return
	}
	branch := slices.IndexFunc(d.Branches(), func(b txn.Branch) bool { return b.Participant == ticket.Refusal.Participant })
	d.abort(txn.Reason{Code: txn.ReasonUnavailable, Branch: branch + 1, Detail: truncateDetail(busy.What)})
}

// discard removes an unstarted drive, and gives its clients an error.
func (d *drive) discard(err error) {
	d.OnOwnProposal(d.takeHeldStaging(), txn.Unwritten, nil, err) // stops the txn.Drive
	d.fail(err)
	d.finish()
}

// ticketsTimedOut reports that the deadline has passed.
func (d *drive) ticketsTimedOut() {
	var last *admission.Ticket
	for _, b := range d.admission.branches {
		if b.ticket != nil && b.ticket != last {
			last = b.ticket
			d.t.admitter.TimedOut(last, time.Now())
		}
	}
	d.t.admitter.run()
}

// freePlace reports a branch's vote, which is zero if its prepare has failed or was abandoned. A lock timeout
// says nothing about the pace at which the participant completes work.
func (d *drive) freePlace(branch int, vote participants.Vote, now time.Time) {
	b := &d.admission.branches[branch-1]
	d.t.admitter.Voted(b.ticket, b.at, vote.Kind != txn.VoteNone && !vote.Retry, now)
	if b.inFlight, b.prepared = false, vote.Kind == txn.VoteCommit; !b.prepared {
		d.freeSlot(branch)
	}
}

// freeSlot reports that a branch is not prepared any more. It is idempotent.
func (d *drive) freeSlot(branch int) {
	if branch > len(d.admission.branches) {
		return
	}
	if b := &d.admission.branches[branch-1]; b.ticket != nil && !b.ended {
		b.ended = true
		d.t.admitter.Ended(b.ticket, b.at, time.Now())
	}
}

// freeTickets frees all that the drive holds or waits for. With keepPrepared, prepared branches keep their slots.
func (d *drive) freeTickets(keepPrepared bool) {
	var released *admission.Ticket
	for i, b := range d.admission.branches {
		switch {
		case b.ticket == nil || b.ticket == released:
		case !keepPrepared || b.ticket.Waiting():
			released = b.ticket
			d.t.admitter.Release(released, time.Now())
		case !b.prepared && !b.inFlight:
			d.freePlace(i+1, participants.Vote{}, time.Now())
		}
	}
}
