package mysql

import (
	"cmp"
	"context"
	"database/sql/driver"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
	"github.com/decree-tx/decree/participants/sqldriver"
	"github.com/decree-tx/decree/participants/statements"
)

// A pass takes two round trips. The first starts the batch's XA transaction and makes the proof (proof.go), and the
// second runs all members. The driver checks the row counts itself, so a wrong count does not stop the second.
//
// An SQL error does stop it, but undoes only its own statement. The pass then continues with the next member, only to
// find the other failures.

// member is a branch in a pass.
type member struct {
	*work
	texts  []*sqlText // one for each statement
	failed bool
	before []step // keep it from waiting for a lock; see waits.go
}

// pass runs the members of a batch on one session. It is used by one goroutine.
type pass struct {
	p       *participant
	s       *session
	batch   *work
	members []*member

	texts      []*sqlText                        // without duplicates
	statements map[*sqlText]statements.Statement // one that has each text
	current    int                               // the member that the server has reached, or that it locks tables for
	blocked    bool                              // that member has waited for a lock for too long
}

// newPass reads the members' payloads. A branch that cannot be a member fails at once.
func (p *participant) newPass(batch *work, branches []participants.Branch) *pass {
	r := &pass{p: p, batch: batch, statements: map[*sqlText]statements.Statement{}}
	known := map[[2]string]*sqlText{} // by name and SQL
	for _, b := range branches {
		name, nameErr := sqldriver.NameOf(b)
		parsed, parseErr := p.cfg.Parse(b.Payload)
		w, err := newWork(branch{b, name}, parsed)
		m := &member{work: w, failed: cmp.Or(nameErr, parseErr, err) != nil}
		for _, st := range parsed {
			text, ok := known[[2]string{st.Name, st.SQL}]
			if !ok {
				var obstacle string
				if text, obstacle = readText(st); obstacle != "" {
					text = nil
					p.sharing.Examined(st, obstacle)
				} else {
					r.texts, r.statements[text] = append(r.texts, text), st
				}
				known[[2]string{st.Name, st.SQL}] = text
			}
			m.texts, m.failed = append(m.texts, text), m.failed || text == nil || st.Batch == statements.BatchNever
		}
		r.members = append(r.members, m)
	}
	return r
}

// run makes the pass and leaves its transaction open.
func (r *pass) run(ctx context.Context, s *session) (outcome participants.Pass, err error) {
	r.s = s
	watched, interrupt := context.WithCancel(ctx)
	defer interrupt()
	connection, timeout := s.owner.Connection, sqldriver.PassLockTimeout(r.batch.Branch, time.Duration(r.p.cfg.LockTimeout))
	r.p.work.Go(func() {
		defer interrupt()
		r.p.awaitLockWait(watched, connection, timeout)
	})
	r.p.runInterruptibly(watched, s, r.batch, func(ctx context.Context) {
		if err = r.begin(ctx); err == nil {
			r.forbidWaits()
			err = r.runMembers(ctx)
			r.allowWaits()
		}
	})
	switch interrupted := r.batch.interrupted.Load(); {
	case ctx.Err() != nil:
		return outcome, context.Cause(ctx)
	case s.dead:
		return outcome, cmp.Or(err, driver.ErrBadConn)
	case interrupted, waitedForLock(err): // Even without an error, an interrupt may have changed what a function returned.
		r.blocked = true
	case err != nil:
		return outcome, err
	}
	for i, m := range r.members {
		switch {
		case r.blocked && i == r.current:
			outcome.Blocked = []int{i}
		case m.failed:
			outcome.Failed = append(outcome.Failed, i)
		default:
			outcome.Results = append(outcome.Results, m.results.String())
		}
	}
	if !outcome.Clean() {
		outcome.Results = nil
	}
	return outcome, nil
}

// waitedForLock includes a refusal to wait, and the errors after which the server has rolled back the whole transaction.
func waitedForLock(err error) bool {
	return slices.Contains([]uint16{mysqlerr.LockWaitTimeout, mysqlerr.LockNoWait}, mysqlerr.Number(err)) || mysqlerr.EndsTransaction(err)
}

