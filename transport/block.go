package transport

import (
	"context"
	"fmt"
	"strings"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/internal/apireq"
)

// This file has the fields of the interactive RPCs that transaction blocks use (transport/sdk/DESIGN.md).

// maxCallID is the length limit of EnlistRequest.call_id, in bytes.
const maxCallID = 64

func (s *Server) parseBranchOptions(isolation string, lockTimeout *durationpb.Duration, bad *apierr.Invalid) participants.BranchOptions {
	level := strings.ToUpper(strings.ReplaceAll(isolation, "_", " "))
	switch level {
	case "", "READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE":
	default:
		bad.Add(apierr.ReasonInvalidRequest, "isolation", `invalid value %.32q; use "read committed", "repeatable read" or "serializable"`, isolation)
	}
	return participants.BranchOptions{Isolation: level, LockTimeout: durationOf("lock_timeout", lockTimeout, s.cfg.MaxInteractiveTimeout, bad)}
}

// parseStarted returns the template from which the application has started its branches, if it has.
func parseStarted(req *decreev1.BeginRequest, bad *apierr.Invalid) string {
	if !req.GetStarted() {
		return ""
	}
	if req.GetTemplateOnly() {
		bad.Add(apierr.ReasonInvalidRequest, "template_only", "cannot be combined with started")
	}
	if req.GetTxid() == "" || req.GetSecret() == "" || req.GetTemplate() == "" {
		bad.Add(apierr.ReasonInvalidRequest, "started", "requires txid, secret and template; with a key, wait for the response instead")
	}
	return req.GetTemplate()
}

// carriedBegin checks the Begin request that another call carries, which may be nil. The leader calls start
// before it handles that call.
func (s *Server) carriedBegin(ctx context.Context, req *decreev1.BeginRequest, id txn.TxID) (start func(context.Context) error, err error) {
	if req == nil {
		return func(context.Context) error { return nil }, nil
	}
	if !req.GetStarted() || !strings.EqualFold(req.GetTxid(), id.String()) {
		return nil, apierr.InvalidField(apierr.ReasonInvalidRequest, "begin", "must have started set, and the txid of this call")
	}
	o, _, err := s.parseOpening(req)
	o.Trace = apireq.IncomingTrace(ctx)
	return func(ctx context.Context) error { return s.cfg.Coordinator.Start(ctx, o) }, err
}

// auditEnding is auditOverride for a call that may carry a Begin request. If such a transaction is not in the
// log yet, the caller has begun it and overrides nothing.
func (s *Server) auditEnding(ctx context.Context, begun bool, action string, id txn.TxID, why string) error {
	if begun && coordinator.CallerOf(ctx).All {
		if _, logged := s.cfg.Machine.Transaction(id); !logged {
			return nil
		}
	}
	return s.auditOverride(ctx, action, id, why)
}

// addedBranches returns the branches of a Commit request as the coordinator takes them.
func (s *Server) addedBranches(ctx context.Context, parsed []txn.Branch, req *decreev1.CommitRequest) (added []txn.Branch, err error) {
	for i, b := range parsed {
		b.Trace, b.Appendable = apireq.IncomingTrace(ctx), true
		if b, err = s.asWritten(b, req.GetBranches()[i].GetWrittenJson()); err != nil {
			return nil, err
		}
		added = append(added, b)
	}
	return added, nil
}

// templateMessage leaves out the statements if the client already has them.
func templateMessage(t coordinator.Template, clientHas string) *decreev1.Template {
	if t.ID == "" {
		return nil
	}
	m := &decreev1.Template{Id: t.ID}
	if t.ID != clientHas {
		for _, b := range t.Branches {
			m.Branches = append(m.Branches, sqlMessage(b))
		}
	}
	return m
}

func sqlMessage(t participants.BranchTemplate) *decreev1.BranchSQL {
	if t.Dialect == "" {
		return nil
	}
	return &decreev1.BranchSQL{
		Dialect: t.Dialect, Begin: t.Begin, Prepare: t.Prepare, Rollback: t.Rollback, Discard: t.Discard,
		LockName: t.LockName, Xid: t.XID, Adopt: t.Adopt, Serializable: t.Serializable,
	}
}

// checkRegistered returns an error for the first name that is not a participant.
func (s *Server) checkRegistered(names []string) error {
	for _, name := range names {
		if _, ok := s.cfg.Machine.Participant(name); !ok {
			return fmt.Errorf("%w %q", coordinator.ErrUnknownParticipant, name)
		}
	}
	return nil
}
