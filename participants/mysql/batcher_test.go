package mysql

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/sqldriver"
)

func membersOf(payloads ...string) (members []participants.Branch) {
	for _, payload := range payloads {
		members = append(members, branchOf(payload))
	}
	return members
}

// patientBatch returns a batch whose lock timeout a busy machine does not reach.
func patientBatch() participants.Branch {
	b := branchOf("")
	b.LockTimeout = time.Minute
	return b
}

// mustRunBatch makes a pass, and prepares it if it is clean.
func mustRunBatch(t testing.TB, p *participant, b participants.Branch, members []participants.Branch) (pass participants.Pass) {
	t.Helper()
	err := p.RunBatch(callContext(t), b, members, func(got participants.Pass) bool {
		pass = got
		return got.Clean()
	})
	if err != nil {
		t.Fatal(err)
	}
	return pass
}

// wantFailed runs a batch in which exactly the given members must fail. If none does, it commits the batch and
// returns the results.
func wantFailed(t testing.TB, p *participant, failed []int, payloads ...string) []string {
	t.Helper()
	b := patientBatch()
	pass := mustRunBatch(t, p, b, membersOf(payloads...))
	if pass.Clean() {
		mustCommit(t, p, b)
	}
	if !slices.Equal(pass.Failed, failed) || pass.Blocked != nil {
		alone, err := p.RunsAlone(callContext(t))
		t.Fatalf("the pass of %.300s is %+v, want the failures %v (obstacles: %v, %v)", payloads, pass, failed, alone, err)
	}
	return pass.Results
}

func together(statements ...string) string {
	return `{"statements": [` + strings.Join(statements, ", ") + `]}`
}

func TestMembersGetTheResultsThatTheyGetAlone(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	if db.isMySQL() { // It batches no statement that returns rows.
		return
	}
	db.exec(t, "CREATE TABLE kinds (id INT PRIMARY KEY, at TIMESTAMP, bits BIT(9))")
	db.exec(t, "CREATE TABLE floats (f FLOAT)")
	db.exec(t, "INSERT INTO kinds VALUES (1, '2026-01-02 03:04:05', 300)")
	db.exec(t, "INSERT INTO floats VALUES (1.2345678)")
	p := db.open(t, rawSQL)
	payloads := []string{
		together(add("a"), returning("SELECT n FROM counter")),
		add("a"),
		returning("SELECT * FROM kinds"),
		together(add("a"), returning("SELECT f FROM floats")),
		`{"sql": "INSERT INTO counter SELECT 'a', id FROM kinds ON DUPLICATE KEY UPDATE n = n + 1", "expect_rows": 1}`,
		`{"sql": "SELECT n FROM counter WHERE n = 4", "expect_rows": 1}`,
		together(returning("SELECT n FROM counter WHERE n = 0"), `{"sql": "UPDATE counter SET n = n", "expect_rows": 1}`),
		returning("INSERT INTO taken VALUES ('new') RETURNING name"),
	}
	batched := wantFailed(t, p, nil, payloads...)
	db.exec(t, "DELETE FROM counter")
	db.exec(t, "DELETE FROM taken")
	for i, b := range membersOf(payloads...) {
		vote, err := p.Prepare(callContext(t), b)
		if err != nil || vote.Reason != "" || vote.Result != batched[i] {
			t.Errorf("%s: got %+v, %v alone, and %q in a batch", payloads[i], vote, err, batched[i])
		}
		_ = p.Commit(callContext(t), b) // A read-only branch has nothing to commit.
	}
}

