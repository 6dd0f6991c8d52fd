package postgres

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/decree-tx/decree/participants/postgres/pgerr"
)

// A session keeps the plans and variable types of the functions that it has run, and the role's settings from its
// login. A migration can outdate these, and no reset corrects all of them. So an error that they could have caused
// rejects a call only once a new session has given it too:
//
//	The new session         Result
//	gives the same error    That kind of error needs no new session for confirmedFor.
//	answers differently     Its answer counts, and all older sessions are replaced.
//	cannot be opened        The call fails, but the client may retry it.

const (
	// confirmedFor limits a statement that always fails to one new connection in this time.
	confirmedFor = 10 * time.Second
	// A function that plans one expression for several types can fail in every session that has run it before. The
	// sessions are therefore replaced at most renewalBurst times in a row, and then once in renewEvery.
	renewalBurst, renewEvery = 20, 10 * time.Second
)

// errorKind is a SQLSTATE and the server's routine. It omits the message, so that clients cannot vary it at will.
type errorKind string

// quotesStaleError finds the usual errors in the message of an exception handler that raises its own.
var quotesStaleError = regexp.MustCompile(`does not match that when preparing the plan|cache lookup failed for|type with OID \d+ does not exist`)

// suspectKind returns the kind of an error that an outdated session could cause, and otherwise "".
func suspectKind(e *pgconn.PgError) errorKind {
	suspect := false
	switch class := e.Code[:min(len(e.Code), 2)]; {
	case e.Routine == "exec_stmt_raise":
		suspect = quotesStaleError.MatchString(e.Message)
	case e.Routine == "ExecWithCheckOptions": // a row security policy
	case class == "22": // A variable may still have a column's former type.
		suspect = strings.Contains(e.Where, "PL/pgSQL")
	case class == "0A", e.Code == syntaxError:
		suspect = e.Where != "" // in a function
	case class == "39", class == "3F", class == "42", class == "XX":
		suspect = true
	}
	if !suspect {
		return ""
	}
	return errorKind(e.Code + " " + e.Routine)
}

// plans has what new sessions have shown about the older ones.
type plans struct {
	checking chan struct{} // held by the branch that runs on a new session; set once

	mu        sync.Mutex // guards the fields below
	confirmed map[errorKind]time.Time
	renewed   time.Time // when the sessions were last replaced
	repaid    time.Time // each renewal moves it renewEvery further into the future
}

func newPlans() *plans {
	return &plans{checking: make(chan struct{}, 1), confirmed: map[errorKind]time.Time{}}
}

// doubt is a rejection that a new session has to confirm. The zero value means that a call has had none.
type doubt struct {
	kind   errorKind
	opened time.Time // the session that gave it
	raised time.Time
}

var (
	errDoubted      = errors.New("the session may be outdated")
	errNoNewSession = errors.New("no new session is available to confirm the error")
	errRunAgain     = errors.New("another call has found out whether the session was outdated")
)

// checkAnswer is called after each attempt of a call that has an answer from s. It returns errDoubted and sets d if the
// call must run on a new session, and errNoNewSession if that was already tried in vain.
func (p *participant) checkAnswer(s *session, d *doubt) error {
	switch {
	case d.kind != "" && s.opened.After(d.raised):
		if s.suspect != "" {
			p.plans.confirm(s.suspect)
		}
		if s.suspect != d.kind {
			p.renewSessions(*d)
		}
		return nil
	case s.suspect == "", p.plans.isConfirmed(s.suspect):
		return nil
	case d.kind != "":
		return errNoNewSession
	}
	*d = doubt{kind: s.suspect, opened: s.opened, raised: time.Now()}
	return errDoubted
}

func (pl *plans) confirm(kind errorKind) {
	pl.mu.Lock()
	defer pl.mu.Unlock()
	pl.confirmed[kind] = time.Now()
}

func (pl *plans) isConfirmed(kind errorKind) bool {
	pl.mu.Lock()
	defer pl.mu.Unlock()
	return time.Since(pl.confirmed[kind]) < confirmedFor
}

func (pl *plans) renewedSince(opened time.Time) bool {
	pl.mu.Lock()
	defer pl.mu.Unlock()
	return pl.renewed.After(opened)
}

func (pl *plans) mayRenew() bool {
	pl.mu.Lock()
	defer pl.mu.Unlock()
	return time.Until(pl.repaid) <= (renewalBurst-1)*renewEvery
}

// renewSessions closes the idle sessions now and the others after their calls, unless another call has done that.
func (p *participant) renewSessions(d doubt) {
	pl := p.plans
	pl.mu.Lock()
	defer pl.mu.Unlock()
	if pl.renewed.After(d.opened) {
		return
	}
	pl.renewed = time.Now()
	pl.repaid = pl.renewed.Add(max(time.Until(pl.repaid), 0) + renewEvery)
	p.pool.Reset()
	p.readers.yield()
	p.log.Info("replacing the database sessions, because a migration may have outdated them", "error", string(d.kind))
}

// connectForDoubt opens a session outside the pool, or returns an error that wraps errNoNewSession. At the server's
// connection limit, it replaces the open sessions instead, so that the next attempt gets a new one.
func (p *participant) connectForDoubt(ctx context.Context, d doubt) (*session, error) {
	if !p.plans.mayRenew() {
		return nil, errNoNewSession
	}
	s, err := p.connect(ctx, true)
	if pgerr.Code(err) == tooManyConnections {
		p.renewSessions(d)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errNoNewSession, p.connectError(err))
	}
	return s, nil
}

// withNewSession runs call on a new session, for one branch at a time. It returns errRunAgain if an earlier branch has
// made that unnecessary.
func (p *participant) withNewSession(ctx context.Context, w work, d doubt, call func(*session) error) error {
	w.tracked.Queued()
	select {
	case p.plans.checking <- struct{}{}:
		defer func() { <-p.plans.checking }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	w.tracked.Working()
	if p.plans.renewedSince(d.opened) || p.plans.isConfirmed(d.kind) {
		return errRunAgain
	}
	s, err := p.connectForDoubt(ctx, d)
	if err != nil {
		return err
	}
	defer s.close(ctx)
	defer s.rollback(ctx)
	if err = p.explainTables(ctx, s, call(s)); !p.servers.Current(s.generation) {
		return errFailedOver
	}
	return err
}

// moveToNewSession gives a read a new session with the same snapshot.
func (r *reader) moveToNewSession(ctx context.Context, d doubt) error {
	results, err := r.s.conn.Exec(ctx, restartRead+`; RELEASE decree_read; SELECT pg_export_snapshot()`).ReadAll()
	if err != nil {
		return fmt.Errorf("export the snapshot: %w", err)
	}
	s, err := r.p.connectForDoubt(ctx, d)
	if err != nil {
		return err
	}
	defer r.s.close(ctx)
	r.s = s
	if _, err := s.command(ctx, beginSnapshot+`SET TRANSACTION SNAPSHOT '`+string(results[2].Rows[0][0])+`'; `+startRead); err != nil {
		return fmt.Errorf("import the snapshot: %w", err)
	}
	return nil
}
