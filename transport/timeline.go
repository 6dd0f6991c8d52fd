package transport

import (
	"cmp"
	"context"
	"slices"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// timelines serves decree.v1.Timelines.
type timelines struct {
	decreev1.UnimplementedTimelinesServer
	*Server
}

// GetTimeline implements the RPC. A follower extends the leader's response with anything that it
// recorded as an earlier leader.
func (s *timelines) GetTimeline(ctx context.Context, req *decreev1.GetTimelineRequest) (*decreev1.GetTimelineResponse, error) {
	id, err := txidOf(req.GetTxid())
	if err != nil {
		return nil, refuse(err, req.GetTxid())
	}
	leading := s.cfg.Coordinator.Leads()
	if !leading && hops(ctx) == 0 {
		if answer, err := askLeader(ctx, s.Server, rpc(decreev1.NewTimelinesClient, decreev1.TimelinesClient.GetTimeline, req)); err == nil {
			answer.Recordings = merged(answer.GetRecordings(), s.recordings(id))
			s.addOwner(answer.GetTransaction())
			return answer, nil
		}
	}
	t, known := s.visible(ctx, id)
	if !known {
		return nil, refuse(s.missing(id), req.GetTxid())
	}
	return &decreev1.GetTimelineResponse{
		Transaction: s.transactionWithValues(t),
		Recordings:  s.recordings(id),
		Node:        s.observer.self,
		Leading:     leading,
	}, nil
}

// recordings returns the timelines that this node recorded for a transaction.
func (s *timelines) recordings(id txn.TxID) (all []*decreev1.Recording) {
	for _, tl := range s.cfg.Coordinator.Timelines(id) {
		all = append(all, recordingMessage(s.observer.self, tl))
	}
	return all
}

// merged orders the recordings of two nodes by epoch. No epoch has two leaders.
func merged(a, b []*decreev1.Recording) []*decreev1.Recording {
	all := slices.Concat(a, b)
	slices.SortStableFunc(all, func(x, y *decreev1.Recording) int {
		return cmp.Compare(x.GetEpoch(), y.GetEpoch())
	})
	return all
}

func recordingMessage(node string, tl coordinator.Timeline) *decreev1.Recording {
	m := &decreev1.Recording{
		Node:      node,
		Epoch:     tl.Epoch,
		Since:     timeMessage(tl.Since),
		AsOf:      timeMessage(tl.AsOf),
		TakenOver: tl.TakenOver,
		Begun:     timeMessage(tl.Begun),
		Staging:   timeMessage(tl.Staging),
		Staged:    timeMessage(tl.Staged),
		Deciding:  timeMessage(tl.Deciding),
		Decided:   timeMessage(tl.Decided),
		Delivered: timeMessage(tl.Delivered),
	}
	for _, b := range tl.Branches {
		m.Branches = append(m.Branches, recordedBranch(b))
	}
	return m
}

func recordedBranch(b coordinator.BranchTimeline) *decreev1.RecordedBranch {
	m := &decreev1.RecordedBranch{
		Number:       uint32(b.Branch),
		HeldBack:     timeMessage(b.HeldBack),
		LockWait:     timeMessage(b.LockWait),
		PrepareSent:  timeMessage(b.Prepared),
		Prepares:     uint32(b.Prepares),
		Voted:        timeMessage(b.Voted),
		Vote:         decreev1.Vote(b.Vote),
		VoteDetail:   clean(b.VoteDetail),
		Attempts:     uint32(b.Attempts),
		FirstAttempt: timeMessage(b.FirstSent),
		LastAttempt:  timeMessage(b.LastSent),
		NextAttempt:  timeMessage(b.Next),
		LastError:    clean(b.LastError),
		Acknowledged: timeMessage(b.Answered),
		Receipt:      decreev1.Receipt(b.Receipt),
		Evidence:     clean(b.Evidence),
	}
	for _, f := range b.Failed {
		m.Failed = append(m.Failed, &decreev1.FailedAttempt{Sent: timeMessage(f.Sent), Failed: timeMessage(f.Failed)})
	}
	return m
}
