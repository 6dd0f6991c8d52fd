package banktest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/bank"
	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// commitsPerStep is how many transfers must commit between two steps of a test.
const commitsPerStep = 10

// testBank is a bank for tests that choose their own stores and faults. Its methods fail the
// test, so all but count must be called from the test's goroutine.
type testBank struct {
	*bank.Bank
	t       testing.TB
	answers atomic.Pointer[commitCount]
}

// commitCount counts the delivered commits of transfers that were submitted after a moment.
type commitCount struct {
	since   time.Time
	n       atomic.Int64
	failure atomic.Value // a string
}

// startTestBank starts three nodes. The caller then passes the stores to open.
func startTestBank(t testing.TB, accounts int) *testBank {
	b := &testBank{t: t, Bank: &bank.Bank{Accounts: accounts, Balance: balance, Timeout: poll.Timeout, Ledger: &bank.Ledger{}}}
	b.answers.Store(new(commitCount))
	// A node that is paused during a write would otherwise conclude that its disk hangs, and exit.
	b.Cluster = testcluster.Start(t, binary, localcluster.Config{Args: []string{"--store-timeout", poll.Timeout.String()}})
	return b
}

// open registers the stores and opens their accounts.
func (b *testBank) open(stores ...bank.AccountStore) {
	ctx, cancel := context.WithTimeout(b.t.Context(), poll.Timeout)
	defer cancel()
	b.Stores = stores
	b.awaitLeader(0, nil)
	b.must(b.Open(ctx))
}

func (b *testBank) must(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

// count is the progress function for the bank's traffic.
func (b *testBank) count(e bank.Entry) {
	if c := b.answers.Load(); e.Committed() && e.Result.Delivered && e.Submitted.After(c.since) {
		c.n.Add(1)
	} else if !e.Committed() && e.Expect != bank.MustAbort {
		c.failure.Store(fmt.Sprint(cmp.Or(e.Err, e.Result.Err())))
	}
}

// awaitCommits waits until commitsPerStep new transfers have been committed at all their stores.
func (b *testBank) awaitCommits() {
	b.t.Helper()
	c := &commitCount{since: time.Now()}
	b.answers.Store(c)
	poll.NoError(b.t, "transfers to commit", func() error {
		if n := c.n.Load(); n < commitsPerStep {
			return fmt.Errorf("%d have committed, and the last failure was: %v", n, c.failure.Load())
		}
		return nil
	})
}

// awaitLeader waits until a node other than except leads in a later epoch than after.
func (b *testBank) awaitLeader(after uint64, except *localcluster.Node) (*localcluster.Node, uint64) {
	b.t.Helper()
	return testcluster.NextLeader(b.t, b.Cluster, after, except)
}

// awaitSettled waits until every node has finished all transactions and nothing is prepared.
func (b *testBank) awaitSettled() {
	b.t.Helper()
	poll.NoError(b.t, "all transactions to finish", func() error {
		if open := b.Unsettled(b.t.Context()); open != "" {
			return errors.New(open)
		}
		return nil
	})
}
