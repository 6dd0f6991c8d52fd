package mysql

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/testseed"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

var manyBranches = flag.Int("branches", 288, "how many branches TestDecisionsHoldUnderRandomFaults has")

// branchesOfOneRun is how many branches there are between two crashes of the server.
const branchesOfOneRun = 5000

// Two nodes drive many branches, with duplicated messages, aborts that race their prepares,
// cancelled calls, randomly killed sessions and a server crash. In the end, the tables must match
// the acknowledged decisions (R8, R10).
func TestDecisionsHoldUnderRandomFaults(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	const callers = 24
	server := databases.ForTest(t, databases.MySQLOrMariaDB(), databases.Options{})
	b := newTestDatabase(t, server)
	r := b.registered(t, b.server.DSN(b.database), "")
	nodes := []*participant{openAs(t, r), openAs(t, r)}
	seed := testseed.Get()
	t.Logf("seed %d", seed)

	stop := make(chan struct{})
	var killer sync.WaitGroup
	killer.Go(func() { killAtRandom(t, b, rand.New(rand.NewPCG(seed, 0)), stop) })
	var committed, begun atomic.Int64
	var all sync.WaitGroup
	for i := range callers {
		random := rand.New(rand.NewPCG(seed, uint64(i)+1))
		all.Go(func() {
			for j := range *manyBranches / callers {
				if n := begun.Add(1); n%branchesOfOneRun == int64(min(*manyBranches, branchesOfOneRun)/2) {
					server.Kill()
				}
				n, err := drive(t, nodes, random, fmt.Sprintf("n%d-%d", i, j))
				if err != nil {
					t.Error(err)
					return
				}
				committed.Add(int64(n))
			}
		})
	}
	all.Wait()
	close(stop)
	killer.Wait()
	audit(t, b, int(committed.Load()))
}

// drive runs two-phase commit for one branch. It returns 1 if the branch committed and 0 if it
// aborted.
func drive(t *testing.T, nodes []*participant, random *rand.Rand, counter string) (int, error) {
	branch := branchOf(add(counter))
	if random.IntN(2) == 0 {
		branch = branchOf(addWithResult(counter))
	}
	node := func() *participant { return nodes[random.IntN(len(nodes))] }
	copies, early := 1+random.IntN(3), random.IntN(4) == 0
	votes := make(chan participants.Vote, copies)
	var calls sync.WaitGroup
	for range copies {
		p, ctx := node(), callContext(t)
		if random.IntN(8) == 0 { // cancel the call while it runs
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, time.Duration(random.IntN(int(5*time.Millisecond))))
			t.Cleanup(cancel)
		}
		calls.Go(func() {
			v, err := p.Prepare(ctx, branch)
			if err != nil {
				v.Kind = txn.VoteNone
			}
			votes <- v
		})
	}
	if early {
		p := node()
		calls.Go(func() { p.Abort(callContext(t), branch) })
	}
	calls.Wait()
	close(votes)
	yes, result := true, ""
	for v := range votes {
		yes = yes && v.Kind == txn.VoteCommit
		if result != "" && v.Kind == txn.VoteCommit && v.Result != result && !early {
			return 0, fmt.Errorf("%s was answered with %q and with %q", branch.Name(), result, v.Result)
		}
		result = v.Result
	}
	verb, end, effects := "abort", (*participant).Abort, 0
	if yes && !early && random.IntN(5) > 0 {
		verb, end, effects = "commit", (*participant).Commit, 1
	}
	for range 1 + random.IntN(2) {
		p := node()
		calls.Go(func() { end(p, callContext(t), branch) })
	}
	calls.Wait()
	return effects, persist(t, verb, func() error { return end(node(), callContext(t), branch) })
}

// persist retries a call until it succeeds or reports a heuristic outcome, as the coordinator does.
func persist(t *testing.T, what string, call func() error) error {
	var last error
	_ = poll.Wait(callContext(t), what, func() (bool, error) { // The call's own error says more.
		last = call()
		return last == nil || errors.As(last, new(*participants.Heuristic)), nil
	})
	if last != nil {
		return fmt.Errorf("%s: %w", what, last)
	}
	return nil
}

// killAtRandom kills the database's sessions until stop is closed. It also restarts the server
// after a crash. MySQL 8.0.33 crashes on one in several thousand KILLs.
func killAtRandom(t *testing.T, b *testDatabase, random *rand.Rand, stop chan struct{}) {
	for {
		b.server.Restart(callContext(t))
		select {
		case <-stop:
			return
		default:
		}
		id := b.lookup("SELECT id FROM /*M! information_schema.processlist */ /*!80000 performance_schema.processlist */ WHERE db = DATABASE() AND id <> CONNECTION_ID() ORDER BY RAND(?) LIMIT 1", random.Int64())
		if id != 0 {
			b.db.Exec(fmt.Sprintf("KILL %d", id))
		}
		async.Sleep(t.Context(), xidInUsePause)
	}
}
