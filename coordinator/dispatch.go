package coordinator

import (
	"slices"
	"sync"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/drive"
	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/coordinator/internal/prepare"
	"github.com/decree-tx/decree/coordinator/internal/prepare/admission"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file connects the prepare.Scheduler to the drives and the clock. All functions require term.mu.
//
// A submission that has to wait is a drive that holds back its staging. Retries join it and limits count it like
// any other, but a refusal leaves nothing behind. An interactive transaction is staged before its branches are
// known, so it waits when it has some to prepare, and a refusal aborts it. The same goes for a waiting submission
// once it is staged, which happens if its client leaves or inquires, and after maxUnstagedWait.

const (
	// maxUnstagedWait is far below the shortest retention, after which the log would reject a waiting txid as too old.
	maxUnstagedWait = 30 * time.Second
	// refusalLogInterval limits the warnings about overload.
	refusalLogInterval = 10 * time.Second
	// suspensionLogInterval limits the messages about suspended batches.
	suspensionLogInterval = time.Minute
)

// termLock dispatches prepares whenever it is released. The code that reports an event therefore cannot forget to do
// that, and is never interrupted by the consequences.
type termLock struct {
	sync.Mutex
	prepares *dispatcher
}

// Unlock carries out the work that is due, and releases the lock.
func (l *termLock) Unlock() {
	defer l.Mutex.Unlock()
	l.prepares.dispatch()
}

// dispatcher carries out the decisions of the term's scheduler.
type dispatcher struct {
	prepare.Scheduler
	t                         *term
	timer                     *time.Timer // nil until it is first needed
	timerAt                   time.Time
	refusalLog, suspensionLog logLimiter
}

func newDispatcher(t *term) *dispatcher {
	p := &dispatcher{t: t}
	p.Contention = &t.contention
	p.Participant = func(name string) *prepare.Participant {
		q := t.queue(name)
		q.readRegistration()
		capacity, open := q.driver.Capacity()
		p.SetCapacity(q.load, capacity, open)
		return q.load
	}
	if t.cfg.PreferBatches {
		p.PreferBatches()
	}
	p.RowsOf = p.lookUpRows
	p.BatchAt = func(tx *prepare.Transaction) []string {
		return p.unlessSerializable(t.batchDatabases(tx.Drive.Branches(), tx.Drive.Timeout()))
	}
	return p
}

func driveOf(tx *prepare.Transaction) *txDrive { return tx.Owner.(*txDrive) }

func (p *dispatcher) dispatch() {
	if p.t.ended || p.t.Ctx.Err() != nil {
		return
	}
	for p.Due() {
		now := time.Now()
		p.carryOut(p.Next(now), now)
	}
	if at := p.WakeAt(); !at.IsZero() && !at.Equal(p.timerAt) {
		if p.timer != nil {
			p.timer.Stop()
		}
		p.timerAt, p.timer = at, time.AfterFunc(time.Until(at), func() {
			p.t.mu.Lock()
			defer p.t.mu.Unlock()
			p.timerAt = time.Time{}
			p.Wake(time.Now())
		})
	}
}

func (p *dispatcher) carryOut(a prepare.Act, now time.Time) {
	switch a.Kind {
	case prepare.Send:
		p.t.queue(a.Tx.Drive.Branches()[a.Branch-1].Participant).sendPrepare(a.Call, now)
	case prepare.Start:
		if d := driveOf(a.Tx); d.heldStaging != nil {
			d.start(d.open(d.takeHeldStaging().(txn.Stage), false), false)
		}
	case prepare.Refuse:
		p.refuse(driveOf(a.Tx), p.busy(a.Refusal))
	case prepare.RunAlone:
		driveOf(a.Tx).carryOut(a.Tx.Drive.RunAlone(a.First), nil)
	case prepare.StartBatch:
		p.t.startBatch(a.Batch, now)
	case prepare.Announce:
		if _, ok := p.suspensionLog.allow(now, suspensionLogInterval); ok {
			p.t.Logger.Info("batches are suspended while transactions are faster alone", "participants", a.Suspended.Participants, "because", a.Suspended.Reason)
		}
	}
}

// submit asks for the admission of a new drive, and returns a BusyError if it could not finish in time.
func (p *dispatcher) submit(d *txDrive, s txn.Stage, payloads payloadCheck) error {
	if s.Interactive {
		return nil
	}
	d.scheduled.Rows, d.scheduled.RequestTimeout = payloads.rows, payloads.requestTimeout
	d.scheduled.Cold = payloads.batchAt == nil && time.Since(p.t.Began) < p.t.OrphanGrace
	if refusal := p.Submit(&d.scheduled, s, p.unlessSerializable(payloads.batchAt), time.Now()); refusal != nil {
		return p.busy(refusal)
	}
	return nil
}

// unlessSerializable returns nil if one of the databases needs validation, which a batch does not get (R17).
func (p *dispatcher) unlessSerializable(databases []string) []string {
	if slices.ContainsFunc(databases, p.t.serializable) {
		return nil
	}
	return databases
}

// lookUpRows gives a member that runs alone its row hints. Members in batches need none, which saves parsing their payloads.
func (p *dispatcher) lookUpRows(tx *prepare.Transaction) []participants.Row {
	return p.t.firstRows(tx.Drive.Branches())
}

// checkRoom returns a BusyError if a branch that is being enlisted would be refused when its turn to prepare came
// now. The application then learns of it before it prepares its own branches.
func (p *dispatcher) checkRoom(d *txDrive, b *txn.Branch) error {
	if b.External || b.Mode == txn.Deferred {
		return nil
	}
	if refusal := p.Check(&d.scheduled, b.Participant, time.Now()); refusal != nil {
		busy := p.busy(refusal)
		busy.Participant = b.Participant // also if only its server is full
		return busy
	}
	return nil
}

func (p *dispatcher) displace(owner txn.Owner, at *admission.Participant) {
	p.carryOut(p.Displace(owner, at, time.Now()), time.Now())
}

func (p *dispatcher) timedOut(d *txDrive) {
	p.carryOut(p.TimedOut(&d.scheduled, time.Now()), time.Now())
}

// busy returns the error for a refusal, and warns the operator.
func (p *dispatcher) busy(r *admission.Refusal) *BusyError {
	p.t.stagings.shortenHolds() // After an overload, the Java library waits for the response to a block's opening.
	if suppressed, ok := p.refusalLog.allow(time.Now(), refusalLogInterval); ok {
		p.t.Logger.Warn("refusing transactions that could not finish in time", "reason", r.String(), "suppressed", suppressed)
	}
	return &BusyError{What: r.String(), RetryAfter: r.RetryAfter, Participant: r.Participant}
}

func (p *dispatcher) refuse(d *txDrive, busy *BusyError) {
	if d.unstarted() {
		p.t.Meter.Refused(busy)
		d.discard(busy)
		return
	}
	branch := slices.IndexFunc(d.Branches(), func(b txn.Branch) bool { return b.Participant == busy.Participant })
	d.abort(txn.Reason{Code: txn.ReasonUnavailable, Branch: branch + 1, Detail: leader.TruncateDetail(busy.What)})
}

// unstarted reports whether the drive waits for admission, and has proposed and sent nothing.
func (d *txDrive) unstarted() bool { return d.scheduled.Queued() && d.heldStaging != nil }

// discard removes an unstarted drive, and gives its clients an error.
func (d *txDrive) discard(err error) {
	d.OnOwnProposal(d.takeHeldStaging(), drive.Unwritten, nil, err) // stops the drive.Drive
	d.fail(err)
	d.finish()
}