func TestPassFindsEveryFailureAndLeavesNothing(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	p := db.open(t, rawSQL)
	payloads := slices.Repeat([]string{db.bump(t, "a")}, 64)
	payloads[0] = `{"name": "debit", "args": {"account": "missing", "amount": 1}}`
	payloads[3] = together(add("a"), `{"name": "sit", "args": ["seat"]}`, add("a"))
	payloads[4] = raw("SELECT (SELECT 1 UNION SELECT 2) FROM taken")
	payloads[9] = `{"name": "unknown"}`
	payloads[10] = raw("DELETE FROM missing")
	payloads[11] = `{"name": "add", "args": ["a"], "batch": false}`
	payloads[40] = returning("SELECT REPEAT('x', 5000) UNION ALL SELECT 'y'")
	payloads[63] = raw("UPDATE counter SET n = NULL WHERE name = 'a'")
	wantFailed(t, p, []int{0, 3, 4, 9, 10, 11, 40, 63}, payloads...)
	if n, rows := db.count(t, "a"), db.number(t, "SELECT COUNT(*) FROM decree_branch WHERE state <> 'note' FOR UPDATE NOWAIT"); n != 0 || rows != 0 {
		t.Errorf("the counter is %d with %d marker rows, want neither", n, rows)
	}
}

func TestBranchThatOnlyReadsRunsAlone(t *testing.T) {
	t.Parallel()
	p := sharedDatabase(t).open(t, rawSQL)
	look := `{"name": "look", "args": ["a"]}`
	if p.Batchable([]byte(look)) || !p.Batchable([]byte(together(look, add("a")))) || !p.Batchable([]byte(raw("SELECT n FROM counter FOR UPDATE"))) {
		t.Error("want batches only for the branches that write or lock")
	}
}

// waitsForLock reports whether a session of the database waits for a row or a table.
func (b *testDatabase) waitsForLock(p *participant) (waits bool) {
	return p.withSession(context.Background(), func(s *session) error {
		waiting, err := waitingSessions(context.Background(), s, []uint64{0})
		waits = len(waiting) > 0
		return err
	}) == nil && waits
}

func TestMemberDoesNotReadTheSnapshotOfAnEarlierOne(t *testing.T) {
	t.Parallel()
	db := sharedDatabase(t)
	if db.isMySQL() { // It batches no query.
		return
	}
	db.exec(t, "INSERT INTO account VALUES ('x', 1)")
	p := db.open(t, rawSQL)
	release := db.block(t, "b")
	go func() {
		defer release()
		for !db.waitsForLock(p) && t.Context().Err() == nil {
			time.Sleep(time.Millisecond)
		}
		db.db.Exec("UPDATE account SET balance = 2") // The result shows a failure.
	}()
	results := wantFailed(t, p, nil, together(add("a"), returning("SELECT name FROM taken")), together(add("b"), returning("SELECT balance FROM account")))
	if want := `{"r":[{"balance":"2.00"}]}`; results[1] != want {
		t.Errorf("got %s, want %s", results[1], want)
	}
}

func TestMemberOfAPreparedBatchHasNoStatusAndNoCommit(t *testing.T) {
	t.Parallel()
	db := sharedDatabase(t)
	p := db.open(t, "")
	b, m := patientBatch(), branchOf(db.bump(t, "a"))
	mustRunBatch(t, p, b, []participants.Branch{m})
	if _, err := p.Status(callContext(t), m); !errors.Is(err, errInBatch) {
		t.Errorf("the member's status: %v", err)
	}
	for _, want := range [][]participants.Status{
		{participants.StatusPrepared, participants.StatusAborted},
		{participants.StatusCommitted, participants.StatusCommitted},
	} {
		if got, err := p.CheckCommits(callContext(t), []participants.Branch{b, m}); err != nil || !slices.Equal(got, want) {
			t.Errorf("the check of commits found %v, %v; want %v", got, err, want)
		}
		mustCommit(t, p, b)
	}
	m.Digest[0]++
	mustRefuse(t, p, m)
}

