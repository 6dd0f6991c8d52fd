package postgres

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/postgres/pgerr"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// A pass sends all members of a batch in one pipeline. Their statements have proofs (proof.go), so none of them
// changes the session for the next.
//
// The prepare follows in another round trip, so a pass needs no checked forms. It runs on what the driver last knew
// about parameter types and proofs, and verifies that from the responses. If anything was outdated, it
// starts again. The driver also checks the row counts, so a wrong count does not stop the pipeline.
//
// An SQL error does stop it. The pass then continues behind that member in a new transaction, only to find the other
// failures.
//
// A member must pass its deferred constraints before the next one starts. That takes SET CONSTRAINTS ALL IMMEDIATE, and
// no statement restores the declared modes afterwards. The pass defers all constraints instead, so a proof rules out
// those that are deferrable but not initially deferred.

const (
	// searchWindow is the number of members in each pipeline after an SQL error. The server discards all that
	// follow the next error, so sending the whole rest each time would take quadratic work.
	searchWindow = 16
	// maxSchemaChanges limits how often one pass starts again because proofs were outdated.
	maxSchemaChanges = 3
	// usualSteps estimates the steps of a member in a pipeline, including its boundary.
	usualSteps = 3
	// maxBatchCache limits the proofs and statements that a session keeps between passes. Inline SQL has no other limit.
	maxBatchCache = 512

	deferAll = `SET CONSTRAINTS ALL DEFERRED`
)

// errOutdated makes a pass start again. Each cause can occur only a limited number of times.
var errOutdated = errors.New("the pass relied on outdated information")

// pass runs the members of a batch on one session. It is used by one goroutine.
type pass struct {
	p           *participant
	s           *session
	branch      branch                  // the batch's own
	members     [][]statement           // nil for one that must not run
	lockTimeout time.Duration           // of the first member
	cancel      context.CancelCauseFunc // interrupts the pass

	// cacheable is true for the SQL that the session parses once for all members.
	cacheable map[string]bool

	// These record why the pass has started again.
	learned       map[string]kinds // by SQL
	outdated      map[string]bool  // the keys of the proofs whose sentinels have changed
	schemaChanges int

	// These belong to the current attempt.
	verified map[string]bool // the SQL that the current transaction has described
	proven   map[string]bool // by key, whether each statement that was looked at has a proof
	outcome  participants.Pass
}

// sentMember describes the responses that a member has in a pipeline.
type sentMember struct {
	described []bool // for each statement, whether a description precedes it
	boundary  int    // the number of responses after the statements
	returned  *returned
}

func newPass(p *participant, s *session, b branch, members [][]statement, cancel context.CancelCauseFunc) *pass {
	return &pass{
		p: p, s: s, branch: b, members: members, cancel: cancel, lockTimeout: sqldriver.PassLockTimeout(b.Branch, time.Duration(p.cfg.LockTimeout)),
		cacheable: cacheableStatements(members), learned: map[string]kinds{}, outdated: map[string]bool{}, verified: map[string]bool{},
	}
}

// cacheableStatements leaves out an inline statement that occurs only once, because its values may be part of its text.
func cacheableStatements(members [][]statement) map[string]bool {
	cacheable, uses := map[string]bool{}, map[string]int{}
	for _, m := range members {
		for _, st := range m {
			if uses[st.SQL]++; uses[st.SQL] == 1 && st.Name != "" || uses[st.SQL] == 2 && st.Name == "" {
				cacheable[st.SQL] = literalsAreStable(st.SQL)
			}
		}
	}
	return cacheable
}

// limitBatchCache makes the session forget all that it keeps for passes, if that has become too much.
func (s *session) limitBatchCache() {
	if len(s.proofs)+len(s.batchStatements) <= maxBatchCache {
		return
	}
	for sql := range s.batchStatements {
		if s.parsed[sql] != "" {
			s.deallocate(sql)
		}
	}
	clear(s.batchStatements)
	clear(s.proofs)
}

// limitLockWaits sets the lock timeout for the rest of the transaction.
func (b *batch) limitLockWaits(d time.Duration) {
	b.set("SELECT set_config('lock_timeout', $1, true)", milliseconds(max(d, shortestLockTimeout)))
}

// run makes the pass and leaves its transaction open. It sends no further pipeline once cancelled returns an error.
func (r *pass) run(ctx context.Context, cancelled func() error) (participants.Pass, error) {
	if err := r.p.servers.Writable(); err != nil {
		return participants.Pass{}, err
	}
	r.s.limitBatchCache()
	for {
		if err := r.attempt(ctx, cancelled); !errors.Is(err, errOutdated) {
			slices.Sort(r.outcome.Failed)
			if !r.outcome.Clean() {
				r.outcome.Results = nil
			}
			return r.outcome, err
		}
		if r.schemaChanges > maxSchemaChanges {
			return participants.Pass{}, errSchemaChanging
		}
	}
}

