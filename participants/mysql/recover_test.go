package mysql

import (
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// Leftovers lists another cluster's prepared branches with the statement that rolls each back, and
// a lock timeout mentions them.

func TestLeftoversOfAnotherClusterAreListed(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	before := b.open(t, shortLocks)
	left := branchOf(add("x"))
	left.Cluster = "gone"
	mustPrepare(t, before, left)
	if err := before.Close(); err != nil { // this closes the session that holds the branch
		t.Fatal(err)
	}

	p := b.open(t, shortLocks)
	ours := branchOf(add("y"))
	mustPrepare(t, p, ours)
	defer mustAbort(t, p, ours)
	mustRefuse(t, p, branchOf(add("x")), "prepared branches of another cluster", "lock timeout")
	found, err := p.Leftovers(callContext(t), cluster)
	if err != nil || len(found) != 1 || found[0].Cluster != "gone" || found[0].TxID != left.TxID || found[0].Number != left.Number {
		t.Fatalf("found %+v, %v; want %s of the cluster that is gone", found, err, left.Name())
	}
	b.exec(t, found[0].Rollback)
	free := branchOf(add("x"))
	mustPrepare(t, p, free)
	mustAbort(t, p, free)
	if found, err := p.Leftovers(callContext(t), cluster); err != nil || len(found) != 0 {
		t.Errorf("after that: %+v, %v", found, err)
	}
}

// XA RECOVER shows the whole server's branches to both participants.
func TestRecoverOmitsBranchesOfOtherDatabases(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := borrowServer(t)
	one, two := newTestDatabase(t, server), newTestDatabase(t, server)
	p, q := one.open(t, ""), two.open(t, "")
	mine, theirs := branchOf(add("x")), branchOf(add("x"))
	theirs.TxID, theirs.Number = mine.TxID, 2
	mustPrepare(t, p, mine)
	mustPrepare(t, q, theirs)
	for _, tc := range []struct {
		p    *participant
		want int
	}{{p, 1}, {q, 2}} {
		found, err := tc.p.Recover(callContext(t), cluster)
		if err != nil {
			t.Fatal(err)
		}
		for _, b := range found {
			if b.TxID == mine.TxID && b.Number != tc.want {
				t.Errorf("participant %d lists branch %d", tc.want, b.Number)
			}
		}
		if len(found) == 0 {
			t.Errorf("participant %d lists nothing", tc.want)
		}
	}
	mustAbort(t, p, theirs) // as an orphan scan of the whole server's list would
	mustCommit(t, p, mine)
	mustCommit(t, q, theirs)
	if n := one.count(t, "x") + two.count(t, "x"); n != 2 {
		t.Errorf("%d effects, want 2", n)
	}
}