// awaitLockWait returns when a connection has waited for locks for about the timeout, or when ctx ends. The server's
// own timeout is in whole seconds.
func (p *participant) awaitLockWait(ctx context.Context, connection uint64, timeout time.Duration) {
	for waited, waits := false, false; !(waited && waits) && async.Sleep(ctx, timeout/2); {
		waited, waits = waits, false
		asking, cancel := context.WithTimeout(p.ctx, sqldriver.InterruptGrace) // Cancelling a query would close its session.
		err := p.withSession(asking, func(s *session) error {
			waiting, err := waitingSessions(asking, s, []uint64{connection})
			_, waits = waiting[connection]
			return err
		})
		if cancel(); err != nil {
			p.log.Debug("failed to look for the lock wait of a batch", "error", err)
		}
	}
}

// begin binds the members' arguments, starts the transaction, and makes the members fail that lack a proof.
func (r *pass) begin(ctx context.Context) (err error) {
	s, b, oldest := r.s, r.batch, r.batch.TxID.Time()
	// A wait for a schema change would have to be interrupted. If the lock is granted at the same moment, MariaDB fails to
	// parse the table's triggers, and caches that result for all sessions.
	s.noWait = s.server.noWait
	defer func() { s.noWait = "" }()
	for i, m := range r.members {
		if r.current = i; !m.failed {
			if m.failed, err = r.bind(ctx, m); err != nil {
				return err
			}
			oldest, b.statements = min(oldest, m.TxID.Time()), append(b.statements, m.statements...)
		}
	}
	r.current, s.used, s.ranBranch = 0, true, true
	s.unsent = s.unsent.and(r.settings())
	e := newExamination(s, r.texts)
	err = e.run(ctx,
		step{sql: r.p.sql.CheckFence, args: []any{b.Cluster, b.Epoch, int64(oldest)}},
		step{sql: "XA START " + b.name.XID().String()},
		step{sql: r.p.sql.InsertOpen, args: []any{b.name.GID(), hex.EncodeToString(b.Digest[:]), s.owner.String()}})
	if locked, ok := errors.AsType[lockedOut](err); ok {
		r.blame(func(text *sqlText) bool {
			return slices.ContainsFunc(text.tables, func(use tableUse) bool { return e.table(use) == locked.table })
		})
	}
	for i := 0; i < len(r.texts) && err == nil; i++ {
		var obstacle string
		if obstacle, err = e.obstacle(ctx, r.texts[i]); err == nil {
			r.examined(r.texts[i], obstacle)
		}
	}
	return err
}

// blame makes the first member with a matching statement the current one.
func (r *pass) blame(matches func(*sqlText) bool) {
	r.current = max(0, slices.IndexFunc(r.members, func(m *member) bool { return !m.failed && slices.ContainsFunc(m.texts, matches) }))
}

// examined records the result of a proof.
func (r *pass) examined(text *sqlText, obstacle string) {
	r.p.sharing.Examined(r.statements[text], obstacle)
	for _, m := range r.members {
		m.failed = m.failed || obstacle != "" && slices.Contains(m.texts, text)
	}
}

// bind makes the checks that precede the transaction of an ordinary branch.
func (r *pass) bind(ctx context.Context, m *member) (failed bool, err error) {
	if m.checkMode(r.s.mode) != nil {
		return true, nil
	}
	refusal, err := r.p.bind(ctx, r.s, m.work)
	if waitedForLock(refusal) {
		return true, refusal
	}
	if refusal == nil && err == nil && slices.ContainsFunc(m.texts, func(t *sqlText) bool { return t.trusted }) {
		m.engines = r.batch.engines // The proof does not cover the tables of the code that the user vouches for.
		refusal, err = r.p.checkWrites(ctx, r.s, m.work)
		r.batch.suspect = r.batch.suspect || m.suspect
	}
	return refusal != nil || m.leavesWrites, err
}

// settings returns the assignments that precede the transaction. The locks come before the check of the fence, so a new
// leader either fences the pass or sees them.
func (r *pass) settings() string {
	s, b := r.s, r.batch
	running, leader := marker.MySQLPassLocks(b.Cluster, s.database, b.Epoch, "CONNECTION_ID()")
	set := fmt.Sprintf("%s, @decree_locks = GET_LOCK(%s, 0) + GET_LOCK(%s, 0)", marker.MySQLFenceChecked, leader, running)
	if keep := s.keepLocks(b, r.p.cfg.Isolation); keep != "" {
		return set + ", " + keep
	}
	return set
}

