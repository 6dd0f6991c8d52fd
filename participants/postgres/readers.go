package postgres

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/decree-tx/decree/participants/postgres/pgerr"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// Consistent reads have connections of their own, in addition to max_connections.
const (
	// maxReaders bounds the load that reads add to the server. Further reads wait their turn.
	maxReaders = 4
	// maxExports is a separate bound, because an export may last for hours.
	maxExports = 2
)

// readerPool bounds the connections of consistent reads, and keeps idle ones for reuse.
type readerPool struct {
	reads, exports *sqldriver.Gate // set once
	// refusals counts how often the server has refused a connection for writers.
	refusals atomic.Uint64

	mu     sync.Mutex
	idle   []*session // guarded by mu
	closed bool       // guarded by mu
}

func newReaderPool() *readerPool {
	return &readerPool{reads: sqldriver.NewGate(maxReaders), exports: sqldriver.NewGate(maxExports)}
}

// take returns an idle session, or nil.
func (rp *readerPool) take() (s *session) {
	rp.mu.Lock()
	defer rp.mu.Unlock()
	if last := len(rp.idle) - 1; last >= 0 {
		s, rp.idle = rp.idle[last], rp.idle[:last]
	}
	return s
}

// put keeps a session for reuse. It reports false if the caller must close the session instead,
// such as when a writer was refused after the caller read refusals.
func (rp *readerPool) put(s *session, refusals uint64) bool {
	rp.mu.Lock()
	defer rp.mu.Unlock()
	if rp.closed || rp.refusals.Load() != refusals {
		return false
	}
	rp.idle = append(rp.idle, s)
	return true
}

func (rp *readerPool) closeIdle() {
	for s := rp.take(); s != nil; s = rp.take() {
		s.close(context.Background())
	}
}

// yield frees connections for writers: the idle ones now, and the others when their reads end.
func (rp *readerPool) yield() {
	rp.refusals.Add(1)
	rp.closeIdle()
}

func (rp *readerPool) close() {
	rp.mu.Lock()
	rp.closed = true
	rp.mu.Unlock()
	rp.closeIdle()
}

var errWritersFirst = errors.New("the server's connection limit is reached, and writers need the open connections: raise the server's max_connections or the CONNECTION LIMIT of the role or database")

// readerSession returns a live session on the current primary. At the server's connection limit, it
// waits until writers can spare one.
func (p *participant) readerSession(ctx context.Context) (*session, error) {
	atLimit := false
	for retry := newBackoff(); ; atLimit = true {
		s, err := p.tryReaderSession(ctx)
		switch {
		case err == nil:
			return s, nil
		case pgerr.Code(err) == tooManyConnections, errors.Is(err, errWritersFirst):
		case !atLimit || ctx.Err() == nil:
			return nil, p.connectError(err)
		}
		if !retry.Wait(ctx) {
			return nil, fmt.Errorf("%w: %w", errWritersFirst, context.Cause(ctx))
		}
	}
}

func (p *participant) tryReaderSession(ctx context.Context) (*session, error) {
	if err := p.openForWriters(ctx); err != nil {
		return nil, err
	}
	for s := p.readers.take(); s != nil; s = p.readers.take() {
		if p.servers.Current(s.generation) && s.alive(ctx) {
			return s, nil
		}
		s.close(ctx)
	}
	s, err := p.connect(ctx, true)
	if p.refused(err) {
		return p.takeFromWriters(ctx)
	}
	return s, err
}

func (s *session) alive(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	return s.conn.Ping(ctx) == nil
}

// openForWriters makes sure that the pool has a connection for prepares and one for commits, before
// a reader takes what may be the last one that the server allows.
func (p *participant) openForWriters(ctx context.Context) error {
	for held := 0; held < minConnections && p.open.Load() < minConnections; held++ {
		conn, err := p.pool.Acquire(ctx)
		if err != nil {
			p.noteLimit(err)
			return err
		}
		defer conn.Release() // Hold it until we return, so that the next Acquire opens another.
	}
	return nil
}

// takeFromWriters removes an idle connection from the pool, if the remaining ones are enough for the
// running prepares and a commit. Otherwise a pool that once grew to the server's limit would keep
// readers out.
func (p *participant) takeFromWriters(ctx context.Context) (*session, error) {
	conn, err := p.pool.Acquire(ctx)
	if err != nil {
		return nil, err
	}
	// A prepare increments preparing before it reads open (keepSpare), and this does the reverse, so they cannot both
	// take the last connection.
	if left := p.open.Add(-1); left < minConnections || left <= p.preparing.Load() {
		p.open.Add(1)
		conn.Release()
		return nil, errWritersFirst
	}
	return sessionOf(conn.Hijack().PgConn()), nil
}
