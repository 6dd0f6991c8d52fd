package mysql

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
	"github.com/decree-tx/decree/participants/sqldriver"
	"github.com/decree-tx/decree/participants/statements"
)

var _ participants.Snapshotter = (*participant)(nil)

// readSessions bounds the consistent reads that run at once. They have a pool of their own, so a
// slow read never occupies a session that a branch could use.
const readSessions = 4

// errEvicted ends a read whose connection is needed for a branch or a commit.
var errEvicted = errors.New("the read was stopped because the server is at its connection limit and transactions have priority")

// reader implements [participants.Reader].
type reader struct {
	// set once by BeginRead
	p       *participant
	session *session
	work    *work
	evicted context.Context
	began   time.Time
}

// BeginRead implements [participants.Snapshotter].
func (p *participant) BeginRead(ctx context.Context, request participants.ReadRequest) (participants.Reader, error) {
	p.share.Touch()
	if err := p.servers.Ready(ctx); err != nil {
		return nil, err
	}
	if request.Dump {
		return p.beginDump(ctx)
	}
	if request.Export {
		return nil, rejected(errors.New("MySQL and MariaDB cannot export a snapshot; only PostgreSQL can"))
	}
	w, err := p.parseRead(request.Payload)
	if err != nil {
		return nil, rejected(err)
	}
	if w.engines, err = p.currentEngines(ctx); err != nil {
		return nil, err
	}
	began := time.Now()
	s, err := p.readPool.take(ctx)
	if err != nil {
		return nil, err
	}
	s.used = true
	evicted, evict := context.WithCancelCause(context.Background())
	r := &reader{p: p, session: s, work: w, evicted: evicted, began: began}
	p.readers.Store(r, evict)
	if err := r.step(ctx, r.setUp); err != nil {
		r.Close()
		return nil, err
	}
	return r, nil
}

// evictReaders frees the connections of consistent reads after the server has refused another one.
func (p *participant) evictReaders() {
	for p.readPool.closeIdle() {
	}
	for _, evict := range p.readers.Range {
		evict.(context.CancelCauseFunc)(errEvicted)
	}
}

// step runs one part of the read, has the server interrupt it if ctx ends, and classifies its error.
func (r *reader) step(ctx context.Context, run func(context.Context) (refusal, err error)) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(r.evicted, func() { cancel(errEvicted) })()
	var refusal, err error
	r.p.runInterruptibly(ctx, r.session, r.work, func(ctx context.Context) { refusal, err = run(ctx) })
	if isDenied(refusal) || isDenied(err) {
		// The snapshot cannot move to a new session, so the next read gets one.
		r.session.retire()
		for r.p.readPool.closeIdle() {
		}
		if refusal != nil && r.session.opened.Before(r.began) {
			return fmt.Errorf("%w: %w", errOutdatedSession, refusal)
		}
	}
	switch {
	case ctx.Err() != nil: // an interrupted statement may return a wrong value instead of failing
		return context.Cause(ctx)
	case err != nil:
		return err
	case refusal == nil:
		return nil
	case mysqlerr.Number(refusal) == errReadOnlyTx:
		return rejected(fmt.Errorf("a consistent read cannot write or lock rows: %w", refusal))
	case isRetryableRead(refusal):
		return errors.New(reasonOf(refusal))
	}
	return rejected(refusal)
}

// setUp does everything that need not happen while commits are held back. Its first statement also
// carries the settings that the session's last reset has dropped.
func (r *reader) setUp(ctx context.Context) (refusal, err error) {
	s, w := r.session, r.work
	// A read can only wait for a metadata lock, and the default limit for that is a day or more.
	if _, err := s.exec(ctx, "SET SESSION lock_wait_timeout = ?", int64(time.Duration(r.p.cfg.LockTimeout)/time.Second)); err != nil {
		return nil, err
	}
	if refusal := w.checkMode(s.mode); refusal != nil {
		return refusal, nil
	}
	if refusal, err := r.p.checkSources(ctx, s, w); refusal != nil || err != nil {
		return refusal, err
	}
	return r.p.bind(ctx, s, w)
}

// Snapshot implements [participants.Reader]. The same round trip checks that the connection still
// leads to the primary, because a read has no write that would fail anywhere else.
func (r *reader) Snapshot(ctx context.Context) error {
	return r.session.runOnPrimary(ctx, "open a snapshot",
		"SET TRANSACTION ISOLATION LEVEL REPEATABLE READ;\nSTART TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY;\n")
}

// runOnPrimary runs statements that each end in a semicolon, and checks that the server is the primary.
func (s *session) runOnPrimary(ctx context.Context, operation, sql string) error {
	row, err := s.row(ctx, sql+"SELECT @@global.read_only <> 0, @@global."+s.server.idVariable)
	var readOnly int64
	var id string
	if err == nil {
		err = row.scan(&readOnly, &id)
	}
	switch {
	case err != nil:
		return fmt.Errorf("%s: %w", operation, err)
	case !s.current():
		return errFailedOver
	case readOnly != 0:
		s.misdirected = true
		return errReadOnly
	case s.server.idVariable+" "+id != s.serverID:
		s.misdirected = true
		return errMoved
	}
	return nil
}

// Run implements [participants.Reader].
func (r *reader) Run(ctx context.Context) (string, error) {
	w := r.work
	w.results = statements.Results{Limit: participants.MaxReadResult}
	if err := r.step(ctx, func(ctx context.Context) (refusal, err error) {
		for _, st := range w.statements {
			if w.interrupted.Load() {
				return nil, context.Canceled
			}
			rows, err := r.p.count(ctx, r.session, w, st)
			switch refusal, err := classify(err); {
			case err != nil, isResultError(refusal):
				return refusal, err
			case refusal != nil:
				return fmt.Errorf("%s: %w", st, refusal), nil
			}
			if refusal := st.expect(rows); refusal != nil {
				return refusal, nil
			}
		}
		return nil, nil
	}); err != nil {
		return "", err
	}
	return w.results.String(), nil
}

// Close implements [participants.Reader].
func (r *reader) Close() {
	if _, open := r.p.readers.LoadAndDelete(r); !open {
		return
	}
	ctx, cancel := context.WithTimeout(r.p.ctx, sqldriver.InterruptGrace)
	defer cancel()
	if s := r.session; s.dead || r.evicted.Err() != nil {
		s.close()
	} else if _, err := s.exec(ctx, "ROLLBACK"); err != nil {
		s.close() // this rolls the transaction back
	}
	r.p.readPool.put(r.session)
}

func rejected(reason error) error { return &participants.ReadRejected{Reason: reason.Error()} }
