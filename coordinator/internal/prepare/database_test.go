package prepare_test

import (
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
	// noWait is the lock timeout of a batch's members after the first.
	noWait = ms
	// lockPeriod is how long another session keeps its random rows before it locks others.
	lockPeriod = 500 * ms
)

type event struct {
	at     time.Duration
	serial int
	do     func()
}

func (e *event) before(other *event) bool {
	return e.at < other.at || e.at == other.at && e.serial < other.serial
}

// events is a binary heap. With container/heap, it would take a quarter of the tests' time.
type events []event

func (all *events) push(e event) {
	h := append(*all, e)
	i := len(h) - 1
	for ; i > 0 && e.before(&h[(i-1)/2]); i = (i - 1) / 2 {
		h[i] = h[(i-1)/2]
	}
	h[i], *all = e, h
}

func (all *events) pop() event {
	h, i := *all, 0
	first, last := h[0], h[len(h)-1]
	for child := 1; child < len(h)-1; i, child = child, 2*child+1 {
		if h[child+1].before(&h[child]) {
			child++
		}
		if !h[child].before(&last) {
			break
		}
		h[i] = h[child]
	}
	h[i], *all = last, h[:len(h)-1]
	return first
}

func (w *world) after(d time.Duration, do func()) {
	w.serial++
	w.events.push(event{w.elapsed + max(d, 0), w.serial, do})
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
	w                   *world
	disturbed           bool
	pool, row           semaphore
	handedOverAt        time.Duration // the row
	polling, identified bool
	opensAt             time.Duration // the driver
	connected           int           // the connections that are open, or being opened
}

func (d *database) open() bool { return d.w.elapsed >= d.opensAt }

// connect gives a session a connection, which may have to be opened first.
func (s *session) connect(then func()) {
	s.pool.acquire(s, func() {
		if s.connected < min(len(s.pool.sessions), s.pool.size) {
			s.connected++
			s.after(max(s.opensAt-s.w.elapsed, 0)+s.w.connectTime, then)
		} else {
			then()
		}
	})
}

// compute returns the time until the CPU has done some more work.
func (w *world) compute(work time.Duration) time.Duration {
	w.cpuFreeAt = max(w.cpuFreeAt, w.elapsed) + work
	return w.cpuFreeAt - w.elapsed
}

// syncTime returns how long a sync takes that starts now.
func (d *database) syncTime() time.Duration {
	w := d.w
	took := w.compute(w.cpu) + roundTrip + w.sync*time.Duration(800+w.noise.IntN(400))/1000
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
	prepared               bool
	rollbacks              int
}

func (s *session) after(d time.Duration, do func()) {
	rollbacks := s.rollbacks
	s.w.after(d, func() {
		if !s.stopped && s.rollbacks == rollbacks {
			do()
		}
	})
}

func (s *session) end() {
	s.stopped = true
	s.pool.release(s)
	s.releaseRow()
}

// rollBack cancels the session's work and releases its lock, but keeps its connection.
func (s *session) rollBack() {
	s.rollbacks++
	s.hasRow = false
	s.releaseRow()
}

func (s *session) releaseRow() {
	// When a row's holder ends, its waiters race for the new version, and the lock timeouts of the losers start again.
	if all := s.row.sessions; len(all) > 1 && all[0] == s {
		winner := 1 + s.w.noise.IntN(len(all)-1)*s.w.noise.IntN(2)
		all[1], all[winner], s.handedOverAt = all[winner], all[1], s.w.elapsed
	}
	s.row.release(s)
}

// statementTime counts the CPU's queue only for a prepare, because the members of a batch share one pipeline.
func (s *session) statementTime(r *request) time.Duration {
	if took := s.w.compute(s.w.cpu / 2); s.run != nil {
		return r.statement + took
	}
	return r.statement + s.w.cpu/2
}

// execute runs a request's statement, and calls either done or, after a lock timeout, blocked.
func (s *session) execute(r *request, timeout time.Duration, done, blocked func()) {
	w := s.w
	var until time.Duration // when another session releases the lock that the statement needs
	if s.disturbed && w.disturbed(lockedTable, w.elapsed) && !s.hasRow {
		until = disturbAt + w.lasts
	} else if s.Name == r.databases[0] {
		until = r.lockedUntil
	}
	switch left := until - w.elapsed; {
	case left > 0:
		if s.reportWaitWhile(func() bool { return w.elapsed < until }); left > timeout {
			s.after(timeout, blocked)
		} else {
			s.after(left, func() { s.execute(r, timeout, done, blocked) })
		}
	case s.hasRow || !r.sharesRowAt(s.Name) || r.rejectedAt(s.Name):
		s.after(s.statementTime(r), done)
	default:
		s.row.acquire(s, func() {
			s.hasRow = true
			s.after(s.statementTime(r), done)
		})
		if !s.hasRow {
			w.watchLocks(s.database)
			w.later(2*drive.PollInterval, func() { // The leader polls at once if the votes have stopped.
				if s.run != nil && !s.stopped && !s.hasRow && w.elapsed-s.handedOverAt >= drive.PollInterval {
					s.run.WaitsForLock()
				}
			})
			s.reportWaitWhile(func() bool { return !s.hasRow })
			s.awaitRow(timeout, timeout, blocked)
		}
	}
}

// reportWaitWhile stands for the slow polls, as far as they concern the scheduler.
func (s *session) reportWaitWhile(waits func() bool) {
	if s.run == nil {
		return
	}
	s.w.later(drive.SlowPollInterval, func() {
		if !s.stopped && waits() {
			s.run.WaitsForLock()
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
