package coordinator

import (
	"time"

	"github.com/decree-tx/decree/participants"
)

// A call to a participant has a goroutine of the worker pool, or none: it is started then,
// and stands in a list until the participant answers or its time is up.

// maxIdleWorkers bounds the goroutines that wait for a next job: they hold some 2 MB.
const maxIdleWorkers = 256

// startedCall is the part of a call that is under way without a goroutine, because its
// participant is a [participants.Starter]. Guarded by term.mu.
type startedCall struct {
	started    participants.Started
	deadline   time.Time
	list       *startedCalls // nil once it has ended or was cancelled
	prev, next *call         // in list
}

// startedCalls are the started calls of one phase to one participant, in the order in which
// they left, which is that of their deadlines.
type startedCalls struct {
	first, last *call
	timer       *time.Timer // for the deadline of the first, or of one before it; nil while not set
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

// cancel takes a started call out of its list and gives it up. It returns false where that
// comes too late: the call has ended, or call.Ended is about to hear of it. mu is held.
func (c *call) cancel() bool {
	if c.list == nil {
		return false
	}
	cancelled := c.started.Cancel()
	c.list.remove(c)
	if cancelled {
		c.queue.driver.endCall()
	}
	return cancelled
}

// setCallTimer sets the timer for the first deadline of a list, unless it is set. mu is
// held.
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

// maxExpiredPerBatch bounds the calls that are given up in one go. Calls that left together
// expire together, and other participants' transactions wait for mu meanwhile.
const maxExpiredPerBatch = 16

// expireCalls gives up the first calls of a list whose deadline has passed. mu is held.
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

// cancelStarted gives up all calls without a goroutine, at the end of the term. mu is held.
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
