package coordinator

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/admission"
	"github.com/decree-tx/decree/coordinator/internal/batching"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file connects each batching.Queue to the drives, the admission and the clock. batch.go runs the batches.
// All functions require term.mu unless they say otherwise.

const (
	// maxBatchQueues bounds the sets of databases whose submissions are batched at one time (R14).
	maxBatchQueues = 1024
	// memberStagingHold is stagingHold for a member, which first waits for its batch.
	memberStagingHold = 250 * time.Millisecond
	// suspensionLogInterval limits the messages about batches that do not pay.
	suspensionLogInterval = time.Minute
)

// batchQueues holds a term's queues.
type batchQueues struct {
	t       *term
	queues  map[string]*batchQueue // by the names of their databases
	due     []*batchQueue          // those that have had an event
	running bool                   // run is on the stack
}

type batchQueue struct {
	batching.Queue
	all       *batchQueues
	databases []string // sorted
	due       bool
	timer     *time.Timer
	wakeAt    time.Time // of the timer; zero if it is not set

	suspensionLog logLimiter
}

// batchMember is the state of a drive that may join a batch.
type batchMember struct {
	batching.Member
	queue    *batchQueue
	d        *drive
	branches []txn.Branch // as submitted; an abort drops the drive's payloads
}

func driveOf(m *batching.Member) *drive { return m.Owner.(*batchMember).d }

// batchDatabases returns the sorted databases of a submission that may join a batch, or nil. It parses the
// payloads, so mu must not be held.
func (t *term) batchDatabases(branches []txn.Branch, timeout time.Duration) (names []string) {
	if timeout < batching.MinTimeout || payloadBytes(branches) > batching.MaxBytes/2 {
		return nil
	}
	if log, ok := t.view.(interface{ HoldsBatches() bool }); !ok || !log.HoldsBatches() {
		return nil
	}
	for i := range branches {
		r, _ := t.view.Participant(branches[i].Participant)
		if r.Mode == txn.Deferred {
			continue
		}
		batchable := false
		if r.Mode == txn.Prepared && t.drivers.Traits(r.Driver).Batches != nil {
			t.ifOpen(r.Name, func(p participants.Participant) {
				batcher, ok := p.(participants.Batcher)
				batchable = ok && batcher.Batchable(branches[i].Payload)
			})
		}
		if !batchable {
			return nil
		}
		names = append(names, r.Name)
	}
	slices.Sort(names)
	return names
}

// arrive gives a new drive to the queue of its databases, if it has any.
func (s *batchQueues) arrive(d *drive, stage txn.Stage, databases []string) {
	if len(databases) == 0 || slices.ContainsFunc(databases, s.t.serializable) { // A batch is not validated (R17).
		return
	}
	key := strings.Join(databases, "\x00")
	q := s.queues[key]
	if q == nil {
		if len(s.queues) == maxBatchQueues {
			maps.DeleteFunc(s.queues, func(_ string, q *batchQueue) bool { return q.Idle() })
		}
		if len(s.queues) == maxBatchQueues {
			return
		}
		q = &batchQueue{all: s, databases: databases}
		s.queues[key] = q
	}
	d.member = &batchMember{queue: q, d: d, branches: stage.Branches}
	d.member.Member = batching.Member{Owner: d.member, ID: d.id, Bytes: payloadBytes(stage.Branches), MaxWait: batching.MaxWait(stage.Timeout)}
	now := time.Now()
	if q.Arrive(now); q.Suspended() {
		if _, ok := q.suspensionLog.allow(now, suspensionLogInterval); ok {
			s.t.logger.Info("batches are suspended while transactions are faster alone", "participants", databases)
		}
	}
}

// joinQueue reports whether an admitted submission waits for a batch.
func (d *drive) joinQueue() bool {
	if d.member == nil || !d.member.queue.Admit(&d.member.Member, time.Now()) {
		return false
	}
	d.member.queue.markDue()
	return true
}

// leaveQueue reports that a drive needs no more prepares.
func (d *drive) leaveQueue() {
	if m := d.member; m != nil {
		d.member = nil
		m.queue.End(&m.Member, d.Decided() && !d.Transaction().Reason.MayRetry(), time.Now())
		m.queue.markDue()
	}
}

func (q *batchQueue) markDue() {
	if !q.due {
		q.due, q.all.due = true, append(q.all.due, q)
	}
}

// run carries out what the queues have made due. It must follow every event.
func (s *batchQueues) run() {
	if len(s.due) == 0 || s.running || s.t.ended || s.t.ctx.Err() != nil {
		return
	}
	s.running = true
	for i := 0; i < len(s.due); i++ {
		s.due[i].due = false
		s.due[i].carryOut()
		s.t.admitter.run()
	}
	s.due, s.running = s.due[:0], false
}

func (q *batchQueue) carryOut() {
	now := time.Now()
	acts := q.Next(now)
	if acts.Start != nil {
		q.startBatch(acts.Start)
	}
	for _, m := range acts.Release {
		driveOf(m).releaseAdmission(now)
	}
	runAlone(acts.Alone)
	if acts.WakeAt.IsZero() || !q.wakeAt.IsZero() && !acts.WakeAt.Before(q.wakeAt) {
		return
	}
	if q.wakeAt = acts.WakeAt; q.timer != nil {
		q.timer.Stop()
	}
	q.timer = time.AfterFunc(acts.WakeAt.Sub(now), func() {
		q.all.t.mu.Lock()
		defer q.all.t.mu.Unlock()
		q.wakeAt = time.Time{}
		q.markDue()
		q.all.run()
	})
}

func runAlone(members []*batching.Member) {
	for _, m := range members {
		d := driveOf(m)
		d.carryOut(d.RunAlone(""), nil)
	}
}

// releaseAdmission frees the ticket of a member. If it has to run alone after all, it asks for another.
func (d *drive) releaseAdmission(now time.Time) {
	for i, b := range d.admission.branches {
		if b.ticket != nil {
			d.freePlace(i+1, participants.ReadOnly(), now)
		}
	}
	d.freeTickets(false)
	d.admission.branches, d.admission.identity = nil, admission.Readmitted
}
