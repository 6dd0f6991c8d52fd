package postgres

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/postgres/pgerr"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// newPool creates the participant's pool, which connects on demand.
func (p *participant) newPool(ctx context.Context) (*pgxpool.Pool, error) {
	// pgxpool requires a connection string. BeforeConnect replaces this placeholder for every connection.
	pc, err := pgxpool.ParseConfig("host=localhost user=decree dbname=decree sslmode=disable")
	if err != nil {
		return nil, errors.New("invalid PG* environment variables in this process")
	}
	pc.MaxConns = int32(p.cfg.MaxConnections)
	pc.MaxConnIdleTime = idleConnection
	pc.MaxConnLifetime = connectionLifetime
	pc.MaxConnLifetimeJitter = connectionLifetime / 4
	pc.PingTimeout = pingTimeout
	pc.BeforeConnect = func(ctx context.Context, cc *pgx.ConnConfig) error {
		if ctx.Value(idleOnly{}) != nil {
			return errNoneIdle
		}
		fresh, err := p.configure(ctx, p.open.Load() == 0)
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
	pc.BeforeClose = func(conn *pgx.Conn) {
		p.open.Add(-1)
		s := sessionOf(conn.PgConn())
		s.uncount()
		if conn.IsClosed() {
			p.servers.ConnectionLost(s.generation)
		}
	}
	pc.ShouldPing = func(ctx context.Context, conn pgxpool.ShouldPingParams) bool {
		return conn.IdleDuration > time.Second && ctx.Value(toClose{}) == nil
	}
	return pgxpool.NewWithConfig(ctx, pc)
}

// toClose is the key of a context value that keeps the pool from testing a connection.
type toClose struct{}

// closeIdle closes one idle connection for the benefit of another database, and reports whether there was one.
func (p *participant) closeIdle() bool {
	if s := p.readers.take(); s != nil {
		s.close(p.ctx)
		return true
	}
	if p.pool.Stat().IdleConns() == 0 {
		return false
	}
	ctx, cancel := context.WithTimeout(p.ctx, maxBackoff) // Another caller may take the connection first.
	defer cancel()
	conn, err := p.pool.Acquire(context.WithValue(context.WithValue(ctx, idleOnly{}, true), toClose{}, true))
	if err != nil {
		return false
	}
	p.open.Add(-1)
	sessionOf(conn.Hijack().PgConn()).close(ctx)
	return true
}

// withSession runs call on a pooled session. If the connection is lost or the primary is replaced, it runs call
// again on another one, so call must be idempotent. The retry turns an unknown outcome into a known one. A
// connection can be lost in a server restart, or because an abort terminated it for the branch that it ran
// before. A connection that is still in a transaction afterwards is closed.
func (p *participant) withSession(ctx context.Context, call func(*session) error) error {
	return p.withSessionFor(ctx, nil, call)
}

// withSessionFor is withSession for the statements of a branch, unless prepare is nil.
func (p *participant) withSessionFor(ctx context.Context, prepare *sqldriver.Prepare, call func(*session) error) error {
	for try := 1; ; try++ {
		conn, err := p.acquire(ctx, prepare)
		if err != nil {
			return err
		}
		s := sessionOf(conn.Conn().PgConn())
		socket := s.conn.Conn()
		stop := p.servers.OnReplaced(s.generation, func() { socket.Close() })
		err = p.explainTables(ctx, s, call(s))
		stop()
		if pgerr.Code(err) == readOnlyTransaction { // A switchover leaves connections open.
			p.servers.RequestSurvey()
		}
		if e := serverError(err); e != nil && e.Routine == "RevalidateCachedQuery" { // One of decree's own tables was altered.
			s.conn.Close(ctx)
		}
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
			p.pool.Reset() // the other connections are probably dead too
		}
	}
}

var errFailedOver = errors.New("the database failed over during the call")

