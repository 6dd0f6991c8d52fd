package drivers

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/coordinator/meter"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// Handle opens a participant's driver on the first call, and reopens it when the registration changes.
// It waits for the calls in flight before it reopens, because some resources can be open only once at a time.
type Handle struct {
	// set once by Pool.Get
	Name     string
	Meter    meter.Participant // nil for the missing branches; see txn.Branch.Missing
	env      *leader.Env
	term     Term
	openLock chan struct{} // a semaphore of size one, held while the driver is opened or closed

	operators     atomic.Int32 // see Pool.Connect
	noLockReports atomic.Bool  // the most recently opened driver is not a participants.LockReporter
	checksCommits atomic.Bool  // it is a participants.CommitChecker

	mu          sync.Mutex               // guards the fields below; never held during I/O
	participant participants.Participant // nil unless a driver is open and accepts new calls
	revision    uint64                   // of the registration that the driver was opened with
	closed      bool                     // no driver will be opened again
	calls       int                      // the number of calls in flight
	idle        chan struct{}            // closed when the last call ends; nil unless closeDriver is waiting

	leases map[*context.CancelCauseFunc]bool // see Lease
}

// ErrHandleClosed is returned for a call after the term has ended or the participant was deleted.
var ErrHandleClosed = errors.New("the connection to the participant is closed")

// Call opens the driver if necessary, and passes it to a function. The driver stays open until that returns.
func (h *Handle) Call(ctx context.Context, call func(participants.Participant) error) error {
	for {
		r, ok := h.env.View.Participant(h.Name)
		if !ok {
			return fmt.Errorf("%w %q", leader.ErrUnknownParticipant, h.Name)
		}
		if p := h.beginCall(r.Revision); p != nil {
			defer h.EndCall()
			return call(p)
		}
		if h.staysDisconnected(r) {
			return txn.PausedError(r.Name)
		}
		if err := h.open(ctx, r); err != nil {
			return err
		}
	}
}

// ErrReopened is the cause with which a lease is revoked.
var ErrReopened = errors.New("the participant was paused, or its registration has changed")

// Ask is Call with the timeout of a delivery.
func (h *Handle) Ask(ctx context.Context, ask func(context.Context, participants.Participant) error) error {
	ctx, cancel := context.WithTimeout(ctx, h.env.DeliveryTimeout)
	defer cancel()
	return h.Call(ctx, func(p participants.Participant) error { return ask(ctx, p) })
}

// staysDisconnected reports whether the participant is paused and nothing needs its driver.
func (h *Handle) staysDisconnected(r participants.Registration) bool {
	return r.Paused && !h.Connected() && !h.term.Needs(h.Name)
}

// Connected reports whether an operator's command is using the participant; see [Pool.Connect].
func (h *Handle) Connected() bool { return h.operators.Load() > 0 }

// ReportsLocks is false if the most recently opened driver is not a [participants.LockReporter].
func (h *Handle) ReportsLocks() bool { return !h.noLockReports.Load() }

// ChecksCommits reports whether the most recently opened driver is a [participants.CommitChecker].
func (h *Handle) ChecksCommits() bool { return h.checksCommits.Load() }

// Lease keeps the driver open until endLease is called, which may take hours. If the driver has to be closed
// earlier, revoke is called, because transactions are waiting for it to be reopened.
func (h *Handle) Lease(ctx context.Context, revoke context.CancelCauseFunc) (leased participants.Participant, endLease func(), err error) {
	err = h.Call(ctx, func(p participants.Participant) error {
		h.mu.Lock()
		defer h.mu.Unlock()
		if h.participant == nil {
			return ErrReopened
		}
		if h.leases == nil {
			h.leases = map[*context.CancelCauseFunc]bool{}
		}
		leased, h.leases[&revoke] = p, true
		h.calls++
		return nil
	})
	return leased, func() {
		h.mu.Lock()
		delete(h.leases, &revoke)
		h.mu.Unlock()
		h.EndCall()
	}, err
}