func (r *pass) attempt(ctx context.Context, cancelled func() error) error {
	r.outcome, r.proven = participants.Pass{}, map[string]bool{}
	waiting := make([]int, 0, len(r.members))
	for i, m := range r.members {
		ok, err := r.mayRun(ctx, m)
		switch e := serverError(err); {
		case ok:
			waiting = append(waiting, i)
		case e != nil && waitedForLock(e):
			r.outcome.Blocked = []int{i}
			return nil
		case err == nil, e != nil && !r.s.conn.IsClosed():
			r.outcome.Failed = append(r.outcome.Failed, i)
		default:
			return err
		}
	}
	if len(waiting) > 1 {
		quiet, err := r.awaitQuietPeriod(ctx, cancelled)
		if err != nil {
			return err
		}
		defer time.AfterFunc(quiet, func() { r.cancel(errQuietPeriodOver) }).Stop()
	}
	for n, begin := len(waiting), true; n > 0 && r.outcome.Blocked == nil; {
		if err := cancelled(); err != nil {
			return err
		}
		done, err := r.runPipeline(ctx, waiting[:n], begin)
		if err != nil {
			return err
		}
		waiting = waiting[done:]
		n, begin = min(len(waiting), searchWindow), r.s.conn.TxStatus() != inTransaction
	}
	return nil
}

// mayRun reports whether a member may share the transaction. It makes the proofs that the session lacks.
func (r *pass) mayRun(ctx context.Context, member []statement) (ok bool, err error) {
	if member == nil || r.p.generalObstacle(r.s.isolation) != "" {
		return false, nil
	}
	for _, st := range member {
		ok, seen := r.proven[st.key]
		if !seen {
			if _, ok = r.s.proofs[st.key]; !ok || r.outdated[st.key] {
				r.s.rollback(ctx)
				delete(r.outdated, st.key)
				var obstacle string
				obstacle, err = r.s.prove(ctx, st.key, st.Statement, r.lockTimeout)
				if err == nil {
					r.p.sharing.Examined(st.Statement, obstacle)
				}
				ok = err == nil && obstacle == ""
			}
			r.proven[st.key] = ok
		}
		if !ok || st.passesRelativeTime(r.s.proofs[st.key].verbatim) {
			return false, err
		}
	}
	return true, nil
}

// runPipeline runs some members in one round trip, and returns how many of them the server has reached.
func (r *pass) runPipeline(ctx context.Context, indexes []int, begin bool) (done int, err error) {
	r.s.used = true
	pipe, opening := r.s.batch(ctx), 0
	pipe.steps = slices.Grow(pipe.steps, usualSteps*(len(indexes)+1))
	if begin {
		opening = r.addBegin(pipe)
	}
	sent := make([]sentMember, len(indexes))
	for n, i := range indexes {
		switch {
		case i == 0:
			pipe.limitLockWaits(r.lockTimeout)
		case n == 0, indexes[n-1] == 0:
			pipe.limitLockWaits(shortestLockTimeout)
		}
		sent[n] = r.addMember(pipe, r.members[i])
	}
	var keys []string
	if r.outcome.Clean() {
		pipe.readCatalogs(func() {
			for key := range r.proven {
				keys = append(keys, key)
				pipe.query(r.s.proofs[key].sentinel)
			}
		})
	}
	responses, err := pipe.send()
	if err != nil {
		return 0, err
	}
	if err := firstError(responses[:opening]); err != nil {
		return 0, r.p.explainRefusal(ctx, r.s, r.branch, err)
	}
	responses = responses[opening:]
	for n, i := range indexes {
		own := responses[:sent[n].responses()]
		responses = responses[len(own):]
		if err := r.checkMember(i, sent[n], own); err != nil || firstError(own) != nil {
			return n + 1, err
		}
	}
	if r.outcome.Clean() {
		if err = firstError(responses); err == nil {
			err = r.checkProofs(keys, responses)
		}
	}
	return len(indexes), err
}

// checkProofs returns errOutdated if the sentinel of one of the proofs has changed.
func (r *pass) checkProofs(keys []string, sentinels []response) error {
	for i, key := range keys {
		if !r.s.proofs[key].holds(sentinels[i]) {
			r.outdated[key] = true
		}
	}
	if len(r.outdated) == 0 {
		return nil
	}
	r.schemaChanges++
	return errOutdated
}

