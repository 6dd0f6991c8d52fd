package mysql

import (
	"testing"
	"time"

	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// Holders lists another client's session that blocks a branch, with the statement that kills it. It
// omits decree's sessions that hold prepared branches.

func TestHoldersListsBlockingSessions(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	p := b.open(t, shortLocks)
	ours := branchOf(add("x"))
	mustPrepare(t, p, ours)
	defer mustAbort(t, p, ours)

	holder, err := b.db.BeginTx(t.Context(), nil)
	if err != nil {
		t.Fatal(err)
	}
	defer holder.Rollback()
	if _, err := holder.Exec("INSERT INTO counter VALUES ('y', 1)"); err != nil {
		t.Fatal(err)
	}
	mustRefuse(t, p, branchOf(add("y")), "lock timeout")

	found, err := p.Holders(callContext(t))
	if err != nil || len(found) != 1 || found[0].Who == "" || found[0].Open < time.Second {
		t.Fatalf("found %+v, %v", found, err)
	}
	b.exec(t, found[0].End)
	free := branchOf(add("y"))
	mustPrepare(t, p, free)
	mustAbort(t, p, free)
	// A killed session releases its locks before it leaves the server's lists.
	poll.Until(t, "the killed session to be listed no more", func() bool {
		found, err := p.Holders(callContext(t))
		if err != nil {
			t.Fatal(err)
		}
		return len(found) == 0
	})
}
