package postgres

import (
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// Leftovers lists another cluster's prepared branches with the statement that rolls each back, and a lock
// timeout mentions them.

func TestLeftoversOfAnotherClusterAreListed(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	p := mustOpen(t, b.registered(shortLocks()))
	left, ours := branchOf(named("add", "x")), branchOf(named("add", "y"))
	left.Cluster = "gone"
	mustPrepare(t, p, left)
	mustPrepare(t, p, ours)

	mustRefuse(t, p, branchOf(named("add", "x")), "prepared branches of another cluster", "lock timeout")
	found, err := p.Leftovers(callContext(t), cluster)
	if err != nil || len(found) != 1 || found[0].Cluster != "gone" || found[0].TxID != left.TxID || found[0].Number != left.Number {
		t.Fatalf("found %+v, %v; want %s of the other cluster", found, err, left.Name())
	}
	b.exec(found[0].Rollback)
	mustPrepare(t, p, branchOf(named("add", "x")))
	if v := voteOf(t, p, branchOf(named("add", "x"))); !strings.HasPrefix(v.Reason, `statement "add"`) {
		t.Errorf("blocked by its own cluster's branch, the reason is %q", v.Reason)
	}
	if found, err := p.Leftovers(callContext(t), cluster); err != nil || len(found) != 0 {
		t.Errorf("after that: %+v, %v", found, err)
	}
}