// runMembers runs the members that have not failed. It returns an error if one of them had to wait for a lock.
func (r *pass) runMembers(ctx context.Context) error {
	for next := 0; next < len(r.members) && !r.batch.interrupted.Load(); next = r.current + 1 {
		var err error
		if m := r.members[next]; m.failed || m.pipelines() {
			err = r.runPipeline(ctx, next)
		} else {
			r.current, err = next, r.runSeparately(ctx, m)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// pipelines reports whether the driver can send all of a member's statements without waiting for a response.
func (m *member) pipelines() bool {
	return !slices.ContainsFunc(m.statements, func(st statement) bool {
		return st.calls || st.fixedZone != nil || st.Returns != "" && st.hasFloats() || st.ExpectRows != nil && st.upserts && st.inserts == 0
	})
}

// runSeparately runs a member like an ordinary branch.
func (r *pass) runSeparately(ctx context.Context, m *member) (err error) {
	var refusal error
	b := batch{session: r.s}
	for _, st := range m.before {
		b.add(nil, st.sql, st.args...)
	}
	for i := 0; i < len(m.statements) && refusal == nil && err == nil; i++ {
		refusal, err = r.p.run(ctx, &b, m.work, m.statements[i])
	}
	if refusal == nil && err == nil {
		refusal, err = b.send(ctx)
	}
	return cmp.Or(err, r.fail(m, refusal))
}

// fail records the reason, if any, why a member has not succeeded. It returns those that end the pass.
func (r *pass) fail(m *member, refusal error) error {
	if waitedForLock(refusal) || r.s.dead {
		return refusal
	}
	m.failed = m.failed || refusal != nil
	return nil
}

// runPipeline runs the members from the given one in one round trip, as far as it can.
func (r *pass) runPipeline(ctx context.Context, first int) error {
	var steps []step
	var owners []int
	var returned []*returnedRows
	sent := map[string]bool{} // The effect of a member's first steps lasts, so a hot row needs them only once.
	for i, m := range r.members[first:] {
		if !m.failed && !m.pipelines() {
			break
		}
		for _, st := range m.before {
			if key := fmt.Sprintf("%q%q", st.sql, st.args); !m.failed && !sent[key] {
				steps, owners, sent[key] = append(steps, st), append(owners, first+i), true
			}
		}
		for n := 0; !m.failed && n < len(m.statements); n++ {
			rows := &returnedRows{member: m, statement: &m.statements[n]}
			steps, owners = append(steps, step{rows.text, rows.args, rows.read, rows.ran}), append(owners, first+i)
			returned = append(returned, rows)
		}
		r.current = first + i
	}
	if len(steps) == 0 {
		return nil
	}
	done, err := r.s.pipeline(ctx, steps)
	if done < 0 {
		return err
	}
	if err != nil {
		r.current = owners[done]
		return r.fail(r.members[r.current], err) // The pass is not clean, so it needs no results.
	}
	return r.addResults(ctx, returned)
}

// addResults converts the rows that the statements of a pipeline have returned.
func (r *pass) addResults(ctx context.Context, returned []*returnedRows) error {
	returned = slices.DeleteFunc(returned, func(rows *returnedRows) bool { return rows.Returns == "" || rows.member.failed })
	var all [][]any
	for _, rows := range returned {
		all = append(all, rows.values...)
	}
	if err := r.p.addOffsets(ctx, r.s, statement{}, all); isResultError(err) {
		// A time is ambiguous, and later members may have changed its row, so the query cannot be repeated.
		for _, rows := range returned {
			rows.member.failed = true
		}
		return nil
	} else if err != nil {
		return err
	}
	for _, rows := range returned {
		if rows.member.addResult(rows.Statement, rows.columns, rows.values) != nil {
			rows.member.failed = true
		}
	}
	return nil
}

// returnedRows receives the response to a member's statement.
type returnedRows struct {
	*statement
	member  *member
	count   int64
	columns []string
	values  [][]any
}

func (r *returnedRows) read(rows driver.Rows) (err error) {
	if r.Returns == "" {
		return eachRow(rows, func(row) { r.count++ })
	}
	var invalid error
	r.columns, r.values, invalid, err = resultRows(*r.statement, rows)
	r.count, r.member.failed = int64(len(r.values)), r.member.failed || invalid != nil
	return cmp.Or(err, io.EOF)
}

func (r *returnedRows) ran(affected int64) {
	if r.rows {
		affected = r.count
	}
	r.member.failed = r.member.failed || r.expect(affected) != nil
}
