package cluster

import (
	"context"
	"errors"
	"fmt"

	"github.com/hashicorp/raft"
)

// An admitted node may have the ID of an earlier member, whose votes and acknowledgements it does not remember.
// A node whose log predates that member's removal would count it as that member. So the admitted node
//
//   - ignores the leaders of terms before its admission, which may lack the removal, and
//   - neither votes nor campaigns until its log reaches the admission. From then on its log has the removal, so
//     Raft votes only for candidates that have it too.

var errBehindAdmission = errors.New("this node was admitted recently, and takes no part in elections until it has caught up")

// awaitAdmission waits until a leader admits this node.
func (n *Node) awaitAdmission(ctx context.Context) error {
	n.log.Info("waiting to be added to a cluster", "id", n.cfg.ID, "address", n.mux.advertise)
	n.cfg.OnWaiting()
	select {
	case <-n.admitted.Done():
		return nil
	case <-ctx.Done():
		return fmt.Errorf("waiting to be added to a cluster: %w", ctx.Err())
	}
}

// acceptAdmission handles a leader's request to admit this disk. If it returns nil, the admission is durable.
// Raft then starts with an empty log and learns the members from that leader.
func (n *Node) acceptAdmission(q infoRequest) error {
	n.mu.Lock()
	defer n.mu.Unlock() // one admission at a time
	me := n.disk.identity()
	repeated := me.Phase == phaseAdmitted
	switch {
	case q.Admit.ID != me.ID || q.Admit.Incarnation != me.Incarnation:
		return fmt.Errorf("this is node %s, but with a different data directory", me.ID)
	case q.Admit.Cluster == nil:
		return oldPeerError(q.ID)
	case me.Phase != phaseEmpty && !repeated:
		return fmt.Errorf("node %s already has data", me.ID)
	case repeated && me.Lineage != q.Admit.Lineage:
		return fmt.Errorf("node %s was already admitted to another cluster", me.ID)
	}
	me.Phase, me.Lineage = phaseAdmitted, q.Admit.Lineage
	known := newRosterState(me)
	known.AdmissionTerm, known.Address = q.Admit.Term, string(n.mux.advertise)
	known.Cluster, known.Disks[me.ID] = *q.Admit.Cluster, memberDisk{me.Incarnation, q.Admit.Index}
	if repeated {
		if same, _ := n.roster.get().Cluster.compare(known.Cluster); same && q.Admit.Index < n.admittedAt() {
			return nil // a delayed request must not undo a later one
		}
		return n.roster.reset(known) // another directory may have been admitted under this ID in between
	}
	if err := n.join(me, known); err != nil {
		return err
	}
	n.log.Info("joined a cluster", "by", q.ID)
	n.markAdmitted()
	return nil
}

// admittedAt returns this node's memberDisk.Admitted.
func (n *Node) admittedAt() uint64 { return n.roster.get().Disks[n.cfg.ID].Admitted }

// behindAdmission reports whether this node's log ends before its admission.
func (n *Node) behindAdmission() bool {
	r := n.startedRaft()
	return r == nil || r.LastIndex() < n.admittedAt()
}

// checkAdmission refuses an RPC that may be meant for an earlier member with this node's ID.
func (n *Node) checkAdmission(command any) error {
	switch c := command.(type) {
	case *raft.AppendEntriesRequest:
		if admitted := n.roster.get().AdmissionTerm; c.Term < admitted {
			return fmt.Errorf("the sender leads term %d, but this node was admitted in term %d", c.Term, admitted)
		}
	case *raft.InstallSnapshotRequest: // it has only committed entries
	default:
		if n.behindAdmission() {
			return errBehindAdmission
		}
	}
	return nil
}
