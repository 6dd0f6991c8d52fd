package transport

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/internal/forward"
)

// unresolved serves decree.v1.Unresolved, for transactions that only an operator can decide. Its
// calls are retried after an unknown outcome, because a repeated decision returns the first one.
type unresolved struct {
	decreev1.UnimplementedUnresolvedServer
	*Server
}

// ListUnresolved implements the RPC.
func (s *unresolved) ListUnresolved(ctx context.Context, req *decreev1.ListUnresolvedRequest) (*decreev1.ListUnresolvedResponse, error) {
	return s.router.Do(ctx, &forward.Call[*decreev1.ListUnresolvedResponse]{
		Budget: joinBudget, // every participant is asked
		Local: func(ctx context.Context) (*decreev1.ListUnresolvedResponse, error) {
			list, away, more, err := s.cfg.Coordinator.Unresolved(ctx)
			if err != nil {
				return nil, err
			}
			answer := &decreev1.ListUnresolvedResponse{More: more, Away: map[string]string{}}
			for _, u := range list {
				answer.Transactions = append(answer.Transactions, unresolvedMessage(u))
			}
			for _, name := range slices.Sorted(maps.Keys(away)) {
				answer.Away[name] = apierr.Message(away[name])
			}
			return answer, nil
		},
		Remote: forward.RPC(decreev1.NewUnresolvedClient, decreev1.UnresolvedClient.ListUnresolved, req),
	})
}

// GetEvidence implements the RPC.
func (s *unresolved) GetEvidence(ctx context.Context, req *decreev1.GetEvidenceRequest) (*decreev1.GetEvidenceResponse, error) {
	id, err := txidOf(req.GetTxid())
	if err != nil {
		return nil, apierr.Status(err, req.GetTxid())
	}
	return s.router.Do(ctx, &forward.Call[*decreev1.GetEvidenceResponse]{
		TxID:   req.GetTxid(),
		Budget: joinBudget,
		Local: func(ctx context.Context) (*decreev1.GetEvidenceResponse, error) {
			u, err := s.cfg.Coordinator.Evidence(ctx, id)
			if err != nil {
				return nil, err
			}
			return &decreev1.GetEvidenceResponse{Transaction: unresolvedMessage(u)}, nil
		},
		Remote: forward.RPC(decreev1.NewUnresolvedClient, decreev1.UnresolvedClient.GetEvidence, req),
	})
}

// Decide implements the RPC.
func (s *unresolved) Decide(ctx context.Context, req *decreev1.DecideRequest) (*decreev1.DecideResponse, error) {
	ids, decision, err := parseDecide(req)
	if err != nil {
		return nil, apierr.Status(err, "")
	}
	return s.router.Do(ctx, &forward.Call[*decreev1.DecideResponse]{
		Budget: joinBudget,
		Local: func(ctx context.Context) (*decreev1.DecideResponse, error) {
			decided, err := s.cfg.Coordinator.Arbitrate(ctx, auditedDecisions(operatorOf(ctx, req.GetReason()), ids, decision, req.GetForce()), req.GetForce())
			if err != nil {
				return nil, err
			}
			answer := &decreev1.DecideResponse{}
			for _, t := range decided {
				answer.Transactions = append(answer.Transactions, transactionMessage(t, nil))
			}
			return answer, nil
		},
		Remote: forward.RPC(decreev1.NewUnresolvedClient, decreev1.UnresolvedClient.Decide, req),
	})
}

// auditedDecisions builds one audited Arbitrate command for each txid.
func auditedDecisions(by fsm.Operator, ids []txn.TxID, d txn.Decision, forced bool) []txn.Command {
	detail := d.String()
	if forced {
		detail += ", forced"
	}
	commands := make([]txn.Command, len(ids))
	for i, id := range ids {
		commands[i] = fsm.Audited{
			Who: by.Who, Action: "decide", Target: id.String(), Detail: detail, Why: by.Why,
			Command: txn.Arbitrate{ID: id, Decision: d, Detail: by.Who + ": " + by.Why},
		}
	}
	return commands
}

func parseDecide(req *decreev1.DecideRequest) (ids []txn.TxID, d txn.Decision, err error) {
	var bad apierr.Invalid
	for i, text := range req.GetTxids() {
		id, err := txn.ParseTxID(text)
		if err != nil {
			bad.Add(apierr.ReasonMalformedTxID, fmt.Sprintf("txids[%d]", i), "%v", err)
		}
		ids = append(ids, id)
	}
	if n := len(ids); n == 0 || n > coordinator.MaxArbitrated {
		bad.Add(apierr.ReasonInvalidRequest, "txids", "got %d txids, expected 1 to %d", n, coordinator.MaxArbitrated)
	}
	switch req.GetOutcome() {
	case decreev1.Outcome_OUTCOME_COMMITTED:
		d = txn.Commit
	case decreev1.Outcome_OUTCOME_ABORTED:
		d = txn.Abort
	default:
		bad.Add(apierr.ReasonInvalidRequest, "outcome", "must be committed or aborted")
	}
	if n := len(req.GetReason()); n == 0 || n > fsm.MaxAuditText {
		bad.Add(apierr.ReasonInvalidRequest, "reason", "has %d bytes; the audit trail requires 1 to %d", n, fsm.MaxAuditText)
	}
	return ids, d, bad.Err()
}

func unresolvedMessage(u coordinator.Unresolved) *decreev1.UnresolvedTransaction {
	m := &decreev1.UnresolvedTransaction{Txid: u.ID.String()}
	if u.Transaction != nil {
		m.Transaction = transactionMessage(u.Transaction, nil)
	}
	switch u.Decided() {
	case txn.Commit:
		m.Evident = decreev1.Outcome_OUTCOME_COMMITTED
	case txn.Abort:
		m.Evident = decreev1.Outcome_OUTCOME_ABORTED
	}
	for _, e := range u.Evidence {
		m.Evidence = append(m.Evidence, evidenceMessage(e))
	}
	return m
}

func evidenceMessage(e coordinator.Evidence) *decreev1.Evidence {
	m := &decreev1.Evidence{Participant: e.Participant, Branch: uint32(e.Branch)}
	if e.Err != nil {
		m.Error = apierr.Message(e.Err)
	}
	switch e.Status {
	case participants.StatusPrepared:
		m.Status = decreev1.BranchStatus_BRANCH_STATUS_PREPARED
	case participants.StatusCommitted:
		m.Status = decreev1.BranchStatus_BRANCH_STATUS_COMMITTED
	case participants.StatusAborted:
		m.Status = decreev1.BranchStatus_BRANCH_STATUS_ABORTED
	}
	return m
}
