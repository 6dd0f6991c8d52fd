package postgres

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/decree-tx/decree/fsm/async"
	"github.com/decree-tx/decree/participants/postgres/pgerr"
)

// newPool makes the pool of a participant. No connection is made before the first
// is needed.
func (p *participant) newPool(ctx context.Context) (*pgxpool.Pool, error) {
	// The pool insists on a connection string to begin with; each connection then
	// takes what dial says.
	pc, err := pgxpool.ParseConfig("host=localhost user=decree dbname=decree sslmode=disable")
	if err != nil {
		return nil, errors.New("invalid PG* environment variables in this process")
	}
	pc.MaxConns = int32(p.cfg.MaxConnections) //nolint:gosec // Validate bounds it
	pc.MaxConnIdleTime = idleConnection
	pc.MaxConnLifetime = connectionLifetime
	pc.MaxConnLifetimeJitter = connectionLifetime / 4
	pc.PingTimeout = pingTimeout
	pc.BeforeConnect = func(ctx context.Context, cc *pgx.ConnConfig) error {
		fresh, err := p.configure(ctx)
		if err == nil {
			*cc = *fresh
		}
		return err
	}
	pc.PrepareConn = func(_ context.Context, conn *pgx.Conn) (bool, error) {
		return p.servers.Current(sessionOf(conn.PgConn()).generation), nil
	}
	pc.AfterConnect = func(context.Context, *pgx.Conn) error {
		p.open.Add(1)
		p.admitOpen()
		return nil
	}
	pc.BeforeClose = func(*pgx.Conn) { p.open.Add(-1) }
	return pgxpool.NewWithConfig(ctx, pc)
}

// withSession lends a session to a call, which may be made again on another where its
// connection is lost: the server was started again, or somebody ended a session
// that was working on another branch a moment ago. That every call can be repeated
// is the contract's; it turns an outcome that nobody would know into a certain one.
// A connection that does not come back idle is closed.
func (p *participant) withSession(ctx context.Context, call func(*session) error) error {
	for try := 1; ; try++ {
		conn, err := p.acquire(ctx)
		if err != nil {
			return err
		}
		s := sessionOf(conn.Conn().PgConn())
		err = p.explainTables(ctx, s, call(s))
		lost := err != nil && conn.Conn().IsClosed()
		// The check for lost commits may already have run, so an answer that a replaced
		// primary gives now must not be acknowledged.
		replaced := !p.servers.Current(s.generation)
		if replaced {
			err = errFailedOver
		}
		p.release(conn)
		if !lost && !replaced || try == maxTries || ctx.Err() != nil {
			return err
		}
		if !replaced && pgerr.Code(err) != adminShutdown {
			p.pool.Reset() // it is likely that all connections are lost
		}
	}
}

var errFailedOver = errors.New("the database failed over during the call")

// acquire takes a connection, which release gives back. If the server allows no more connections,
// it waits for one of those that are open.
func (p *participant) acquire(ctx context.Context) (*pgxpool.Conn, error) {
	var limitErr error
	for retry := backoff(0); p.sessionGate.Enter(ctx); {
		conn, err := p.pool.Acquire(ctx)
		if err == nil {
			return conn, nil
		}
		atLimit := p.noteLimit(err)
		p.sessionGate.Leave()
		if atLimit {
			limitErr = p.connectError(err)
		} else if limitErr == nil || ctx.Err() == nil {
			return nil, p.connectError(err)
		}
		if !retry.wait(ctx) {
			break
		}
	}
	if limitErr != nil {
		return nil, fmt.Errorf("%w: %w", limitErr, context.Cause(ctx))
	}
	return nil, fmt.Errorf("no connection is free: %w", context.Cause(ctx))
}

// noteLimit reports whether the server refused a connection because of a limit. If so, callers
// share the open connections for a while, and consistent reads give up theirs.
func (p *participant) noteLimit(err error) bool {
	if pgerr.Code(err) != tooManyConnections {
		return false
	}
	p.readers.yield()
	open := int(p.open.Load())
	p.sessionGate.Limit(open)
	p.prepareGate.Limit(open - reserved(open))
	p.admitOpen()
	return true
}

// admitOpen lets callers use every open connection. A commit may always try for a second one: the
// server counts connections that are still starting or ending, so it can refuse below its limit.
func (p *participant) admitOpen() {
	open := int(p.open.Load())
	p.sessionGate.AtLeast(max(open, minConnections))
	p.prepareGate.AtLeast(open - reserved(open))
}

// errLastConnection says that a prepare must queue again, because it had the last connection that
// was left for commits and aborts.
var errLastConnection = errors.New("the server's connection limit is reached")

// keepSpare makes sure that one connection is open beyond the given number that prepares use.
// Otherwise prepares could take all that the server allows, and wait for locks that only a commit
// frees. If the server allows just one connection, a prepare may use it.
func (p *participant) keepSpare(ctx context.Context, preparing int64) error {
	if p.open.Load() > preparing {
		return nil
	}
	if _, limit := p.sessionGate.Load(); int64(limit) > preparing {
		spare, err := p.pool.Acquire(ctx)
		if err == nil {
			spare.Release()
			return nil
		}
		if !p.noteLimit(err) {
			return p.connectError(err)
		}
	}
	if preparing > 1 {
		return errLastConnection
	}
	return nil
}

// release gives a session back. Where a branch's SQL has left it changed, nobody waits
// until it is as new.
func (p *participant) release(conn *pgxpool.Conn) {
	s := sessionOf(conn.Conn().PgConn())
	if !s.used || s.conn.IsClosed() || s.conn.TxStatus() != idle {
		conn.Release()
		p.sessionGate.Leave()
		return
	}
	go func() {
		if !s.reset() {
			s.conn.Close(context.Background()) //nolint:errcheck // the server notices in any case
		}
		conn.Release()
		p.sessionGate.Leave()
	}()
}

// maxTries bounds the connections that one call may lose.
const maxTries = 3

// The pace at which something is tried again whose outcome only needs a moment:
// another copy of a prepare that is at its work, a commit that somebody else is
// about to finish.
const (
	minBackoff = 2 * time.Millisecond
	maxBackoff = 100 * time.Millisecond
)

// backoff waits before the next try, each time longer; false means that the context
// has ended.
type backoff time.Duration

func (b *backoff) wait(ctx context.Context) bool {
	*b = min(max(2**b, backoff(minBackoff)), backoff(maxBackoff))
	return async.Sleep(ctx, time.Duration(*b))
}
