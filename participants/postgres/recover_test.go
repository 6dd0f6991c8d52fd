package postgres

import (
	"strings"
	"testing"
)

// What is proven here: what a cluster that is gone has left prepared is told to the next
// one, also where it stands in a branch's way, and ends by the statement that is told.

func TestLeftoversOfAnotherClusterAreListed(t *testing.T) {
	b := sharedDatabase(t)
	p := mustOpen(t, b.registered(shortLocks()))
	left, ours := branchOf(named("add", "x")), branchOf(named("add", "y"))
	left.Cluster = "gone"
	mustPrepare(t, p, left)
	mustPrepare(t, p, ours)

	mustRefuse(t, p, branchOf(named("add", "x")), "prepared branches of another cluster", "lock timeout")
	found, err := p.Leftovers(callContext(t), cluster)
	if err != nil || len(found) != 1 || found[0].Cluster != "gone" || found[0].TxID != left.TxID || found[0].Number != left.Number {
		t.Fatalf("found %+v, %v; want %s of the cluster that is gone", found, err, left.Name())
	}
	b.exec(found[0].Rollback)
	mustPrepare(t, p, branchOf(named("add", "x")))
	if v := voteOf(t, p, branchOf(named("add", "x"))); !strings.HasPrefix(v.Reason, `statement "add"`) {
		t.Errorf("behind a branch of its own it says %q", v.Reason)
	}
	if found, err := p.Leftovers(callContext(t), cluster); err != nil || len(found) != 0 {
		t.Errorf("after that: %+v, %v", found, err)
	}
}
