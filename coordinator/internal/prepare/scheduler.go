// Package prepare decides when each prepare is sent. It has no clock, lock or goroutine: the caller reports events
// with the time, and carries out what [Scheduler.Next] returns while [Scheduler.Due] is true.
//
// A branch passes these stages in order, and [Scheduler.WaitsFor] names the one at which it waits:
//
//  1. Admission, which reserves room at all participants of its transaction, or refuses that.
//  2. The batch queue, if the transaction may join a batch. It continues only if it has to run alone.
//  3. The votes of the branches that its drive.Drive prepares first. The drive then requests the prepare.
//  4. The participant's fixed limit on calls, which also bounds the work that admission cannot hold back (R14).
//  5. A pause for a dump, and an earlier drive's prepare of the same journaled branch.
//  6. The queue of the row that it locks first, if that is known. Admission already counts it as a call.
//
// DESIGN.md gives the reasons, and the properties that are tested.
package prepare

import (
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/drive"
	"github.com/decree-tx/decree/coordinator/internal/prepare/admission"
	"github.com/decree-tx/decree/coordinator/internal/prepare/batching"
	"github.com/decree-tx/decree/coordinator/internal/readhold"
	"github.com/decree-tx/decree/participants"
)

// Scheduler schedules the prepares of one leader. It is not safe for concurrent use.
type Scheduler struct {
	// Participant returns the state from NewParticipant, after passing the current capacity to SetCapacity.
	Participant func(name string) *Participant
	Contention  *drive.Contention // which the drives follow
	// BatchAt returns the databases of a cold submission that has waited for admission, if it may join a batch by now.
	BatchAt func(*Transaction) []string
	// RowsOf, if set, returns the Rows of a member that has none, once it runs alone.
	RowsOf func(*Transaction) []participants.Row

	admission admission.Controller
	batches   batching.Queues
	pause     *readhold.Pause // nil unless writers are paused

	acts   fifo[Act]
	due    fifo[*Participant] // those that may be able to send
	parked []Call             // at stage 5

	dueRows  fifo[*row] // those that may be able to send
	longRows []*row     // those whose waiters need a sweep

	sweepAt time.Time // zero if no sweep is needed
}

// Kind is the kind of an Act.
type Kind uint8

// The kinds of acts.
const (
	Nothing    Kind = iota
	Send            // send the prepare, and report its end to Returned
	Start           // a submission that had to wait is admitted
	Refuse          // end the transaction because of the Refusal
	RunAlone        // a member must request its own prepares, starting at the database First if that is set
	StartBatch      // create the transaction of the Batch, pass it to AddBatch, and run the passes
	Announce        // log that batches have been Suspended
)

// Act is one piece of work for the caller, who must do it before it calls Next again.
type Act struct {
	Kind Kind
	Call
	Refusal   *admission.Refusal
	First     string
	Batch     *batching.Batch
	Suspended *batching.Suspended
}

// Due reports whether Next must be called.
func (s *Scheduler) Due() bool {
	return s.acts.len()+s.due.len()+s.dueRows.len() > 0 || s.admission.Due() || s.batches.Due()
}

// Next takes one step, and returns the work that results from it.
func (s *Scheduler) Next(now time.Time) Act {
	switch {
	case s.acts.len() > 0:
		a := s.acts.pop()
		if a.Kind == Start {
			a.Tx.queued = false
		}
		return a
	case s.due.len() > 0:
		return s.nextCall(now)
	case s.dueRows.len() > 0: // A prepare that has been requested must first reach its place in the row's queue.
		return s.nextInRow(now)
	case !s.admission.Due(): // Admission goes first, so that a batch has all who can join it.
		return s.nextBatch(now)
	}
	if ticket := s.admission.Next(now); ticket != nil {
		s.waitEnded(ticket, now)
	}
	return Act{}
}

// WakeAt returns when Wake must be called, or the zero time.
func (s *Scheduler) WakeAt() time.Time { return batching.Earlier(s.sweepAt, s.batches.WakeAt) }

// Wake reports that time has passed.
func (s *Scheduler) Wake(now time.Time) {
	if s.batches.Wake(now); now.Before(s.sweepAt) {
		return
	}
	s.admission.Sweep(now, func(name string) { s.Participant(name) })
	s.sweepRows()
	s.sweepAt = time.Time{}
	s.scheduleSweep(now)
}

func (s *Scheduler) scheduleSweep(now time.Time) {
	if s.sweepAt.IsZero() && (s.admission.Contended() || len(s.longRows) > 0) {
		s.sweepAt = now.Add(admission.SweepInterval)
	}
}

