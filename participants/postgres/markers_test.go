package postgres

import (
	"errors"
	"slices"
	"testing"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestMarkersListFinishedBranchesNewestFirst(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	p := mustOpen(t, b.registered(nil))
	var all []participants.Branch
	for i, kind := range []string{"early", "first", "aborted", "prepared", "foreign", "last", "late"} {
		br := branchOf(named("add", kind))
		if copy(br.TxID[:], []byte{1, 0, 0, 0, 0, byte(i)}); kind == "foreign" {
			br.Cluster += "2"
		}
		all = append(all, br)
		switch mustPrepare(t, p, br); kind {
		case "aborted":
			mustAbort(t, p, br)
		case "prepared":
		default:
			mustCommit(t, p, br)
		}
	}
	row := func(i int, status participants.Status) participants.Marker {
		return participants.Marker{TxID: all[i].TxID, Number: all[i].Number, Status: status}
	}
	gid := marker.Branch{Cluster: cluster, TxID: all[4].TxID, Number: all[4].Number}.GID()
	b.exec("INSERT INTO decree_branch (gid, state) VALUES ('" + gid + "_malformed', 'prepared'), ('" + gid + "_note', 'note')")
	fence := participants.Branch{Cluster: cluster, Epoch: 100, Horizon: all[0].TxID.Time()}
	must(t, p.RaiseFence(callContext(t), fence))

	for aborts, want := range map[bool][]participants.Marker{
		false: {row(5, participants.StatusCommitted), row(4, participants.StatusUnknown), row(1, participants.StatusCommitted)},
		true:  {row(5, participants.StatusCommitted), row(4, participants.StatusUnknown), row(2, participants.StatusAborted), row(1, participants.StatusCommitted)},
	} {
		var got []participants.Marker
		q := participants.MarkerQuery{Cluster: cluster, From: all[1].TxID.Time(), Until: all[5].TxID.Time(), Aborts: aborts, Limit: 1}
		for more := true; more; more = q.Cursor != "" {
			page, err := p.Markers(callContext(t), q)
			if err != nil || page.Retained != fence.Horizon {
				t.Fatalf("got %+v, %v; want rows retained since %d", page, err, fence.Horizon)
			}
			got, q.Cursor = append(got, page.Rows...), page.Next
		}
		if !slices.Equal(got, want) {
			t.Errorf("aborts: %t: got %v, want %v", aborts, got, want)
		}
	}
	if _, err := mustOpen(t, b.registered(nil)).Prepare(callContext(t), branchOf(all[0].Payload)); !errors.Is(err, participants.ErrStaleEpoch) {
		t.Errorf("a prepare of the old leader: %v", err)
	}
	all[3].Epoch = fence.Epoch
	mustAbort(t, p, all[3])
}

func TestCommitWithKeepFenceLeavesTheOldLeaderWorking(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	old, restored := mustOpen(t, b.registered(nil)), mustOpen(t, b.registered(nil))
	lost, next := branchOf(named("add", "lost")), branchOf(named("add", "next"))
	mustPrepare(t, old, lost)
	mustCommit(t, old, lost)
	lost.Epoch, lost.KeepFence = 100, true
	mustCommit(t, restored, lost)
	mustPrepare(t, old, next)
	mustCommit(t, old, next)

	must(t, old.RaiseFence(callContext(t), participants.Branch{Cluster: cluster, Epoch: lost.Epoch + 1}))
	if err := restored.Commit(callContext(t), lost); !errors.Is(err, participants.ErrStaleEpoch) {
		t.Errorf("a commit below the stored epoch: %v", err)
	}
}
