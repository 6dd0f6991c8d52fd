package coordinator

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/decree-tx/decree/participants"
)

// driverHandle opens a participant's driver on the first call, and reopens it when the registration changes.
// It waits for the calls in flight before it reopens, because some resources can be open only once at a time.
type driverHandle struct {
	// set once by newDriverHandle
	t        *term
	name     string
	openLock chan struct{} // a semaphore of size one, held while the driver is opened or closed

	noLockReports atomic.Bool // the most recently opened driver is not a participants.LockReporter
	checksCommits atomic.Bool // it is a participants.CommitChecker

	mu          sync.Mutex               // guards the fields below; never held during I/O
	participant participants.Participant // nil unless a driver is open and accepts new calls
	revision    uint64                   // of the registration that the driver was opened with
	closed      bool                     // no driver will be opened again
	calls       int                      // the number of calls in flight
	idle        chan struct{}            // closed when the last call ends; nil unless closeDriver is waiting

	leases map[*context.CancelCauseFunc]bool // see lease
}

func newDriverHandle(t *term, name string) *driverHandle {
	return &driverHandle{t: t, name: name, openLock: make(chan struct{}, 1)}
}

// errHandleClosed is returned for a call after the term has ended or the participant was deleted.
var errHandleClosed = errors.New("the connection to the participant is closed")

// call opens the driver if necessary, and passes it to a function. The driver stays open until that returns.
func (h *driverHandle) call(ctx context.Context, call func(participants.Participant) error) error {
	for {
		r, ok := h.t.View.Participant(h.name)
		if !ok {
			return fmt.Errorf("%w %q", ErrUnknownParticipant, h.name)
		}
		if p := h.beginCall(r.Revision); p != nil {
			defer h.endCall()
			return call(p)
		}
		if err := h.t.checkConnectable(r); err != nil {
			return err
		}
		if err := h.open(ctx, r); err != nil {
			return err
		}
	}
}

// ifOpen passes a participant's driver to a function, but only if it is open already.
func (t *term) ifOpen(name string, call func(participants.Participant)) {
	r, ok := t.View.Participant(name)
	if !ok {
		return
	}
	driver := t.queueFor(name).driver
	if p := driver.beginCall(r.Revision); p != nil {
		defer driver.endCall()
		call(p)
	}
}

// errReopened is the cause with which a lease is revoked.
var errReopened = errors.New("the participant was paused, or its registration has changed")

// lease keeps the driver open until endLease is called, which may take hours. If the driver has to be closed
// earlier, revoke is called, because transactions are waiting for it to be reopened.
func (h *driverHandle) lease(ctx context.Context, revoke context.CancelCauseFunc) (leased participants.Participant, endLease func(), err error) {
	err = h.call(ctx, func(p participants.Participant) error {
		h.mu.Lock()
		defer h.mu.Unlock()
		if h.participant == nil {
			return errReopened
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
		h.endCall()
	}, err
}

// start makes an asynchronous call, and never blocks. The caller must call endCall once the call has ended.
// It returns nil if the driver is not open or cannot start the call, or if a prepare must wait for its
// staging.
func (h *driverHandle) start(c participants.Call, staged bool, to participants.Listener) participants.Started {
	r, ok := h.t.View.Participant(h.name)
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
	h.endCall()
	return nil
}

// errNotOpen is returned by lockWaits unless a driver that can report lock waits is open.
var errNotOpen = errors.New("the participant's driver is not open")

// lockWaits asks the open driver for its lock waits. Unlike call it never opens one, and it also
// asks one whose registration has changed, because its prepares may still be waiting.
func (h *driverHandle) lockWaits(ctx context.Context) ([]participants.LockWait, error) {
	h.mu.Lock()
	reporter, ok := h.participant.(participants.LockReporter)
	if ok {
		h.calls++
	}
	h.mu.Unlock()
	if !ok {
		return nil, errNotOpen
	}
	defer h.endCall()
	return reporter.LockWaits(ctx)
}

// beginCall returns the driver and counts a call in flight. It returns nil unless the driver is open at the
// given revision.
func (h *driverHandle) beginCall(revision uint64) participants.Participant {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.participant == nil || h.revision != revision {
		return nil
	}
	h.calls++
	return h.participant
}

// endCall ends a call that beginCall, lease or lockWaits has counted.
func (h *driverHandle) endCall() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.calls--; h.calls == 0 && h.idle != nil {
		close(h.idle)
		h.idle = nil
	}
}

// open opens the driver for a registration, unless another call has done so.
func (h *driverHandle) open(ctx context.Context, r participants.Registration) error {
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
	case h.t.Halted:
		return h.t.HaltedError()
	case closed:
		return errHandleClosed
	case opened:
		return nil
	}
	h.closeDriver()
	if h.t.hooks.lineage != nil {
		r.Lineage = h.t.hooks.lineage(r)
	}
	p, err := h.t.Drivers.Open(ctx, r, h.t.Logger)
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

// recovers reports whether the participant can list its prepared branches. It returns false while no driver
// is open.
func (h *driverHandle) recovers() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.participant != nil && h.participant.Recovers()
}

// capacity returns the limits that the driver reports, and whether it is open.
func (h *driverHandle) capacity() (c participants.Capacity, open bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if reporter, ok := h.participant.(participants.CapacityReporter); ok {
		c = reporter.Capacity()
	}
	return c, h.participant != nil
}

// close waits for the calls in flight and closes the driver permanently.
func (h *driverHandle) close() {
	h.openLock <- struct{}{}
	defer func() { <-h.openLock }()
	h.mu.Lock()
	h.closed = true
	h.mu.Unlock()
	h.closeDriver()
}

// disconnect waits for the calls in flight and closes the driver. The next call opens it again.
func (h *driverHandle) disconnect() {
	h.openLock <- struct{}{}
	defer func() { <-h.openLock }()
	h.closeDriver()
}

// closeDriver waits for the calls in flight and closes the driver, if one is open. openLock is held.
func (h *driverHandle) closeDriver() {
	h.mu.Lock()
	p := h.participant
	h.participant = nil
	for revoke := range h.leases {
		(*revoke)(errReopened)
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
		h.t.Logger.Warn("cannot close a participant's driver", "participant", h.name, "error", err)
	}
}
