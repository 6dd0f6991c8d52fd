package postgres

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// Rows before the horizon are deleted in batches, one round after the horizon was stored. Newer rows, other
// clusters' rows and prepared branches stay. A branch whose row was deleted still cannot be prepared again
// (R11).
func TestRowsBeforeTheHorizonAreDeleted(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	r := b.registered(nil)
	p := mustOpen(t, r)

	past, horizon := aged(2*time.Hour), aged(time.Hour)
	var ended []participants.Branch
	for i := range 10 {
		br := branchAt(past, named("add", fmt.Sprint("old", i)))
		mustPrepare(t, p, br)
		if i%2 == 0 {
			mustCommit(t, p, br)
		} else {
			mustAbort(t, p, br)
		}
		ended = append(ended, br)
	}
	waiting, young, elsewhere := branchAt(past, named("add", "waiting")), branchOf(named("add", "young")), branchAt(past, named("add", "elsewhere"))
	elsewhere.Cluster = cluster + "x"
	mustPrepare(t, p, waiting)
	mustPrepare(t, p, young)
	mustCommit(t, p, young)
	mustPrepare(t, p, elsewhere)
	mustCommit(t, p, elsewhere)

	withHorizon := branchOf(nil)
	withHorizon.Horizon = horizon
	mustAbort(t, p, withHorizon)
	// More rows than one statement deletes.
	b.exec("INSERT INTO decree_branch (gid, state) SELECT 'decree_" + cluster + "_00000000-0000-7000-8000-' || lpad(n::text, 12, '0') || '_1', 'aborted' FROM generate_series(1, 1200) n")
	stored := p.fences.DeleteExpired(t.Context(), nil, p.forget)
	if n := b.query("SELECT count(*) FROM decree_branch"); n != "1213" {
		t.Errorf("%s rows after the first round, want all 1213", n)
	}
	p.fences.DeleteExpired(t.Context(), stored, p.forget)
	if n := b.query("SELECT count(*) FROM decree_branch"); n != "3" {
		t.Errorf("%s rows are left, want 3", n)
	}

	for _, br := range ended {
		mustRefuse(t, p, br, "older than the retention horizon")
		mustRefuse(t, mustOpen(t, r), br, "older than the retention horizon")
	}
	mustCommit(t, p, young)
	mustCommit(t, p, elsewhere)
	mustPrepare(t, p, waiting)
	mustCommit(t, p, waiting)
	mustCommit(t, p, waiting)
	if n := b.count("waiting"); n != 1 {
		t.Errorf("the counter of the branch prepared before the horizon is %d, want 1", n)
	}
}

func aged(d time.Duration) txn.Time { return txn.Time(time.Now().Add(-d).UnixNano()) }

func branchAt(at txn.Time, payload []byte) participants.Branch {
	br := branchOf(payload)
	br.TxID = participanttest.NewTxID(at)
	return br
}

// The marker insert checks the stored fence, so it also rejects a node whose cached fence is out of date.
func TestStoredFenceRejectsAStaleEpoch(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	r := b.registered(nil)
	old, next := mustOpen(t, r), mustOpen(t, r)
	held := branchOf(named("add", "x"))
	mustPrepare(t, old, held) // stores epoch 1
	abort := phaseTwo(branchOf(nil))
	abort.Epoch = 7
	mustAbort(t, next, abort)
	for _, br := range []participants.Branch{branchOf(named("add", "y")), branchOf(named("read", "y"))} {
		if v, err := old.Prepare(callContext(t), br); !errors.Is(err, participants.ErrStaleEpoch) {
			t.Errorf("prepare of epoch 1 after 7: %s, %v; want ErrStaleEpoch", v.Kind, err)
		}
	}
	held.Epoch = 7
	mustCommit(t, next, held)
}

// A restore adds the primary keys last, and waits for the prepared branches before each of them.
func TestBranchesFinishWhileTheFenceHasNoPrimaryKey(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	r := b.registered(nil)
	p := mustOpen(t, r)
	branchIn := func(epoch uint64, counter string) participants.Branch {
		br := branchOf(named("add", counter))
		br.Epoch = epoch
		return br
	}
	mustAbort(t, p, phaseTwo(branchIn(2, "")))
	b.exec("ALTER TABLE decree_fence DROP CONSTRAINT decree_fence_pkey")
	own, inherited, aborted := branchIn(2, "own"), branchIn(2, "inherited"), branchIn(2, "aborted")
	for _, br := range []participants.Branch{own, inherited, aborted} {
		mustPrepare(t, p, br)
	}

	p.fences.Reset() // as after a call that found a marker table missing
	mustCommit(t, p, own)
	inherited.Epoch = 1
	if err := mustOpen(t, r).Commit(callContext(t), phaseTwo(inherited)); !errors.Is(err, participants.ErrStaleEpoch) {
		t.Errorf("a commit of epoch 1 after 2 returned %v, want ErrStaleEpoch", err)
	}
	next := mustOpen(t, r)
	inherited.Epoch, aborted.Epoch = 3, 3
	mustCommit(t, next, inherited)
	mustAbort(t, next, aborted)
	if _, err := next.Prepare(callContext(t), branchIn(3, "new")); err == nil {
		t.Error("a branch was prepared although its epoch is not stored")
	}

	b.exec("ALTER TABLE decree_fence ADD PRIMARY KEY (cluster)")
	if got := [...]int{b.count("own"), b.count("inherited"), b.count("aborted")}; got != [...]int{1, 1, 0} {
		t.Errorf("the counters are %v, want 1, 1 and 0", got)
	}
}

func TestCommitWithANewHorizonDoesNotWaitForARebuildOfTheFence(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	p := b.participant()
	br := branchOf(named("add", "x"))
	mustPrepare(t, p, br)
	rebuilt := b.startRebuild("decree_fence")

	p.fences.Reset() // A restore can make the driver forget the stored fence.
	br.Horizon = aged(time.Hour)
	mustCommit(t, p, br)
	if err := <-rebuilt; err != nil {
		t.Fatal(err)
	}
	mustCommit(t, p, br) // The rebuild may have outlasted the lock timeout of the first attempt to store the horizon.
	if stored := b.query("SELECT horizon FROM decree_fence"); stored != fmt.Sprint(int64(br.Horizon)) {
		t.Errorf("the stored horizon is %s, want %d", stored, br.Horizon)
	}
}