// addBegin adds the statements that start a new transaction, and returns their number. The batch's own marker row
// checks the fence before any row is locked, and lets an abort find the session.
func (r *pass) addBegin(pipe *batch) (n int) {
	clear(r.verified)
	if r.s.conn.TxStatus() != idle {
		pipe.exec("ROLLBACK")
		n = 1
	}
	b := r.branch
	pipe.exec(r.s.begin)
	pipe.exec(r.p.batchSQL.LockEpoch, marker.PostgresEpochArgs(b.Cluster, b.Epoch)...)
	pipe.exec(r.p.sql.Insert, b.name.PostgresArgs(b.Digest, new(int64(b.Epoch)))...)
	return n + 3
}

// addMember adds a member's statements and the boundary that follows it.
//
// A cached statement keeps its parameter types when a table changes, so the server also describes its SQL afresh.
// That locks the tables, and so is needed only once in a transaction.
func (r *pass) addMember(pipe *batch, member []statement) sentMember {
	sent := sentMember{described: make([]bool, len(member))}
	pipe.returned = nil
	for n, st := range member {
		if k, ok := r.learned[st.SQL]; ok {
			st.kinds = k
		}
		if r.cacheable[st.SQL] {
			if sent.described[n] = !r.verified[st.SQL]; sent.described[n] {
				pipe.describe(st.SQL)
				r.verified[st.SQL], r.s.batchStatements[st.SQL] = true, true
			}
			pipe.guarded(execStep, st.SQL, st)
		} else {
			pipe.plain(st)
		}
		pipe.returns(st.Statement)
	}
	sent.returned = pipe.returned
	if slices.ContainsFunc(member, func(st statement) bool { return r.s.proofs[st.key].deferred }) {
		pipe.exec(runDeferred)
		pipe.exec(deferAll)
		sent.boundary = 2
	}
	return sent
}

func (m sentMember) responses() int {
	n := len(m.described) + m.boundary
	for _, described := range m.described {
		if described {
			n++
		}
	}
	return n
}

// checkMember adds a member to the outcome, or returns errOutdated.
func (r *pass) checkMember(i int, sent sentMember, responses []response) error {
	failure := serverError(firstError(responses))
	result, err := sent.returned.result()
	failed := failure != nil || err != nil
	for n, st := range r.members[i] {
		var fresh *pgconn.StatementDescription
		if sent.described[n] {
			fresh, responses = responses[0].described, responses[1:]
		}
		if err := r.checkTypes(st, fresh, responses[0]); err != nil {
			return err
		}
		failed = failed || st.ExpectRows != nil && *st.ExpectRows != responses[0].tag.RowsAffected()
		responses = responses[1:]
	}
	switch {
	case failure != nil && waitedForLock(failure):
		r.outcome.Blocked = []int{i}
	case failed:
		r.outcome.Failed = append(r.outcome.Failed, i)
	case result != "":
		if r.outcome.Results == nil {
			r.outcome.Results = make([]string, len(r.members))
		}
		r.outcome.Results[i] = result
	}
	return nil
}

// checkTypes returns errOutdated if a statement was sent with the wrong types. fresh is its description, or nil.
func (r *pass) checkTypes(st statement, fresh *pgconn.StatementDescription, a response) error {
	e := serverError(a.err)
	if types, cached := r.s.paramTypes[st.SQL]; cached && r.cacheable[st.SQL] {
		columnsChanged := e != nil && e.Routine == "RevalidateCachedQuery"
		if columnsChanged || fresh != nil && !slices.Equal(types, fresh.ParamOIDs) {
			r.s.deallocate(st.SQL)
			r.cacheable[st.SQL] = false
			return errOutdated
		}
	}
	if _, again := r.learned[st.SQL]; e == nil || !a.guard || again {
		return nil
	}
	if found, ok := foundKinds(e); ok {
		if vote, _ := st.learn(found); vote.Kind != txn.VoteAbort {
			r.learned[st.SQL] = found
			return errOutdated
		}
	}
	return nil
}

// waitedForLock is false for NOWAIT, which has the SQLSTATE of a lock timeout.
func waitedForLock(e *pgconn.PgError) bool {
	return e.Code == pgerr.LockNotAvailable && e.Routine == "ProcessInterrupts" || e.Code == pgerr.DeadlockDetected
}

func firstError(responses []response) (err error) {
	for _, a := range responses {
		err = cmp.Or(err, a.err)
	}
	return err
}
