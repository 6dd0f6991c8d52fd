package coordinator

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/decree-tx/decree/participants"
)

// driverHandle opens a participant's driver at the first call, and again when the
// registration has changed. It waits for the calls under way before it opens the next
// driver, because some resources can be open only once.
type driverHandle struct {
	// set once by newDriverHandle
	t        *term
	name     string
	openLock chan struct{} // has room for one: who opens or closes the driver

	noLockReports atomic.Bool // the driver that was opened last is no participants.LockReporter

	mu          sync.Mutex               // held for moments only
	participant participants.Participant // guarded by mu; nil while none is open, or it is about to be closed
	revision    uint64                   // guarded by mu: of the registration that it was opened with
	closed      bool                     // guarded by mu: none will be opened again
	calls       int                      // guarded by mu: under way
	idle        chan struct{}            // guarded by mu: closed at the end of the last call; nil where nobody waits

	leases map[*context.CancelCauseFunc]bool // guarded by mu: see lease
}

func newDriverHandle(t *term, name string) *driverHandle {
	return &driverHandle{t: t, name: name, openLock: make(chan struct{}, 1)}
}

// errHandleClosed answers a call after the end of the term, or after the participant was
// deleted.
var errHandleClosed = errors.New("the connection to the participant is closed")

// call opens the driver if it must, and has the participant called.
func (h *driverHandle) call(ctx context.Context, call func(participants.Participant) error) error {
	for {
		r, ok := h.t.view.Participant(h.name)
		if !ok {
			return fmt.Errorf("%w %q", ErrUnknownParticipant, h.name)
		}
		if p := h.beginCall(r.Revision); p != nil {
			defer h.endCall()
			return call(p)
		}
		if err := h.open(ctx, r); err != nil {
			return err
		}
	}
}

// errReopened ends a lease.
var errReopened = errors.New("the participant's registration has changed")

// lease is a call that may last for hours, until release. revoke is called if the driver has to be
// closed before, because transactions wait for that.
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

// start makes a call that needs no goroutine; release must follow once it has ended. It
// returns nil where that can't be done now: the driver is not open, or can't make such
// calls, or the prepare has to wait for its staging. It does not block.
func (h *driverHandle) start(c participants.Call, staged bool, to participants.Listener) participants.Started {
	r, ok := h.t.view.Participant(h.name)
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

// errNotOpen answers lockWaits while no driver is open that can report them.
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

// use counts a call of the participant, and returns it if it is open at a revision; else nil.
func (h *driverHandle) beginCall(revision uint64) participants.Participant {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.participant == nil || h.revision != revision {
		return nil
	}
	h.calls++
	return h.participant
}

// release ends a call that use has counted.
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
	case closed:
		return errHandleClosed
	case opened:
		return nil
	}
	h.closeDriver()
	if h.t.cfg.Lineage != nil {
		r.Lineage = h.t.cfg.Lineage(r)
	}
	p, err := h.t.drivers.Open(ctx, r, h.t.logger)
	if err != nil {
		return err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.participant, h.revision = p, r.Revision
	_, reports := p.(participants.LockReporter)
	h.noLockReports.Store(!reports)
	return nil
}

// recovers reports whether the participant can list what it holds prepared. While the driver is
// being opened the answer is no.
func (h *driverHandle) recovers() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.participant != nil && h.participant.Recovers()
}

// close waits for the calls under way and closes the driver for good.
func (h *driverHandle) close() {
	h.openLock <- struct{}{}
	defer func() { <-h.openLock }()
	h.mu.Lock()
	h.closed = true
	h.mu.Unlock()
	h.closeDriver()
}

// closeDriver closes the driver, if one is open, after the calls under way. opening is held.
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
		h.t.logger.Warn("cannot close a participant's driver", "participant", h.name, "error", err)
	}
}
