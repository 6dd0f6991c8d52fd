package mysql

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// startPrepare prepares a branch in the background. An error arrives as the reason of an empty vote.
func startPrepare(ctx context.Context, p *participant, b participants.Branch) <-chan participants.Vote {
	voted := make(chan participants.Vote, 1)
	go func() {
		vote, err := p.Prepare(ctx, b)
		if err != nil {
			vote.Reason = err.Error()
		}
		voted <- vote
	}()
	return voted
}

func lockWaits(t testing.TB, p *participant) []participants.LockWait {
	t.Helper()
	waits, err := p.LockWaits(callContext(t))
	if err != nil {
		t.Fatal(err)
	}
	return waits
}

func awaitLockWaits(t testing.TB, p *participant, n int) {
	t.Helper()
	poll.Until(t, fmt.Sprintf("%d lock waits are reported", n), func() bool { return len(lockWaits(t, p)) == n })
}

// asNewUser registers the database for a user that has only the rights that registration demands.
func (b *testDatabase) asNewUser(t testing.TB, connections int) participants.Registration {
	t.Helper()
	user := "u_" + b.database
	b.exec(t, fmt.Sprintf("CREATE USER %s@localhost WITH MAX_USER_CONNECTIONS %d", user, connections))
	b.exec(t, fmt.Sprintf("GRANT ALL ON %s.* TO %s@localhost", b.database, user))
	b.exec(t, fmt.Sprintf("GRANT %s ON *.* TO %s@localhost", b.rights(), user))
	_, address, _ := strings.Cut(b.server.DSN(b.database), "@")
	return b.registered(t, user+"@"+address, `, "lock_timeout": "10m"`)
}

func TestLockWaitsAreReportedAndEndWithAbort(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	for _, limit := range []int{0, 5} {
		t.Run(fmt.Sprint("connection limit ", limit), func(t *testing.T) {
			b := sharedDatabase(t)
			p := openAs(t, b.asNewUser(t, limit))
			holder := branchOf(add("x"))
			mustPrepare(t, p, holder)

			ctx, cancel := context.WithCancel(callContext(t))
			defer cancel()
			var aborted sync.WaitGroup
			for range 60 {
				waiter := branchOf(add("x"))
				aborted.Go(func() {
					if vote := <-startPrepare(ctx, p, waiter); ctx.Err() == nil {
						t.Errorf("a waiter voted %s %q", vote.Kind, vote.Reason)
					}
					if err := p.Abort(callContext(t), waiter); err != nil {
						t.Error(err)
					}
				})
			}
			awaitLockWaits(t, p, 60)
			cancel()
			aborted.Wait()
			if n := b.number(t, "SELECT COUNT(*) FROM information_schema.processlist WHERE db = DATABASE() AND info LIKE 'INSERT INTO counter%'"); n != 0 {
				t.Errorf("%d sessions still wait after the aborts", n)
			}
			awaitLockWaits(t, p, 0)
			mustCommit(t, p, holder)
		})
	}
}

func TestCancelledPrepareLeavesTheLockQueueBeforeItsAbort(t *testing.T) {
	t.Parallel()
	b := sharedDatabase(t)
	p := b.open(t, `, "lock_timeout": "10m"`)
	holder, waiter := branchOf(add("x")), branchOf(add("x"))
	mustPrepare(t, p, holder)
	ctx, cancel := context.WithCancel(callContext(t))
	voted := startPrepare(ctx, p, waiter)
	awaitLockWaits(t, p, 1)
	cancel()
	<-voted
	poll.Until(t, "the server to have stopped the statement", func() bool {
		return b.number(t, "SELECT COUNT(*) FROM information_schema.processlist WHERE db = DATABASE() AND info LIKE 'INSERT INTO counter%'") == 0
	})
	mustCommit(t, p, holder)
	mustAbort(t, p, waiter)
}

func TestMetadataLockIsALockWaitAndSlownessIsNot(t *testing.T) {
	t.Parallel()
	b := sharedDatabase(t)
	p := b.open(t, rawSQL)
	holder, err := b.db.Conn(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer holder.Close()
	if _, err := holder.ExecContext(t.Context(), "LOCK TABLES counter WRITE"); err != nil {
		t.Fatal(err)
	}
	defer holder.ExecContext(t.Context(), "UNLOCK TABLES")
	ctx, cancel := context.WithCancel(callContext(t))
	defer cancel()
	slow, waiter := branchOf(raw("SELECT SLEEP(60)")), branchOf(add("x"))
	slept, waited := startPrepare(ctx, p, slow), startPrepare(ctx, p, waiter)
	poll.Until(t, "both statements to run", func() bool {
		return b.number(t, "SELECT COUNT(*) FROM information_schema.processlist WHERE db = DATABASE() AND state IN ('User sleep', 'Waiting for table metadata lock')") == 2
	})
	if waits := lockWaits(t, p); len(waits) != 1 || waits[0].TxID != waiter.TxID {
		t.Errorf("reported %v", waits)
	}
	cancel()
	// An interrupted SLEEP returns a value, which must not become a vote.
	if first, second := <-slept, <-waited; first.Kind != txn.VoteNone || second.Kind != txn.VoteNone {
		t.Errorf("the cancelled prepares voted %s and %s", first.Kind, second.Kind)
	}
}

func TestBranchesWaitForConnections(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	for _, limit := range []int{2, 5} {
		t.Run(fmt.Sprint(limit), func(t *testing.T) {
			b := sharedDatabase(t)
			r := b.asNewUser(t, limit)
			p := openAs(t, r)
			var clients sync.WaitGroup
			for range 12 {
				clients.Go(func() {
					for range 5 {
						branch := branchOf(add("x"))
						if vote := <-startPrepare(callContext(t), p, branch); vote.Kind != txn.VoteCommit {
							t.Errorf("voted %s %q", vote.Kind, vote.Reason)
						} else if err := p.Commit(callContext(t), branch); err != nil {
							t.Error(err)
						}
					}
				})
			}
			clients.Wait()
		})
	}
}

func TestParseLockWaitsSkipsDeadlockReportsAndStatements(t *testing.T) {
	waiting := parseLockWaits(`*** (1) TRANSACTION:
TRANSACTION 7, ACTIVE 0 sec
LOCK WAIT 2 lock struct(s)
MySQL thread id 1, OS thread handle 1
---TRANSACTION 8, ACTIVE 0 sec
2 lock struct(s)
MySQL thread id 2, OS thread handle 1
SELECT '
LOCK WAIT 2 lock struct(s)
MySQL thread id 3, '
---TRANSACTION 9, ACTIVE 0 sec
LOCK WAIT 2 lock struct(s)
MySQL thread id 4, OS thread handle 1
`)
	if _, ok := waiting[4]; !ok || len(waiting) != 1 {
		t.Errorf("found %v, want connection 4", waiting)
	}
}
