package mysql

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// idleFor is how long an idle session stays open. Each one occupies a server thread.
const idleFor = 5 * time.Minute

// pool is a pool of sessions with a limit on how many are in use.
type pool struct {
	dialer  *dialer
	purpose string // for error messages
	size    int
	use     sqldriver.Use
	gate    *sqldriver.Gate // entered once for each session in use
	// The driver's pools share the server's connection limit. reserve is the pool for short
	// operations. The other pools make sure that it has a connection before they lend one, because
	// branches wait for locks that only those operations release. If the server refuses that
	// connection, donor closes an idle one.
	reserve, donor *pool
	// evictReaders is called when the server refuses a connection. It is nil in the pool for reads.
	evictReaders func()

	mu     sync.Mutex
	closed bool
	idle   []*session      // least recently used first
	lent   map[uint64]bool // by connection ID
}

func newPool(d *dialer, size int, use sqldriver.Use, purpose string) *pool {
	return &pool{dialer: d, purpose: purpose, size: size, use: use, gate: sqldriver.NewGate(size), lent: map[uint64]bool{}}
}

// lends reports whether the connection with this ID is currently lent out by the pool.
func (p *pool) lends(connection uint64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.lent[connection]
}

// errFull is returned when no session became available in time.
type errFull struct{ *pool }

func (e errFull) Error() string {
	return fmt.Sprintf("all %d connections for %s are in use", e.size, e.purpose)
}

// limitPause is the time between two attempts to connect to a server at its limit, which needs a
// moment to notice that a connection was closed.
const limitPause = 10 * time.Millisecond

// take returns a session, which the caller must return with put. If the pool or the server is at
// its limit, take waits until ctx ends, and then returns an errFull or the server's last error.
func (p *pool) take(ctx context.Context) (*session, error) {
	return p.takeFor(ctx, txn.TxID{})
}

var errBudget = errors.New("the participants on this database server are using all of its connection budget: raise the server's max_connections or the user's MAX_USER_CONNECTIONS")

// takeFor is take for a branch of a transaction.
func (p *pool) takeFor(ctx context.Context, tx txn.TxID) (*session, error) {
	var refusal error = errFull{p}
	for retry := async.NewBackoff(limitPause, 10*limitPause); p.gate.Enter(ctx); {
		s, err := p.lend(ctx, p.use, tx)
		if err == nil && p.use == sqldriver.ForPrepare && p.dialer.share.Overdrawn() {
			p.put(s)
			err = errBudget
		} else if !p.mustShare(err) {
			return s, err
		}
		if refusal = err; !retry.Wait(ctx) {
			break
		}
	}
	return nil, refusal
}

// mustShare reports whether a caller that could not connect should wait for one of the open sessions.
func (p *pool) mustShare(err error) bool {
	return atConnectionLimit(err) || err != nil && (p.dialer.servers.LoginRejected(err) || p.dialer.servers.OnlyOpenConnections()) && p.open() > 0
}

// takeBranchless returns a session that has never run a branch. It fails without waiting if the
// pool has no such session and cannot open one.
func (p *pool) takeBranchless(ctx context.Context) (*session, error) {
	if !p.gate.TryEnter() {
		return nil, errFull{p}
	}
	return p.lend(ctx, sqldriver.ForFinish, txn.TxID{})
}

// lend finds a session for a caller that has entered the gate, and leaves the gate if it fails.
func (p *pool) lend(ctx context.Context, use sqldriver.Use, tx txn.TxID) (*session, error) {
	share := p.dialer.share
	if p.reserve != nil && p.reserve.open() == 0 && (use == sqldriver.ForRead || !share.Contested()) {
		spare, err := p.reserve.take(ctx)
		if err != nil {
			p.gate.Leave()
			return nil, err
		}
		p.reserve.put(spare)
	}
	turn, ok := share.Enter(ctx, use, tx)
	if !ok {
		p.gate.Leave()
		return nil, errBudget
	}
	s, err := p.find(ctx, use != p.use)
	if err != nil {
		if mysqlerr.Number(err) == errManyConnections {
			share.Refused(sqldriver.WholeServer)
		} else if atConnectionLimit(err) {
			share.Refused(sqldriver.SameLogin)
		}
		turn.Leave()
		p.gate.Leave()
		return nil, err
	}
	s.turn = turn
	return s, nil
}

// find returns an idle session or a new one.
func (p *pool) find(ctx context.Context, branchless bool) (*session, error) {
	s, mayDial := p.pick(branchless)
	for s != nil && !s.usable(ctx) {
		s.dead = true
		s.close()
		s, mayDial = p.pick(branchless)
	}
	if s == nil && !mayDial {
		return nil, errFull{p}
	}
	dialed := s == nil
	if dialed {
		var err error
		if s, err = p.dialer.dialFor(ctx, !branchless && p.open() == 0); err != nil {
			if p.mustShare(err) && (branchless || errors.Is(err, sqldriver.ErrLoginRejected)) {
				p.gate.Limit(p.open()) // The caller can use the reserve, or closing another connection would not help.
			} else if p.mustShare(err) {
				p.shareOpenSessions()
			}
			return nil, err
		}
	}
	p.noteLent(s)
	if dialed {
		p.gate.AtLeast(p.open())
	}
	return s, nil
}