// acquire takes a connection, which release gives back. If the server allows no more connections,
// it waits for one of those that are open.
func (p *participant) acquire(ctx context.Context, prepare *sqldriver.Prepare) (*pgxpool.Conn, error) {
	use := sqldriver.ForFinish
	if prepare != nil {
		use = sqldriver.ForPrepare
		prepare.Queued()
		defer prepare.Working()
	}
	var limitErr error
	for retry := newBackoff(); ; {
		turn, ok := p.enter(ctx, use)
		if !ok {
			break
		}
		conn, err := p.pool.Acquire(ctx)
		if err == nil {
			sessionOf(conn.Conn().PgConn()).turn = turn
			return conn, nil
		}
		atLimit := p.noteLimit(err)
		p.sessionGate.Leave()
		turn.Leave()
		if atLimit {
			limitErr = p.connectError(err)
		} else if limitErr == nil || ctx.Err() == nil {
			return nil, p.connectError(err)
		}
		if !retry.Wait(ctx) {
			break
		}
	}
	if limitErr != nil {
		return nil, fmt.Errorf("%w: %w", limitErr, context.Cause(ctx))
	}
	return nil, fmt.Errorf("no connection is free: %w", context.Cause(ctx))
}

// enter passes the participant's gate and gets a turn on the server. A prepare waits for its turn outside the gate,
// where it cannot delay a commit. Other calls, whose number has no bound, pass the gate first.
func (p *participant) enter(ctx context.Context, use sqldriver.Use) (turn sqldriver.Turn, ok bool) {
	if use == sqldriver.ForPrepare {
		if turn, ok = p.share.Enter(ctx, use, txn.TxID{}); ok && !p.sessionGate.Enter(ctx) {
			turn.Leave()
			ok = false
		}
	} else if p.sessionGate.Enter(ctx) {
		if turn, ok = p.share.Enter(ctx, use, txn.TxID{}); !ok {
			p.sessionGate.Leave()
		}
	}
	return turn, ok
}

// refused reports whether the server refused a connection because of a limit, and notifies the databases that share
// that limit. The routine identifies it, because the message may be translated.
func (p *participant) refused(err error) bool {
	var pgErr *pgconn.PgError
	if !errors.As(err, &pgErr) || pgErr.Code != tooManyConnections {
		return false
	}
	switch pgErr.Routine {
	case "CheckMyDatabase":
	case "InitializeSessionUserId":
		p.share.Refused(sqldriver.SameLogin)
	default:
		p.share.Refused(sqldriver.WholeServer)
	}
	return true
}

// noteLimit reports whether the server refused a connection because of a limit, or the DSN has stopped
// leading there. If so, callers share the open connections for a while, and consistent reads give up theirs.
func (p *participant) noteLimit(err error) bool {
	if !p.refused(err) && (!p.loginRejected(err) && !p.servers.OnlyOpenConnections() || p.open.Load() == 0) {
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

// errLastConnection means that a prepare must queue again, because it took the last connection left for commits
// and aborts.
var errLastConnection = errors.New("the server's connection limit is reached")

// keepSpare makes sure that one connection is open beyond the given number that prepares use.
// Otherwise prepares could take all that the server allows, and wait for locks that only a commit
// frees. If the server allows just one connection, a prepare may use it.
func (p *participant) keepSpare(ctx context.Context, preparing int64) error {
	if p.open.Load() > preparing || p.share.Contested() {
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

// release returns a connection to the pool. A session that ran a branch's SQL is reset first, in the
// background.
func (p *participant) release(conn *pgxpool.Conn) {
	s := sessionOf(conn.Conn().PgConn())
	turn := s.turn
	if !s.used || s.conn.IsClosed() || s.conn.TxStatus() != idle {
		conn.Release()
		p.sessionGate.Leave()
		turn.Leave()
		return
	}
	go func() {
		if !s.reset() {
			s.conn.Close(context.Background())
		}
		conn.Release()
		p.sessionGate.Leave()
		turn.Leave()
	}()
}

// maxTries limits how many connections one call may try.
const maxTries = 3

// The range of delays while waiting for another session, such as one that is preparing or committing the same
// branch.
const (
	minBackoff = 2 * time.Millisecond
	maxBackoff = 100 * time.Millisecond
)

func newBackoff() async.Backoff { return async.NewBackoff(minBackoff, maxBackoff) }
