package prepare_test

import (
	"container/heap"
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/drive"
	"github.com/decree-tx/decree/coordinator/internal/prepare"
)

// This file models PostgreSQL and its driver in virtual time. replay_test.go compares that with the real ones.

const (
	roundTrip   = 300 * time.Microsecond
	lockTimeout = 2 * time.Second
	minLockWait = 100 * ms
)

type event struct {
	at     time.Duration
	serial int
	do     func()
}

type events []*event

func (e events) Len() int      { return len(e) }
func (e events) Swap(i, j int) { e[i], e[j] = e[j], e[i] }
func (e *events) Push(x any)   { *e = append(*e, x.(*event)) }
func (e events) Less(i, j int) bool {
	return e[i].at < e[j].at || e[i].at == e[j].at && e[i].serial < e[j].serial
}

func (e *events) Pop() (last any) {
	last, *e = (*e)[len(*e)-1], (*e)[:len(*e)-1]
	return last
}

func (w *world) after(d time.Duration, do func()) {
	w.serial++
	heap.Push(&w.events, &event{w.elapsed + max(d, 0), w.serial, do})
}

// semaphore serves its waiters in order. The first sessions hold it.
type semaphore struct {
	size     int
	sessions []*session
}

func (m *semaphore) acquire(s *session, then func()) {
	if m.sessions, s.granted = append(m.sessions, s), then; len(m.sessions) <= m.size {
		then()
	}
}

func (m *semaphore) release(s *session) {
	if i := slices.Index(m.sessions, s); i >= 0 {
		if m.sessions = slices.Delete(m.sessions, i, i+1); i < m.size && len(m.sessions) >= m.size {
			next := m.sessions[m.size-1]
			next.after(0, next.granted)
		}
	}
}

type database struct {
	*prepare.Participant
	w            *world
	disturbed    bool
	pool, row    semaphore
	handedOverAt time.Duration // the row
	polling      bool
}

// syncTime returns how long a sync takes that starts now.
func (d *database) syncTime() time.Duration {
	w := d.w
	took := roundTrip + w.sync*time.Duration(800+w.noise.IntN(400))/1000
	switch {
	case d.disturbed && w.disturbed(stalled, w.elapsed):
		return took + disturbAt + w.lasts - w.elapsed
	case d.disturbed && w.disturbed(slowDisk, w.elapsed):
		return 5 * took
	}
	return took
}

// session is a database transaction.
type session struct {
	*database
	run                    *run // nil for a batch
	call                   prepare.Call
	granted                func()
	hasRow, voted, stopped bool
}

func (s *session) after(d time.Duration, do func()) {
	s.w.after(d, func() {
		if !s.stopped {
			do()
		}
	})
}

func (s *session) end() {
	s.stopped = true
	s.pool.release(s)
	// When a row's holder ends, its waiters race for the new version, and the lock timeouts of the losers start again.
	if all := s.row.sessions; len(all) > 1 && all[0] == s {
		winner := 1 + s.w.noise.IntN(len(all)-1)*s.w.noise.IntN(2)
		all[1], all[winner], s.handedOverAt = all[winner], all[1], s.w.elapsed
	}
	s.row.release(s)
}

// execute runs a request's statement, and calls either done or, after a lock timeout, blocked.
func (s *session) execute(r *request, timeout time.Duration, done, blocked func()) {
	w := s.w
	switch left := disturbAt + w.lasts - w.elapsed; {
	case s.disturbed && w.disturbed(lockedTable, w.elapsed) && !s.hasRow:
		if s.reportWaitWhile(func() bool { return w.disturbed(lockedTable, w.elapsed) }); left > timeout {
			s.after(timeout, blocked)
		} else {
			s.after(left, func() { s.execute(r, timeout, done, blocked) })
		}
	case s.hasRow || !r.sharesRowAt(s.Name) || r.rejectedAt(s.Name):
		s.after(r.statement, done)
	default:
		s.row.acquire(s, func() {
			s.hasRow = true
			s.after(r.statement, done)
		})
		if !s.hasRow {
			w.watchLocks(s.database)
			s.after(drive.SlowPollInterval, func() {
				if s.run != nil && !s.hasRow {
					s.run.WaitsForLock()
				}
			})
			s.reportWaitWhile(func() bool { return !s.hasRow })
			s.awaitRow(timeout, timeout, blocked)
		}
	}
}

// reportWaitWhile stands for the slow polls, as far as they concern the queue of the session's row.
func (s *session) reportWaitWhile(waits func() bool) {
	if s.run == nil || !s.w.rowHints {
		return
	}
	s.after(drive.SlowPollInterval, func() {
		if waits() {
			prepare.WithRowWaiters([]prepare.Call{s.call})
			s.reportWaitWhile(waits)
		}
	})
}

func (s *session) awaitRow(left, timeout time.Duration, blocked func()) {
	s.after(left, func() {
		switch left := s.handedOverAt + timeout - s.w.elapsed; {
		case s.hasRow:
		case left > 0:
			s.awaitRow(left, timeout, blocked)
		default:
			blocked()
		}
	})
}
