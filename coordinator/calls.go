package coordinator

import (
	"time"

	"github.com/decree-tx/decree/participants"
)

// A call to a participant is either blocking or asynchronous. A blocking call runs on the worker pool. An
// asynchronous ("started") call has no goroutine, and waits in a list until it returns or times out.

// maxIdleWorkers limits the idle goroutines of the worker pool, which then use about 2 MB.
const maxIdleWorkers = 256

// startedCall is the state of an asynchronous call to a [participants.Starter]. Guarded by term.mu.
type startedCall struct {
	started    participants.Started
	deadline   time.Time
	list       *startedCalls // nil once it has ended or was cancelled
	prev, next *call         // in list
}

// startedCalls lists the asynchronous calls of one phase to one participant, oldest first. They all have the
// same timeout, so the list is also sorted by deadline.
type startedCalls struct {
	first, last *call
	timer       *time.Timer // fires no later than the first deadline; nil if not set
}

func (s *startedCalls) add(c *call) {
	c.list, c.startedCall.prev = s, s.last
	if s.last == nil {
		s.first = c
	} else {
		s.last.startedCall.next = c
	}
	s.last = c
}

func (s *startedCalls) remove(c *call) {
	link := &c.startedCall
	if link.prev == nil {
		s.first = link.next
	} else {
		link.prev.startedCall.next = link.next
	}
	if link.next == nil {
		s.last = link.prev
	} else {
		link.next.startedCall.prev = link.prev
	}
	*link = startedCall{}
}

// cancel removes an asynchronous call from its list and cancels it. It returns false if that is too late,
// because call.Ended has been or is about to be called. mu is held.
func (c *call) cancel() bool {
	if c.list == nil {
		return false
	}
	cancelled := c.started.Cancel()
	c.list.remove(c)
	if cancelled {
		c.queue.driver.EndCall()
	}
	return cancelled
}

// setCallTimer sets the timer for a list's first deadline, unless it is already set. mu is held.
func (q *participantQueue) setCallTimer(s *startedCalls) {
	if s.timer != nil || s.first == nil {
		return
	}
	s.timer = time.AfterFunc(time.Until(s.first.deadline), func() {
		q.t.mu.Lock()
		defer q.t.mu.Unlock()
		s.timer = nil
		if !q.t.ended {
			q.expireCalls(s, time.Now())
			q.setCallTimer(s)
		}
	})
}

// maxExpiredPerBatch limits how many calls are canceled while mu is held. Calls that were sent together
// expire together, and would otherwise block the transactions of other participants.
const maxExpiredPerBatch = 16

// expireCalls cancels one batch of the calls whose deadline has passed. mu is held.
func (q *participantQueue) expireCalls(s *startedCalls, now time.Time) {
	for range maxExpiredPerBatch {
		c := s.first
		if c == nil || now.Before(c.deadline) {
			return
		}
		if c.cancel() {
			q.callEnded(c, participants.Vote{}, q.t.timeoutErrorFor(c.work.Kind))
		}
	}
}

// cancelStarted cancels all asynchronous calls when the term ends. mu is held.
func (q *participantQueue) cancelStarted() {
	for _, s := range []*startedCalls{&q.startedPrepares, &q.startedDeliveries} {
		if s.timer != nil {
			s.timer.Stop()
		}
		for c := s.first; c != nil; c = s.first {
			c.cancel()
		}
	}
}
