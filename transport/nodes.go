package transport

import (
	"context"
	"time"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/forward"
)

// nodes serves decree.v1.Cluster. A membership change with an unknown outcome is not retried, so
// that the operator can check the status first.
type nodes struct {
	decreev1.UnimplementedClusterServer
	*Server
}

// Status implements the RPC. It returns this node's view of the cluster.
func (s *nodes) Status(ctx context.Context, req *decreev1.StatusRequest) (*decreev1.StatusResponse, error) {
	answer := s.status()
	s.guard.FilterStatus(ctx, req, answer)
	return answer, nil
}

func (s *Server) status() *decreev1.StatusResponse {
	st := s.cfg.Node.Status()
	m := s.cfg.Machine
	now, stats := m.Cluster(), m.Stats()
	answer := &decreev1.StatusResponse{
		Cluster:          m.ClusterID(),
		Node:             st.ID,
		Leader:           st.Leader.ID,
		Epoch:            now.Epoch,
		CommitIndex:      st.CommitIndex,
		AppliedIndex:     m.AppliedIndex(),
		LastIndex:        st.LastIndex,
		ClusterTime:      timeMessage(now.Now),
		Horizon:          timeMessage(now.Horizon),
		Unfinished:       uint64(stats.Unfinished),
		Retained:         uint64(stats.Retained),
		Damaged:          uint64(stats.Damaged),
		Entries:          stats.Entries,
		EntryBytes:       stats.Bytes,
		Version:          s.cfg.Version,
		DiskFree:         uint64(max(0, st.Disk.Free)),
		DiskReserve:      uint64(max(0, st.Disk.Reserve)),
		DiskLow:          st.Disk.Low,
		HistoryBytes:     uint64(st.Disk.History),
		DiskLowInSeconds: uint64(st.Disk.LowIn.Seconds()),
		Level:            uint32(m.Level()),
		NewestLevel:      uint32(fsm.Newest),
		Group:            groupMessage(now.Group),
		FailingRequests:  s.FailingRequests(),
		Restoration:      s.restoration(now),
		LostLog:          s.lostLog(now),
		AccessFileStale:  s.cfg.Security.Access.Stale(),
	}
	if s.cfg.Health != nil {
		answer.Health = s.cfg.Health()
	}
	for _, n := range st.Members {
		answer.Nodes = append(answer.Nodes, &decreev1.Node{
			Id: n.ID, RaftAddress: n.RaftAddress, Voter: n.Voter, Leader: n.Leader,
		})
	}
	return answer
}

// restoration returns nil if the cluster was never restored.
func (s *Server) restoration(c txn.Cluster) *decreev1.Restoration {
	if c.Restored == (txn.Restored{}) {
		return nil
	}
	c.Halted = false // A halt is not an effect of the restore, and accept-keys does not end it.
	r := &decreev1.Restoration{KeysLost: c.KeysLost()}
	if c.RetainsRestore() {
		s.addScan(r)
	}
	if time.Now().Before(c.Restored.Until.Std()) { // new txids carry the wall time
		r.TxidsLostUntil = timeMessage(c.Restored.Until)
	}
	for t := range s.cfg.Machine.Open {
		if t.ID.Time() > c.Restored.Until {
			break
		}
		if c.Held(t) {
			r.Undecided++
		}
	}
	return r
}

// joinBudget replaces forward.CallBudget for AddNode, which waits for the new node to catch up.
const joinBudget = 2 * time.Minute

// AddNode implements the RPC.
func (s *nodes) AddNode(ctx context.Context, req *decreev1.AddNodeRequest) (*decreev1.AddNodeResponse, error) {
	return s.router.Do(ctx, &forward.Call[*decreev1.AddNodeResponse]{
		Budget: joinBudget,
		Once:   true,
		Local: func(ctx context.Context) (*decreev1.AddNodeResponse, error) {
			peer := cluster.Peer{ID: req.GetId(), RaftAddress: req.GetRaftAddress()}
			return &decreev1.AddNodeResponse{}, s.audited(ctx, "add node", peer.ID, peer.RaftAddress, req.GetReason(), func() error {
				return s.cfg.Node.AddNode(ctx, peer)
			})
		},
		Remote: forward.RPC(decreev1.NewClusterClient, decreev1.ClusterClient.AddNode, req),
	})
}

// RemoveNode implements the RPC.
func (s *nodes) RemoveNode(ctx context.Context, req *decreev1.RemoveNodeRequest) (*decreev1.RemoveNodeResponse, error) {
	return s.router.Do(ctx, &forward.Call[*decreev1.RemoveNodeResponse]{
		Budget: forward.CallBudget,
		Once:   true,
		Local: func(ctx context.Context) (*decreev1.RemoveNodeResponse, error) {
			return &decreev1.RemoveNodeResponse{}, s.audited(ctx, "remove node", req.GetId(), "", req.GetReason(), func() error {
				return s.cfg.Node.RemoveNode(ctx, req.GetId())
			})
		},
		Remote: forward.RPC(decreev1.NewClusterClient, decreev1.ClusterClient.RemoveNode, req),
	})
}

// TransferLeadership implements the RPC.
func (s *nodes) TransferLeadership(ctx context.Context, req *decreev1.TransferLeadershipRequest) (*decreev1.TransferLeadershipResponse, error) {
	return s.router.Do(ctx, &forward.Call[*decreev1.TransferLeadershipResponse]{
		Budget: forward.CallBudget,
		Once:   true,
		Local: func(ctx context.Context) (*decreev1.TransferLeadershipResponse, error) {
			return &decreev1.TransferLeadershipResponse{}, s.audited(ctx, "transfer leadership", req.GetId(), "", req.GetReason(), func() error {
				return s.cfg.Node.TransferLeadership(ctx, req.GetId())
			})
		},
		Remote: forward.RPC(decreev1.NewClusterClient, decreev1.ClusterClient.TransferLeadership, req),
	})
}