func TestBatchIsFencedBeforeItsPassAndAfterALongPause(t *testing.T) {
	t.Parallel()
	db := sharedDatabase(t)
	p, bump := db.open(t, `, "max_connections": 1`), db.bump(t, "a")
	s, err := p.branchPool.take(callContext(t))
	if err != nil {
		t.Fatal(err)
	}
	p.branchPool.put(s)
	err = p.RunBatch(callContext(t), patientBatch(), membersOf(bump), func(participants.Pass) bool {
		_, err := s.exec(callContext(t), "SET timestamp = UNIX_TIMESTAMP() + 31")
		return err == nil
	})
	if !errors.Is(err, sqldriver.ErrBatchRefused) {
		t.Errorf("after a pause: %v", err)
	}
	db.exec(t, "UPDATE decree_fence SET epoch = 2")
	if err := p.RunBatch(callContext(t), patientBatch(), membersOf(bump), nil); !errors.Is(err, participants.ErrStaleEpoch) {
		t.Errorf("a fenced leader got %v", err)
	}
}

func TestPassOutlivesOtherClustersAndItsOwnLeader(t *testing.T) {
	t.Parallel()
	db := sharedDatabase(t)
	p, other := db.open(t, ""), db.open(t, "")
	b := patientBatch()
	err := p.RunBatch(callContext(t), b, membersOf(db.bump(t, "a")), func(participants.Pass) bool {
		stranger := branchOf("")
		mustAbort(t, other, stranger)
		stranger.Cluster, stranger.Epoch = "c2", 5
		mustAbort(t, other, stranger)
		return true
	})
	if err != nil {
		t.Fatal(err)
	}
	mustCommit(t, p, b)
}

func TestSlowMemberIsNotBlockedAndCanBeCancelled(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	p := db.open(t, rawSQL)
	b, bump := branchOf(""), db.bump(t, "a")
	const sleep = "UPDATE counter SET n = SLEEP(?) WHERE name = 'a'"
	if pass := mustRunBatch(t, p, b, membersOf(bump, raw(sleep, "0.2"))); !pass.Clean() {
		t.Fatalf("the pass is %+v", pass)
	}
	mustCommit(t, p, b)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- p.RunBatch(ctx, branchOf(""), membersOf(bump, raw(sleep, "600")), nil) }()
	poll.Until(t, "the member to run", func() bool {
		return db.number(t, "SELECT COUNT(*) FROM information_schema.processlist WHERE state = 'User sleep'") == 1
	})
	cancel()
	if err := <-done; !errors.Is(err, context.Canceled) {
		t.Errorf("a cancelled batch returned %v", err)
	}
	wantFailed(t, p, nil, bump)
}

// The first member could have this deadlock alone too.
func TestDeadlockEndsThePass(t *testing.T) {
	t.Parallel()
	db := sharedDatabase(t)
	db.exec(t, "INSERT INTO counter VALUES ('a', 0), ('b', 0)")
	p := db.open(t, "")
	tx, err := db.db.Begin()
	if err != nil {
		t.Fatal(err)
	}
	defer tx.Rollback()
	for i := range 50 { // InnoDB rolls back the smaller transaction.
		if _, err := tx.Exec("INSERT INTO counter VALUES (?, 0), ('b', 0) ON DUPLICATE KEY UPDATE n = n + 1", fmt.Sprint("c", i)); err != nil {
			t.Fatal(err)
		}
	}
	b, passes := patientBatch(), make(chan participants.Pass, 1)
	first, second := db.bump(t, "a"), db.bump(t, "b")
	go func() {
		defer close(passes)
		p.RunBatch(callContext(t), b, membersOf(together(first, second), first), func(pass participants.Pass) bool { passes <- pass; return false })
	}()
	poll.Until(t, "the pass to wait", func() bool { return db.waitsForLock(p) })
	if _, err := tx.Exec("UPDATE counter SET n = 5 WHERE name = 'a'"); err != nil {
		t.Fatal(err)
	}
	if got, _ := json.Marshal(<-passes); string(got) != `{"Failed":null,"Blocked":[0],"Results":null}` {
		t.Errorf("the pass is %s", got)
	}
	<-passes
	tx.Rollback()
	mustRunBatch(t, p, b, membersOf(first))
	if mustCommit(t, p, b); db.count(t, "a") != 1 {
		t.Errorf("the counter is %d, want 1", db.count(t, "a"))
	}
}