// Join reports whether an admitted submission waits for a batch. If not, it must request its own prepares.
//
// A batch needs only one admission, so a waiting member keeps just its seat. The first one also keeps its prepared
// slots for the batch. A member that has to run alone after all asks for admission again, and keeps its age.
func (s *Scheduler) Join(tx *Transaction, now time.Time) bool {
	if tx.member == nil {
		return false
	}
	for _, b := range tx.branches {
		if b.at != nil {
			tx.member.Commit = max(tx.member.Commit, b.at.commitTime())
		}
	}
	switch s.batches.Join(tx.member, now) {
	case 0:
		s.handOver(tx, admission.Seat, now)
	case 1:
		s.handOver(tx, admission.Places, now)
	default:
		s.handOver(tx, admission.Places|admission.Slots, now)
	}
	return tx.member.Waiting()
}

func (s *Scheduler) handOver(tx *Transaction, parts admission.Part, now time.Time) {
	for ticket := range tx.tickets {
		s.admission.HandOver(ticket, parts, now)
	}
}

// leftQueue frees the rest of a member's admission.
func (s *Scheduler) leftQueue(m *batching.Member, now time.Time) *Transaction {
	tx := TransactionOf(m)
	s.handOver(tx, admission.Slots|admission.Seat, now)
	for ticket := range tx.tickets {
		tx.earlier = ticket
	}
	tx.branches = tx.branches[:0]
	return tx
}

// readmit requests a ticket for a member that its queue has released. Once that is admitted, the member joins again.
func (s *Scheduler) readmit(tx *Transaction, now time.Time) {
	tx.released = true
	if ticket := s.admit(tx, tx.request(tx.Drive.Owner(), tx.Drive.Timeout()), tx.Drive.Branches(), 0, now); !ticket.Waiting() {
		s.waitEnded(ticket, now)
	}
}

func (s *Scheduler) nextBatch(now time.Time) Act {
	alone, start, suspended := s.batches.Next(now)
	if suspended != nil {
		s.acts.push(Act{Kind: Announce, Suspended: suspended})
	}
	for _, m := range alone {
		if m.Released() {
			s.readmit(s.leftQueue(m, now), now)
			continue
		}
		if m.First != "" && slices.ContainsFunc(m.Databases, s.Contention.Sequential) {
			m.First = m.Databases[0] // Any other order could deadlock with those that prepare by name.
		}
		s.acts.push(Act{Kind: RunAlone, Call: Call{Tx: s.leftQueue(m, now)}, First: m.First})
	}
	if start == nil {
		return Act{}
	}
	return Act{Kind: StartBatch, Batch: start}
}

// TransactionOf returns the transaction of a batch's member.
func TransactionOf(m *batching.Member) *Transaction { return m.Owner.(*Transaction) }

// AddBatch admits the transaction of a batch in place of its members, and sets its deadline to their latest.
func (s *Scheduler) AddBatch(tx *Transaction, b *batching.Batch, now time.Time) {
	for _, m := range b.Members {
		if member := s.leftQueue(m, now); member.Deadline.After(tx.Deadline) {
			tx.Deadline = member.Deadline
		}
	}
	s.admit(tx, admission.Request{Force: true}, tx.Drive.Branches(), 0, now)
}

// PreferBatches makes the queues form batches even where those are slower, so that a test meets many of them.
func (s *Scheduler) PreferBatches() { s.batches.Eager = true }

// Suspended lists the sets of databases whose batches are suspended.
func (s *Scheduler) Suspended(now time.Time) []batching.Suspended { return s.batches.Suspended(now) }

// Stats describes a participant.
func (s *Scheduler) Stats(p *Participant, now time.Time) admission.Stats {
	return s.admission.Stats(p.Participant, now)
}

// ServerStats describes a server's prepared slots.
func (s *Scheduler) ServerStats(name string, now time.Time) admission.Stats {
	return s.admission.ServerStats(name, now)
}

// fifo is a queue that reuses its memory.
type fifo[T any] struct {
	items []T
	head  int
}

func (q *fifo[T]) push(item T) { q.items = append(q.items, item) }
func (q *fifo[T]) len() int    { return len(q.items) - q.head }

func (q *fifo[T]) pop() T {
	item := q.items[q.head]
	if q.head++; q.head*2 >= len(q.items) {
		q.items, q.head = slices.Delete(q.items, 0, q.head), 0
	}
	return item
}