// renew replaces a lent session with a new one. If it cannot connect, it returns the old one to the pool.
func (p *pool) renew(ctx context.Context, old *session) (*session, error) {
	s, err := p.dialer.dial(ctx)
	if atConnectionLimit(err) { // The next attempt can use the old session's place.
		old.retire()
	}
	if err != nil {
		p.put(old)
		return nil, err
	}
	s.turn = old.turn
	p.noteLent(s)
	old.retire()
	p.keep(old)
	return s, nil
}

func (p *pool) noteLent(s *session) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lent[s.owner.Connection] = true
}

// open returns the number of open connections.
func (p *pool) open() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.idle) + len(p.lent)
}

// shareOpenSessions lowers the pools' limits to the connections that are already open, after the
// server has refused another. One is kept for short operations, and the rest are for branches.
func (p *pool) shareOpenSessions() {
	n := p.open()
	if p.evictReaders == nil { // a read may only replace a connection that is idle
		if !p.donor.closeIdle() && p.reserve.open() > 1 {
			p.reserve.closeIdle()
		}
		p.gate.Limit(n)
		return
	}
	p.evictReaders()
	switch {
	case p.dialer.servers.OnlyOpenConnections(): // A closed connection could not be replaced.
	case p.reserve != nil:
		p.reserve.gate.Limit(1)
		for p.reserve.open() > 1 && p.reserve.closeIdle() {
			n++
		}
	case n == 0 && p.donor != nil:
		p.donor.closeIdle()
		p.donor.gate.Limit(p.donor.open())
	}
	p.gate.Limit(n)
}

// closeIdle closes one idle session, and reports whether there was one.
func (p *pool) closeIdle() bool {
	s := p.pop()
	if s != nil {
		s.close()
	}
	return s != nil
}

// closeIdle closes one idle session for the benefit of another database, and reports whether there was one. The
// last one for short operations goes last.
func (p *participant) closeIdle() bool {
	return p.readPool.closeIdle() || p.pool.open() > 1 && p.pool.closeIdle() || p.branchPool.closeIdle() || p.pool.closeIdle()
}

// withSession calls work with a session from the pool for short operations.
func (p *participant) withSession(ctx context.Context, work func(*session) error) error {
	s, err := p.pool.take(ctx)
	if err != nil {
		return err
	}
	defer p.pool.put(s)
	if err = work(s); isMissingTable(err) {
		return cmp.Or(p.checkTables(ctx, s), err)
	}
	if isDenied(err) {
		s.retire() // so that the caller's next attempt logs in again
	}
	if !s.current() {
		return errFailedOver
	}
	return err
}

// full reports whether the next take will wait.
func (p *pool) full() bool {
	inUse, limit := p.gate.Load()
	return inUse >= limit
}

// hasSpare reports whether a session is idle and less than half of the pool is in use. The other
// half stays available for health checks while commits wait for a replica.
func (p *pool) hasSpare() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	inUse, limit := p.gate.Load()
	return len(p.idle) > 0 && 2*inUse < limit
}

// put returns a session to the pool. The session must be dead or have no open transaction.
func (p *pool) put(s *session) {
	defer s.turn.Leave()
	if s.unidentified {
		s.retire()
	}
	if s.misdirected {
		// A switchover leaves connections open, and only a new one can find the new primary.
		s.dead = true
		for p.closeIdle() {
		}
	}
	if s.used && s.startReset() != nil {
		s.dead = true
	}
	if !p.keep(s) {
		s.close()
	}
	p.gate.Leave()
}

func (p *pool) keep(s *session) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.lent, s.owner.Connection)
	if s.dead || p.closed {
		return false
	}
	s.idle = time.Now()
	p.idle = append(p.idle, s)
	return true
}

// pop removes any idle session. It returns nil if there is none.
func (p *pool) pop() *session {
	s, _ := p.pick(false)
	return s
}

// pick removes the most recently used idle session that suits the caller. Callers that can use
// any session get a branchless one only if no other is idle. If none suits, mayDial reports
// whether the pool may open another connection.
func (p *pool) pick(branchless bool) (_ *session, mayDial bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.idle) == 0 {
		return nil, true
	}
	i := len(p.idle) - 1
	for i >= 0 && p.idle[i].ranBranch == branchless {
		i--
	}
	if i < 0 && branchless {
		inUse, limit := p.gate.Load()
		return nil, inUse+len(p.idle) <= limit
	}
	if i < 0 {
		i = len(p.idle) - 1
	}
	s := p.idle[i]
	p.idle = slices.Delete(p.idle, i, i+1)
	return s, false
}

// trim closes the sessions that have been idle for longer than idleFor.
func (p *pool) trim(now time.Time) {
	p.mu.Lock()
	n := 0
	for n < len(p.idle) && now.Sub(p.idle[n].idle) > idleFor {
		n++
	}
	old := append([]*session(nil), p.idle[:n]...)
	p.idle = slices.Delete(p.idle, 0, n)
	p.mu.Unlock()
	for _, s := range old {
		s.close()
	}
}

// close closes the idle sessions. Those in use are closed when they are returned.
func (p *pool) close() {
	p.mu.Lock()
	idle := p.idle
	p.idle, p.closed = nil, true
	p.mu.Unlock()
	for _, s := range idle {
		s.close()
	}
}
