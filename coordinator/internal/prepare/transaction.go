package prepare

import (
	"cmp"
	"fmt"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/drive"
	"github.com/decree-tx/decree/coordinator/internal/prepare/admission"
	"github.com/decree-tx/decree/coordinator/internal/prepare/batching"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// Transaction is the scheduler's state for one drive. The caller sets the exported fields.
type Transaction struct {
	Owner    any // for the caller
	ID       txn.TxID
	Drive    *drive.Drive // which the scheduler only reads; it may be nil until Submit has returned
	Deadline time.Time
	Resumed  bool               // it may hold locks already, so it does not wait for admission
	Rows     []participants.Row // for each branch of a submission, or nil
	// Cold marks a submission that has come before one of its databases could say whether it may join a batch.
	Cold bool
	// RequestTimeout is set if the submission is another attempt of a request, and so has only the rest of that timeout.
	// All attempts share one batch queue.
	RequestTimeout time.Duration

	branches           []branch          // may be shorter than the drive's
	member             *batching.Member  // nil unless it may join a batch
	queued             bool              // it is a submission that has not been admitted
	earlier            *admission.Ticket // the one that a member had in its queue; see Join
	released           bool              // see readmit
	stopped, committed bool
	votedAt            time.Time // the last vote

	joinedRows, behindOthers bool
	inOneOrder               bool // every branch has a row, follows the same transaction in its queue, and is sent in turn
}

type branch struct {
	ticket  *admission.Ticket // nil if none covers the branch
	at      *Participant
	state   state
	endedAt time.Time // zero unless state is ended
	counted admission.Call

	row           *row      // nil unless it is in that queue, or has been sent from it and not returned
	sentFromRowAt time.Time // zero until then
	atRowSince    time.Time // zero unless it waits at stage 6
}

type state uint8

const (
	unrequested state = iota
	requested
	inFlight // which may outlast the decision
	prepared
	ended
)

// Queued reports whether the transaction is a submission that waits for its Start.
func (tx *Transaction) Queued() bool { return tx.queued }

// WaitsForLock records a participant's report that one of the prepares waits for a lock.
func (tx *Transaction) WaitsForLock() {
	if tx.member != nil {
		tx.member.WaitsForLock()
	}
}

// tickets yields each ticket at least once. Only a block can have several.
func (tx *Transaction) tickets(yield func(*admission.Ticket) bool) {
	var last *admission.Ticket
	for _, b := range tx.branches {
		if b.ticket != nil && b.ticket != last {
			if last = b.ticket; !yield(last) {
				return
			}
		}
	}
}

// Submit admits, queues or refuses a submission. batchAt lists its databases by name if it may join a batch.
func (s *Scheduler) Submit(tx *Transaction, stage txn.Stage, batchAt []string, now time.Time) *admission.Refusal {
	tx.Deadline = now.Add(stage.Timeout)
	tx.becomeMember(batchAt, stage.Branches, stage.Timeout)
	ticket := s.admit(tx, tx.request(stage.Owner, stage.Timeout), stage.Branches, 0, now)
	tx.queued = ticket.Waiting()
	s.noteRefusal(ticket, now)
	return ticket.Refusal
}

func (tx *Transaction) becomeMember(databases []string, branches []txn.Branch, timeout time.Duration) {
	if len(databases) == 0 {
		return
	}
	tx.member = &batching.Member{Owner: tx, ID: tx.ID, Databases: databases, Timeout: max(timeout, tx.RequestTimeout), Deadline: tx.Deadline}
	for i := range branches {
		tx.member.Bytes += len(branches[i].Payload)
	}
}

func (tx *Transaction) request(by txn.Owner, timeout time.Duration) admission.Request {
	return admission.Request{Identity: by.String(), Timeout: timeout, Deadline: tx.Deadline, Force: tx.Resumed, Earlier: tx.earlier}
}

// admit requests a ticket for the branches that have none yet, or for just one of them if only is not 0.
func (s *Scheduler) admit(tx *Transaction, r admission.Request, branches []txn.Branch, only int, now time.Time) *admission.Ticket {
	tx.branches = append(tx.branches, make([]branch, len(branches)-len(tx.branches))...)
	r.Branches = make([]admission.Branch, 0, len(branches))
	for i := range branches {
		b, own := &branches[i], &tx.branches[i]
		if own.ticket == nil && b.Mode != txn.Deferred && (only == 0 || only == i+1) && (b.Vote == txn.VoteNone || b.Vote == txn.VoteCommit) {
			if own.at = s.Participant(b.Participant); b.Vote == txn.VoteCommit {
				own.state = prepared
			}
			r.Branches = append(r.Branches, admission.Branch{At: own.at.Participant, Prepared: own.state == prepared})
		}
	}
	if tx.member != nil && tx.earlier == nil {
		r.Seats = s.batches.Seats(tx.member)
	}
	ticket := s.admission.Admit(r, now)
	ticket.Owner = tx
	for i := range tx.branches {
		if b := &tx.branches[i]; b.at != nil && b.ticket == nil {
			b.ticket = ticket
		}
	}
	s.scheduleSweep(now)
	return ticket
}

// Check returns the refusal that another branch at a participant would get now, or nil.
func (s *Scheduler) Check(tx *Transaction, participant string, now time.Time) *admission.Refusal {
	r := tx.request(tx.Drive.Owner(), tx.Drive.Timeout())
	r.Branches = []admission.Branch{{At: s.Participant(participant).Participant}}
	defer s.scheduleSweep(now)
	return s.admission.Check(r, now)
}

// Request schedules the calls that an undecided drive has returned for an event, which are all prepares.
func (s *Scheduler) Request(tx *Transaction, calls []txn.Work, now time.Time) {
	d := tx.Drive
	for _, w := range calls {
		if len(tx.branches) < w.Branch || tx.branches[w.Branch-1].ticket == nil {
			r, only := tx.request(d.Owner(), d.Timeout()), 0
			if d.Unsealed() != nil {
				only = w.Branch
			}
			r.Force = r.Force || s.pause != nil // A dump waits for the transactions in progress to end.
			if ticket := s.admit(tx, r, d.Branches(), only, now); ticket.Refusal != nil {
				s.waitEnded(ticket, now)
			}
		}
		b := &tx.branches[w.Branch-1]
		if b.state = requested; b.ticket.Admitted() {
			s.joinRows(tx, now)
			s.enqueue(Call{Tx: tx, Branch: w.Branch})
		}
	}
	s.lendPlaces(tx, now)
}

// lendPlaces frees the places of prepares that wait for a lock at another participant.
func (s *Scheduler) lendPlaces(tx *Transaction, now time.Time) {
	for i, b := range tx.branches {
		if b.ticket != nil && tx.Drive.HeldBack(i+1) && !tx.Drive.Branches()[i].Last {
			s.admission.Lend(b.ticket, b.at.Participant, now)
		}
	}
}

// waitEnded continues a transaction whose ticket has been admitted or refused.
func (s *Scheduler) waitEnded(ticket *admission.Ticket, now time.Time) {
	tx := ticket.Owner.(*Transaction)
	if ticket.Admitted() && tx.queued && ticket.Outdated() {
		s.admission.Release(ticket, now)
		for i := range tx.branches {
			tx.branches[i].ticket = nil
		}
		ticket = s.admit(tx, tx.request(tx.Drive.Owner(), tx.Drive.Timeout()), tx.Drive.Branches(), 0, now)
	}
	if ticket.Refusal != nil {
		s.noteRefusal(ticket, now)
		s.acts.push(refuse(ticket))
	}
	if !ticket.Admitted() {
		return
	}
	if tx.queued {
		if tx.Cold && tx.member == nil && !tx.Resumed {
			tx.becomeMember(s.BatchAt(tx), tx.Drive.Branches(), tx.Drive.Timeout())
		}
		s.acts.push(Act{Kind: Start, Call: Call{Tx: tx}})
	}
	if tx.released {
		if tx.released = false; !s.Join(tx, now) {
			s.acts.push(Act{Kind: RunAlone, Call: Call{Tx: tx}})
		}
		return
	}
	for i, b := range tx.branches {
		if b.ticket == ticket && b.state == requested {
			s.joinRows(tx, now)
			s.enqueue(Call{Tx: tx, Branch: i + 1})
		}
	}
	s.lendPlaces(tx, now)
}

func (s *Scheduler) noteRefusal(t *admission.Ticket, now time.Time) {
	if m := t.Owner.(*Transaction).member; m != nil && t.Refusal != nil {
		s.batches.Refused(m, now)
	}
}

func refuse(t *admission.Ticket) Act {
	return Act{Kind: Refuse, Call: Call{Tx: t.Owner.(*Transaction)}, Refusal: t.Refusal}
}

// FoundPrepared admits a waiting submission for which an earlier leader has already prepared a branch. The
// transactions ahead of it may be waiting for that branch's locks, and so would a batch.
func (s *Scheduler) FoundPrepared(tx *Transaction, now time.Time) {
	for ticket := range tx.tickets {
		if (tx.queued || tx.earlier != nil) && ticket.Waiting() {
			tx.leaveBatches(false, now)
			tx.Resumed = true
			s.admission.Force(ticket, now)
			s.waitEnded(ticket, now)
		}
	}
}

func (tx *Transaction) leaveBatches(committed bool, now time.Time) {
	if tx.member != nil {
		tx.member.End(committed, now)
		tx.member = nil
	}
}

// Displace refuses a waiting transaction of an identity that has more of them than owner, if there is one. Unless at
// is nil, that transaction uses the participant.
func (s *Scheduler) Displace(owner txn.Owner, at *admission.Participant, now time.Time) Act {
	if ticket := s.admission.Displace(owner.String(), at, now); ticket != nil {
		return refuse(ticket)
	}
	return Act{}
}

// TimedOut reports that the deadline has passed, and refuses the transaction if it still waits for admission.
func (s *Scheduler) TimedOut(tx *Transaction, now time.Time) (a Act) {
	for ticket := range tx.tickets {
		if s.admission.TimedOut(ticket, now) {
			a = refuse(ticket)
		}
	}
	s.scheduleSweep(now)
	return a
}

// Stop reports that a transaction needs no more prepares. Its prepared branches keep their slots. It is idempotent.
func (s *Scheduler) Stop(tx *Transaction, committed bool, now time.Time) {
	tx.stopped, tx.committed = true, tx.committed || committed
	tx.leaveBatches(committed, now)
	for i, b := range tx.branches {
		if b.row != nil && b.sentFromRowAt.IsZero() {
			s.leaveRow(tx, &tx.branches[i], now)
		}
		switch {
		case b.ticket == nil:
		case b.ticket.Waiting():
			s.admission.Release(b.ticket, now)
		case b.state < inFlight:
			s.admission.Voted(b.ticket, b.at.Participant, false, now)
			s.Ended(tx, i+1, now)
		}
	}
}

// Ended reports that a branch is not prepared any more. It is idempotent.
func (s *Scheduler) Ended(tx *Transaction, branch int, now time.Time) {
	if branch > len(tx.branches) {
		return
	}
	if b := &tx.branches[branch-1]; b.ticket != nil && b.state != ended {
		if tx.committed && b.state == prepared && !tx.votedAt.IsZero() {
			b.at.addDelivery(now.Sub(tx.votedAt))
		}
		b.state, b.endedAt = ended, now
		s.admission.Ended(b.ticket, b.at.Participant, now)
	}
}

// Remove frees all that a stopped transaction still holds.
func (s *Scheduler) Remove(tx *Transaction, now time.Time) {
	for ticket := range tx.tickets {
		s.admission.Release(ticket, now)
	}
}

// WaitsFor returns the one reason why a branch's prepare has not been sent, or "" if it is not waiting.
func (s *Scheduler) WaitsFor(tx *Transaction, number int) string {
	var b branch
	if number <= len(tx.branches) {
		b = tx.branches[number-1]
	}
	switch {
	case tx.stopped || b.state > requested || tx.Drive.Branches()[number-1].Mode == txn.Deferred:
		return ""
	case b.ticket != nil && b.ticket.Waiting():
		return b.ticket.WaitsFor()
	case tx.member != nil && tx.member.Waiting():
		return "the next batch"
	case tx.Drive.HeldBack(number):
		return "the vote of another branch"
	case b.state == unrequested || b.ticket.Refusal != nil:
		return ""
	case !b.atRowSince.IsZero():
		return "earlier transactions that update the same row"
	}
	return cmp.Or(s.obstacle(tx, b.at), fmt.Sprintf("one of the %d prepares at participant %q to return", b.at.Prepares.InFlight(), b.at.Name))
}
