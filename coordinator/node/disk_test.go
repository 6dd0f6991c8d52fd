package node

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// fullDisk reports no free space, although writes to it succeed.
type fullDisk struct{ *clustertest.Disk }

func (fullDisk) Free() (int64, error)     { return 0, nil }
func (fullDisk) Reserved() (int64, error) { return 1 << 30, nil }
func (fullDisk) Cost(bytes int64) int64   { return bytes }
func (fullDisk) Reserve(int64) error      { return nil }

// A leader with little disk space rejects new transactions as busy, but still serves registrations and
// inquiries.
func TestLowDiskRejectsNewTransactions(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	n, err := Open(ctx, Config{
		Cluster: cluster.Config{
			ID: "n1", Bind: "127.0.0.1:0", Peers: []cluster.Peer{{ID: "n1"}},
			Storage: fullDisk{clustertest.NewDisk("full", 1)},
			Exit:    func(err error) { t.Errorf("exit: %v", err) },
		},
		Drivers: participants.Drivers{"fake": participanttest.Fakes{"a": participanttest.NewFake()}},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := n.Close(ctx); err != nil {
			t.Error(err)
		}
	}()
	poll.Until(t, "the node to lead", func() bool {
		_, err = n.PutParticipant(ctx, fsm.Operator{}, participants.Registration{Name: "a", Driver: "fake", Config: []byte("{}")})
		return !errors.Is(err, coordinator.ErrNotLeader)
	})
	if err != nil {
		t.Fatalf("register a participant: %v", err)
	}
	_, err = n.Coordinator.Submit(ctx, coordinator.Submission{ID: newID(), Branches: []txn.Branch{txn.NewBranch("a", nil)}})
	var busy *coordinator.BusyError
	if !errors.As(err, &busy) || busy.RetryAfter <= 0 || !strings.Contains(err.Error(), "the leader's disk is nearly full") {
		t.Errorf("Submit returned %v, want a BusyError about the disk", err)
	}
	if r, err := n.Coordinator.Inquire(ctx, newID()); err != nil || r.Transaction.State != txn.Aborted {
		t.Errorf("an inquiry: %+v, %v", r, err)
	}
}
