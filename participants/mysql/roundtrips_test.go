package mysql

import (
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// waitingConn counts round trips. It skips resets, because no caller waits for them.
type waitingConn struct {
	net.Conn
	sent *atomic.Int64
}

func (c waitingConn) Write(b []byte) (int, error) {
	if b[headerSize] != comResetConnection {
		c.sent.Add(1)
	}
	return c.Conn.Write(b)
}

// This test counts a branch's round trips and statements, each of which is a significant part of
// its cost.
func TestRoundTrips(t *testing.T) {
	tier.From(t, tier.CI)
	// This test is not parallel, because a slow background inspection would be counted.
	b := newTestDatabase(t, databases.ForTest(t, databases.MySQLOrMariaDB(), databases.Options{}))
	b.exec(t, "INSERT INTO account VALUES ('1', 1000)")
	p := b.open(t, `, "max_connections": 1`)
	poll.Until(t, "the first inspection to end", func() bool { return p.engines.Load() != nil })
	p.engines.Store(&engines{expires: time.Now().Add(time.Hour)})
	s, err := p.branchPool.take(callContext(t))
	if err != nil {
		t.Fatal(err)
	}
	// The account "1" could be a number, so the driver needs the column types. They are cached
	// here for the whole test.
	account := relation{name: "account"}
	columns, err := p.columns.get(callContext(t), s, account, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	p.columns.entries[account] = cachedColumns{columns, time.Now().Add(time.Hour)}
	var sent atomic.Int64
	s.resettable.Conn = waitingConn{s.resettable.Conn, &sent}
	p.branchPool.put(s)
	if b.isMySQL() { // The only session for branches cannot also commit them.
		mustAbort(t, p, branchOf("")) // stores the fence
		other, err := p.pool.take(callContext(t))
		if err != nil {
			t.Fatal(err)
		}
		other.resettable.Conn = waitingConn{other.resettable.Conn, &sent}
		p.pool.put(other)
	}
	statements := func() int {
		return b.number(t, `SELECT variable_value FROM /*M! information_schema.global_status */ /*!80000 performance_schema.global_status */ WHERE variable_name = 'QUESTIONS'`)
	}
	waits := func(what string, call func(testing.TB, participants.Participant, participants.Branch), branch participants.Branch) {
		t.Helper()
		sent.Store(0)
		if call(t, p, branch); sent.Load() != 1 {
			t.Errorf("%s waits for the server %d times, want once", what, sent.Load())
		}
	}
	// Fence, XA START, marker row, statement, its check, XA END, XA PREPARE, XA COMMIT; role and
	// settings after a reset, which counts as well.
	want := 11
	if b.isMySQL() {
		want++ // the guard before XA COMMIT
	}
	if strings.HasPrefix(s.version, "8.0.") {
		want++ // USE after SET ROLE
	}
	const branches = 10
	before := 0
	for n := range 1 + branches {
		if n == 1 { // the first branch needs no setup after a reset
			before = statements()
		}
		branch := branchOf(`{"name": "debit", "args": {"account": "1", "amount": 1}}`)
		waits("prepare", mustPrepare, branch)
		waits("commit", mustCommit, branch)
	}
	// The reset after the first and that after the last may be counted or not, and the driver may
	// have some work of its own.
	const margin = 4
	if all := statements() - before; (all+margin)/branches != want {
		t.Errorf("the server runs %d statements for %d branches, want %d for each", all, branches, want)
	}
}

func TestApplicationBranchTakesTwoRoundTrips(t *testing.T) {
	t.Parallel()
	db := sharedDatabase(t)
	if !db.isMySQL() {
		return // TestBranchSQL shows that MariaDB refuses these branches
	}
	r := db.registered(t, db.server.DSN(db.database), `, "max_connections": 1`)
	p, app := openAs(t, r), db.application(t)
	poll.Until(t, "the first inspection to end", func() bool { return p.engines.Load() != nil })
	mustAbort(t, p, branchOf("")) // stores the fence
	var sent atomic.Int64
	for _, pool := range []*pool{p.pool, p.branchPool} {
		s, err := pool.take(callContext(t))
		if err != nil {
			t.Fatal(err)
		}
		s.resettable.Conn = waitingConn{s.resettable.Conn, &sent}
		pool.put(s)
	}
	// A new leader commits without a confirmation of its own.
	for i, confirm := range []bool{true, false} {
		b, sql := applicationBranch(t, r)
		app.run(slices.Concat(sql.Begin, []string{insertTea + " ON DUPLICATE KEY UPDATE n = n + 1"}, sql.Prepare)...)
		sent.Store(0)
		if confirm {
			wantConfirmation(t, p, b, "")
		}
		mustCommit(t, p, b)
		if trips, n := sent.Load(), db.count(t, "tea"); trips != 2 || n != i+1 {
			t.Errorf("confirm=%t: %d round trips and count %d, want 2 and %d", confirm, trips, n, i+1)
		}
	}
}

func TestSessionSetupFailsWithoutItsNamedLock(t *testing.T) {
	t.Parallel()
	b := sharedDatabase(t)
	p := b.open(t, `, "max_connections": 1`)
	s, err := p.branchPool.take(callContext(t))
	if err != nil {
		t.Fatal(err)
	}
	defer p.branchPool.put(s)
	again := s.setupAgain()
	other, err := p.pool.take(callContext(t))
	if err != nil {
		t.Fatal(err)
	}
	defer p.pool.put(other)
	if s.exec(callContext(t), "DO RELEASE_ALL_LOCKS()"); s.dead {
		t.Fatal("the session has ended")
	}
	if n, err := other.number(callContext(t), "SELECT GET_LOCK(?, 0)", s.owner.Lock); n != 1 || err != nil {
		t.Fatalf("taking the lock from another session: %d, %v", n, err)
	}
	if _, err := s.exec(callContext(t), again[len(again)-1]); mysqlerr.Number(err) != errWrongValue {
		t.Errorf("the settings are taken without the lock: %v", err)
	}
}

func TestBatchTakesThreeRoundTrips(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	db.exec(t, "INSERT INTO account VALUES ('1', 1000)")
	p := db.open(t, `, "max_connections": 1`)
	poll.Until(t, "the first inspection to end", func() bool { return p.engines.Load() != nil })
	debit := `{"name": "debit", "args": {"account": "1", "amount": 1}}`
	if !db.isMySQL() {
		debit = together(debit, `{"name": "id"}`)
	}
	wantFailed(t, p, nil, debit)
	for name, cached := range p.columns.entries {
		p.columns.entries[name] = cachedColumns{cached.columns, time.Now().Add(time.Hour)}
	}
	s, err := p.branchPool.take(callContext(t))
	if err != nil {
		t.Fatal(err)
	}
	var sent atomic.Int64
	s.resettable.Conn = waitingConn{s.resettable.Conn, &sent}
	p.branchPool.put(s)
	b := patientBatch()
	mustRunBatch(t, p, b, membersOf(slices.Repeat([]string{debit}, 64)...))
	if sent.Load() != 3 {
		t.Errorf("a batch of 64 members waits for the server %d times, want 3", sent.Load())
	}
	mustCommit(t, p, b)
}
