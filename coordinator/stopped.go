package coordinator

import "github.com/decree-tx/decree/fsm/support/async"

// stoppedDrives holds the drives whose last proposal has an unknown outcome, and replaces them after a
// barrier (R5). All fields are guarded by term.mu.
type stoppedDrives struct {
	t        *term
	waiting  []*txDrive // for the next barrier
	settling bool       // settle is running
}

// suspendUntilBarrier stops a drive because its last proposal may or may not have been logged. The drive
// proposes and sends nothing more, and is replaced after a barrier (R5). mu is held.
func (d *txDrive) suspendUntilBarrier() {
	d.fail(ErrOutcomeUnknown)
	for _, b := range d.counted {
		d.t.queue(b.Participant).deliveries.Suspend(d.id)
	}
	d.stopPreparing()
	d.t.receipts.remove(d)
	d.t.stopped.add(d)
}

// add queues a drive for the next barrier. mu is held.
func (s *stoppedDrives) add(d *txDrive) {
	s.waiting = append(s.waiting, d)
	if !s.settling {
		s.settling = true
		s.t.Go(s.settle)
	}
}

// settle passes a barrier, after which the applied state shows which of the stopped drives' proposals
// were logged, and then resumes their transactions from that state. It backs off after each round, because a
// drive may stop again immediately. After a loss of leadership, the barrier keeps failing until the term
// ends.
func (s *stoppedDrives) settle() {
	t := s.t
	for attempt := 0; ; attempt++ {
		t.mu.Lock()
		batch := s.waiting // drives that stop from now on need another barrier
		s.waiting = nil
		s.settling = len(batch) > 0
		t.mu.Unlock()
		if len(batch) == 0 {
			return
		}
		if err := t.log.Barrier(t.Ctx); err != nil {
			t.mu.Lock()
			s.waiting = append(s.waiting, batch...)
			t.mu.Unlock()
		} else {
			t.mu.Lock()
			t.resumeTogether(func() { s.replace(batch) })
			t.mu.Unlock()
		}
		if !async.Sleep(t.Ctx, t.Backoff.Pause(attempt)) {
			return
		}
	}
}

// replace exchanges stopped drives for new ones that are built from the applied state. mu is held.
func (s *stoppedDrives) replace(batch []*txDrive) {
	t := s.t
	for _, old := range batch {
		if t.ended || t.live[old.id] != old {
			continue
		}
		tx, ok := t.View.Transaction(old.id)
		if !ok {
			tx = nil
		}
		now := t.log.Now()
		core, acts := old.AfterBarrier(tx, now)
		if core == nil {
			old.finish()
			continue
		}
		old.unregister()
		d := newDrive(t, old.id, core)
		d.trace, d.traceContext = old.trace, old.traceContext
		d.recording.ContinueFrom(&old.recording, core.Decided())
		d.addResumed(now, acts)
	}
}
