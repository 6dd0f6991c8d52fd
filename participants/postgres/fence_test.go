package postgres

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// Rows before the horizon are deleted in batches, one round after the horizon was stored. Newer rows, other
// clusters' rows and prepared branches stay. A branch whose row was deleted still cannot be prepared again
// (R11).
func TestRowsBeforeTheHorizonAreDeleted(t *testing.T) {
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
