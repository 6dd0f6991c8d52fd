package transport

import (
	"context"
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/internal/auth"
	"github.com/decree-tx/decree/transport/internal/forward"
	"github.com/decree-tx/decree/transport/troubles"
)

// maxVerdicts is more rows than a window shows.
const maxVerdicts = 100

// verdicts serves decree.v1.Verdicts.
type verdicts struct {
	decreev1.UnimplementedVerdictsServer
	timelines
}

// ListVerdicts implements the RPC.
func (s *verdicts) ListVerdicts(ctx context.Context, req *decreev1.ListVerdictsRequest) (*decreev1.ListVerdictsResponse, error) {
	var bad apierr.Invalid
	if n := len(req.GetTxids()); n > maxVerdicts {
		bad.Add(apierr.ReasonInvalidRequest, "txids", "got %d, expected at most %d", n, maxVerdicts)
		return nil, apierr.Status(bad, "")
	}
	var ids []txn.TxID
	for _, txid := range req.GetTxids() {
		id, err := txidOf(txid)
		if err != nil {
			return nil, apierr.Status(err, txid)
		}
		ids = append(ids, id)
	}
	answer, judge := &decreev1.ListVerdictsResponse{}, s.judgeFor(ctx)
	for _, m := range s.timelinesOf(ctx, req, ids) {
		if judge(m) == nil {
			answer.Transactions, answer.Verdicts = append(answer.Transactions, m.GetTransaction()), append(answer.Verdicts, m.GetVerdict())
		}
	}
	return answer, nil
}

// timelinesOf asks the leader about some transactions, and falls back to this node's state.
func (s *verdicts) timelinesOf(ctx context.Context, req *decreev1.ListVerdictsRequest, ids []txn.TxID) (found []*decreev1.GetTimelineResponse) {
	if !s.cfg.Coordinator.Leads() && forward.Hops(ctx) == 0 {
		if answer, err := s.router.Ask(ctx, forward.RPC(decreev1.NewVerdictsClient, decreev1.VerdictsClient.ListVerdicts, req)); err == nil {
			for i, t := range answer.GetTransactions() {
				found = append(found, &decreev1.GetTimelineResponse{Transaction: t, Verdict: answer.GetVerdicts()[i]})
			}
			return found
		}
	}
	s.cfg.Coordinator.LogHeld(ctx, txn.TxID{})
	for _, id := range ids {
		if m, _ := s.localTimeline(ctx, id, true); m != nil {
			found = append(found, m)
		}
	}
	return found
}

// judgeFor returns a function that limits a timeline to the caller's scope and then sets its verdict, which therefore
// quotes nothing that the caller may not see. The function fails if the transaction is outside the scope.
func (s *timelines) judgeFor(ctx context.Context) func(*decreev1.GetTimelineResponse) error {
	sc := s.guard.ScopeOf(ctx)
	known := troubles.Circumstances{At: time.Now(), LostLog: s.lostLog(s.cfg.Machine.Cluster())}
	// A client may read neither the audit trail nor the errors of other clients' deliveries.
	monitor := s.guard == nil || coordinator.CallerOf(ctx).All
	if monitor && s.cfg.Coordinator.Leads() {
		known.Loads = slices.DeleteFunc(loadMessages(s.cfg.Coordinator.Loads()), func(l *decreev1.Load) bool { return sc.Lacks(l.GetParticipant()) })
	}
	return func(m *decreev1.GetTimelineResponse) error {
		if sc == nil && m.GetVerdict() != nil { // The leader knows more, but it may not know a scope.
			return nil
		}
		if err := sc.FilterTimeline(m); err != nil {
			return err
		}
		if monitor {
			known.AbortedBy = s.abortedBy(sc, m.GetTransaction())
		}
		m.Verdict = troubleMessage(troubles.Verdict(m, known))
		return nil
	}
}

// abortedBy returns the operator whose request aborted a transaction, or "" if the audit trail shows none to a scope.
// The record is written earlier in the same call. It must have the abort's reason, because the application may have been faster.
func (s *Server) abortedBy(sc *auth.Scope, t *decreev1.Transaction) string {
	if t.GetReason().GetCode() != decreev1.AbortCode_ABORT_CODE_CLIENT {
		return ""
	}
	earliest := txn.Time(t.GetDecided().GetTime().AsTime().Add(-forward.CallBudget).UnixNano())
	for r := range s.cfg.Machine.TrailUpTo(t.GetDecided().GetIndex()) {
		if r.At < earliest {
			break
		}
		named := r.Action == "abort" && r.Target == t.GetTxid() || r.Action == "abort key" && r.Target == t.GetKey() && r.Detail == "owned by "+t.GetOwner()
		if named && r.Why == t.GetReason().GetDetail() && sc.SeesAudit(r) {
			return r.Who
		}
	}
	return ""
}

func troubleMessage(t troubles.Trouble) *decreev1.Trouble {
	return &decreev1.Trouble{Kind: t.Kind, Subject: t.Subject, Problem: apierr.Clean(t.Problem), Lost: t.Lost, Remedy: apierr.Clean(t.Remedy)}
}