// Start makes an asynchronous call, and never blocks. The caller must call EndCall once the call has ended.
// It returns nil if the driver is not open or cannot start the call, or if a prepare must wait for its
// staging.
func (h *Handle) Start(c participants.Call, staged bool, to participants.Listener) participants.Started {
	r, ok := h.env.View.Participant(h.Name)
	if !ok {
		return nil
	}
	p := h.beginCall(r.Revision)
	if p == nil {
		return nil
	}
	if starter, ok := p.(participants.Starter); ok && (staged || p.Recovers()) {
		if started, ok := starter.Start(c, to); ok {
			return started
		}
	}
	h.EndCall()
	return nil
}

// ErrNotOpen is returned by LockWaits unless a driver that can report lock waits is open.
var ErrNotOpen = errors.New("the participant's driver is not open")

// LockWaits asks the open driver for its lock waits. Unlike Call it never opens one, and it also
// asks one whose registration has changed, because its prepares may still be waiting.
func (h *Handle) LockWaits(ctx context.Context) ([]participants.LockWait, error) {
	h.mu.Lock()
	reporter, ok := h.participant.(participants.LockReporter)
	if ok {
		h.calls++
	}
	h.mu.Unlock()
	if !ok {
		return nil, ErrNotOpen
	}
	defer h.EndCall()
	return reporter.LockWaits(ctx)
}

// beginCall returns the driver and counts a call in flight. It returns nil unless the driver is open at the
// given revision.
func (h *Handle) beginCall(revision uint64) participants.Participant {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.participant == nil || h.revision != revision {
		return nil
	}
	h.calls++
	return h.participant
}

// EndCall ends a call that Start, Lease or LockWaits has counted.
func (h *Handle) EndCall() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.calls--; h.calls == 0 && h.idle != nil {
		close(h.idle)
		h.idle = nil
	}
}

// open opens the driver for a registration, unless another call has done so.
func (h *Handle) open(ctx context.Context, r participants.Registration) error {
	select {
	case h.openLock <- struct{}{}:
		defer func() { <-h.openLock }()
	case <-ctx.Done():
		return ctx.Err()
	}
	h.mu.Lock()
	closed, opened := h.closed, h.participant != nil && h.revision >= r.Revision
	h.mu.Unlock()
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case h.env.Halted:
		return h.env.HaltedError()
	case closed:
		return ErrHandleClosed
	case opened:
		return nil
	}
	h.closeDriver()
	r.Lineage = h.term.Lineage(r)
	p, err := h.env.Drivers.Open(ctx, r, h.env.Logger)
	if err != nil {
		return err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.participant, h.revision = p, r.Revision
	_, reports := p.(participants.LockReporter)
	h.noLockReports.Store(!reports)
	_, checks := p.(participants.CommitChecker)
	h.checksCommits.Store(checks)
	return nil
}

// Recovers reports whether the participant can list its prepared branches. It returns false while no driver
// is open.
func (h *Handle) Recovers() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.participant != nil && h.participant.Recovers()
}

// Capacity returns the limits that the driver reports, and whether it is open.
func (h *Handle) Capacity() (c participants.Capacity, open bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if reporter, ok := h.participant.(participants.CapacityReporter); ok {
		c = reporter.Capacity()
	}
	return c, h.participant != nil
}

// close waits for the calls in flight and closes the driver permanently.
func (h *Handle) close() {
	h.openLock <- struct{}{}
	defer func() { <-h.openLock }()
	h.mu.Lock()
	h.closed = true
	h.mu.Unlock()
	h.closeDriver()
}

// Disconnect waits for the calls in flight and closes the driver. The next call opens it again.
func (h *Handle) Disconnect() {
	h.openLock <- struct{}{}
	defer func() { <-h.openLock }()
	h.closeDriver()
}

// closeDriver waits for the calls in flight and closes the driver, if one is open. openLock is held.
func (h *Handle) closeDriver() {
	h.mu.Lock()
	p := h.participant
	h.participant = nil
	for revoke := range h.leases {
		(*revoke)(ErrReopened)
	}
	var idle chan struct{}
	if h.calls > 0 {
		idle = make(chan struct{})
		h.idle = idle
	}
	h.mu.Unlock()
	if idle != nil {
		<-idle
	}
	if p == nil {
		return
	}
	if err := p.Close(); err != nil {
		h.env.Logger.Warn("cannot close a participant's driver", "participant", h.Name, "error", err)
	}
}
