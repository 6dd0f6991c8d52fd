package transport

import (
	"cmp"
	"context"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/internal/auth"
	"github.com/decree-tx/decree/transport/internal/forward"
)

// operations serves decree.v1.Operations.
type operations struct {
	decreev1.UnimplementedOperationsServer
	*Server
}

// anonymous is the caller's name in the audit trail when the API is not secured.
const anonymous = "anonymous"

// operatorOf returns the caller and reason for an audit record.
func operatorOf(ctx context.Context, why string) fsm.Operator {
	return fsm.Operator{Who: cmp.Or(auth.CallerOf(ctx).String(), anonymous), Why: why}
}

// audited runs an action that has no log entry of its own. It writes an audit record first, and
// another if the action fails. If this node is no longer the leader, the failure is returned but
// not recorded.
func (s *Server) audited(ctx context.Context, action, target, detail, why string, do func() error) error {
	by := operatorOf(ctx, why)
	if err := s.cfg.Registrar.Note(ctx, by, action, target, detail); err != nil {
		return err
	}
	err := do()
	if err != nil && s.cfg.Coordinator.Leads() {
		s.cfg.Registrar.Note(ctx, by, action+": failed", target, clip(apierr.Message(err), fsm.MaxAuditText))
	}
	return err
}

// auditOverride records that an operator is about to commit or abort another identity's
// transaction. It also records an unknown txid, because a client may be about to use it.
func (s *Server) auditOverride(ctx context.Context, action string, id txn.TxID, why string) error {
	if auth.CallerOf(ctx).Role != certs.Operator {
		return nil
	}
	begun := ""
	if t, known := s.cfg.Machine.Transaction(id); known {
		if t.State.Decided() && !(action == "abort" && t.MayRerun()) || t.Owner == coordinator.CallerOf(ctx).Owner {
			return nil
		}
		begun = "begun by " + cmp.Or(t.Owner.String(), anonymous)
	}
	return s.cfg.Registrar.Note(ctx, operatorOf(ctx, why), action, id.String(), begun)
}

// ListAudit implements the RPC.
func (s *operations) ListAudit(ctx context.Context, req *decreev1.ListAuditRequest) (*decreev1.ListAuditResponse, error) {
	sc, size := s.guard.ScopeOf(ctx), int(min(orDefault(req.GetPageSize(), defaultPage), maxPage))
	answer := &decreev1.ListAuditResponse{}
	for before, more := req.GetBefore(), true; more; {
		var page []fsm.Audit
		page, more = s.cfg.Machine.Trail(req.GetAfter(), before, size+1)
		for _, r := range page {
			if before = r.Number; !sc.SeesAudit(r) {
				continue
			}
			if len(answer.Records) == size {
				answer.NextBefore = answer.Records[size-1].GetNumber()
				return answer, nil
			}
			answer.Records = append(answer.Records, auditMessage(r))
		}
	}
	return answer, nil
}

func auditMessage(r fsm.Audit) *decreev1.AuditRecord {
	return &decreev1.AuditRecord{
		Number: r.Number, Index: r.Index, Epoch: r.Epoch, Time: timeMessage(r.At), Who: r.Who,
		Action: r.Action, Target: r.Target, Detail: r.Detail, Reason: r.Why, Refused: r.Refused,
	}
}

// ExamineBranch implements the RPC.
func (s *operations) ExamineBranch(ctx context.Context, req *decreev1.ExamineBranchRequest) (*decreev1.ExamineBranchResponse, error) {
	id, err := txidOf(req.GetTxid())
	if err != nil {
		return nil, apierr.Status(err, req.GetTxid())
	}
	return s.router.Do(ctx, &forward.Call[*decreev1.ExamineBranchResponse]{
		TxID:   req.GetTxid(),
		Budget: forward.CallBudget,
		Local: func(ctx context.Context) (*decreev1.ExamineBranchResponse, error) {
			tx, found, err := s.cfg.Coordinator.Examine(ctx, id, int(req.GetBranch()))
			if err != nil {
				return nil, err
			}
			answer := &decreev1.ExamineBranchResponse{
				Transaction: transactionMessage(tx, s.cfg.Coordinator.Deliveries(id)),
				Fate:        decreev1.BranchFate(found.Status),
			}
			if found.Err != nil {
				answer.Error = apierr.Message(found.Err)
			}
			return answer, nil
		},
		Remote: forward.RPC(decreev1.NewOperationsClient, decreev1.OperationsClient.ExamineBranch, req),
	})
}

// ResolveBranch implements the RPC.
func (s *operations) ResolveBranch(ctx context.Context, req *decreev1.ResolveBranchRequest) (*decreev1.ResolveBranchResponse, error) {
	seen := seenVersions{}
	resolve, err := parseResolve(req, seen)
	if err != nil {
		return nil, apierr.Status(err, req.GetTxid())
	}
	return s.router.Do(ctx, &forward.Call[*decreev1.ResolveBranchResponse]{
		TxID:   req.GetTxid(),
		Budget: forward.CallBudget,
		Local: func(ctx context.Context) (*decreev1.ResolveBranchResponse, error) {
			tx, err := s.cfg.Registrar.Resolve(coordinator.IfUnchanged(ctx, seen), operatorOf(ctx, req.GetReason()), resolve)
			if err != nil {
				return nil, err
			}
			return &decreev1.ResolveBranchResponse{Transaction: transactionMessage(tx, s.cfg.Coordinator.Deliveries(resolve.ID))}, nil
		},
		Remote: forward.RPC(decreev1.NewOperationsClient, decreev1.OperationsClient.ResolveBranch, req),
	})
}

func parseResolve(req *decreev1.ResolveBranchRequest, seen seenVersions) (txn.Resolve, error) {
	var bad apierr.Invalid
	resolve := txn.Resolve{ID: parseTxID(req.GetTxid(), &bad), Branch: int(req.GetBranch())}
	seen.add(coordinator.BranchID{ID: resolve.ID, Branch: resolve.Branch}, "version", req.GetVersion(), &bad)
	switch req.GetAs() {
	case decreev1.Outcome_OUTCOME_COMMITTED:
		resolve.As = txn.Commit
	case decreev1.Outcome_OUTCOME_ABORTED:
		resolve.As = txn.Abort
	default:
		bad.Add(apierr.ReasonInvalidRequest, "as", "want OUTCOME_COMMITTED or OUTCOME_ABORTED")
	}
	if req.GetReason() == "" {
		bad.Add(apierr.ReasonInvalidRequest, "reason", "is required for the audit trail; describe how you determined the outcome")
	}
	return resolve, bad.Err()
}
