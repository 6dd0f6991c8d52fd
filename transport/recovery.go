package transport

import (
	"context"
	"encoding/binary"
	"slices"

	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/internal/forward"
	"github.com/decree-tx/decree/transport/troubles"
)

// recovery serves decree.v1.Recovery.
type recovery struct {
	decreev1.UnimplementedRecoveryServer
	*Server
}

// GetRecovery implements the RPC.
func (s *recovery) GetRecovery(ctx context.Context, req *decreev1.GetRecoveryRequest) (*decreev1.GetRecoveryResponse, error) {
	return s.router.Do(ctx, &forward.Call[*decreev1.GetRecoveryResponse]{
		Budget: joinBudget,
		Local: func(ctx context.Context) (*decreev1.GetRecoveryResponse, error) {
			if err := s.cfg.Node.Barrier(ctx); err != nil {
				return nil, err
			}
			c := s.cfg.Machine.Cluster()
			return &decreev1.GetRecoveryResponse{LostLog: s.lostLog(c), Restoration: s.restoration(c)}, nil
		},
		Remote: forward.RPC(decreev1.NewRecoveryClient, decreev1.RecoveryClient.GetRecovery, req),
	})
}

// ListRecoveredCommits implements the RPC. It asks the leader, because a follower may lag behind the scan.
func (s *recovery) ListRecoveredCommits(ctx context.Context, req *decreev1.ListRecoveredCommitsRequest) (*decreev1.ListRecoveredCommitsResponse, error) {
	var bad apierr.Invalid
	before := parseCursor(req.GetPageToken(), &bad)
	if err := bad.Err(); err != nil {
		return nil, apierr.Status(err, "")
	}
	return s.router.Do(ctx, &forward.Call[*decreev1.ListRecoveredCommitsResponse]{
		Budget: joinBudget,
		Local: func(context.Context) (*decreev1.ListRecoveredCommitsResponse, error) {
			return s.recoveredCommits(before, req.GetSince().AsTime().UnixMilli()), nil
		},
		Remote: forward.RPC(decreev1.NewRecoveryClient, decreev1.RecoveryClient.ListRecoveredCommits, req),
	})
}

func (s *recovery) recoveredCommits(before txn.TxID, sinceMillis int64) *decreev1.ListRecoveredCommitsResponse {
	if before == (txn.TxID{}) { // Skip everything after the restore. A txid begins with 48 bits of milliseconds.
		binary.BigEndian.PutUint64(before[:], uint64(s.cfg.Machine.Cluster().Restored.Until.Std().UnixMilli()+1)<<16)
	}
	wanted := func(id txn.TxID) bool { return id.Time().Std().UnixMilli() >= sinceMillis }
	page, next, more := s.cfg.Machine.List(fsm.Query{Before: before, Limit: maxPage, Match: func(t *txn.Transaction) bool {
		return t.Recovered && t.Decision() == txn.Commit && !t.ID.IsBatch() && wanted(t.ID)
	}})
	answer := &decreev1.ListRecoveredCommitsResponse{}
	for _, t := range page {
		answer.Commits = append(answer.Commits, &decreev1.RecoveredCommit{Txid: t.ID.String(), BranchesUnknown: t.Tombstone()})
	}
	if more && wanted(next) {
		answer.NextPageToken = next.String()
	}
	return answer
}

var dismissals = map[string]txn.Dismissal{
	"lost-log": txn.DismissFindings, "unread": txn.DismissUnread, "old-backups": txn.DismissBackups, "reconcile": txn.DismissServices,
}

// Dismiss implements the RPC. It logs nothing unless status reports the trouble, so that it cannot hide a later one.
func (s *recovery) Dismiss(ctx context.Context, req *decreev1.DismissRequest) (*decreev1.DismissResponse, error) {
	if s.cfg.Dismiss == nil {
		return s.UnimplementedRecoveryServer.Dismiss(ctx, req)
	}
	var bad apierr.Invalid
	kind, ok := dismissals[req.GetKind()]
	if !ok {
		bad.Add(apierr.ReasonInvalidRequest, "kind", "must be lost-log, unread, old-backups or reconcile")
	}
	if n := len(req.GetReason()); n == 0 || n > fsm.MaxAuditText {
		bad.Add(apierr.ReasonInvalidRequest, "reason", "has %d bytes; the audit trail requires 1 to %d", n, fsm.MaxAuditText)
	}
	if err := bad.Err(); err != nil {
		return nil, apierr.Status(err, "")
	}
	return s.router.Do(ctx, &forward.Call[*decreev1.DismissResponse]{
		Budget: joinBudget,
		Local: func(ctx context.Context) (*decreev1.DismissResponse, error) {
			if err := s.cfg.Node.Barrier(ctx); err != nil || !s.reports(kind) {
				return &decreev1.DismissResponse{}, err
			}
			return &decreev1.DismissResponse{Dismissed: true}, s.cfg.Dismiss(ctx, operatorOf(ctx, req.GetReason()), kind, req.GetForce())
		},
		Remote: forward.RPC(decreev1.NewRecoveryClient, decreev1.RecoveryClient.Dismiss, req),
	})
}

func (s *recovery) reports(kind txn.Dismissal) bool {
	switch status := s.status(); kind {
	case txn.DismissFindings:
		return status.GetLostLog().GetHalted() || len(status.GetLostLog().GetFindings()) > 0
	case txn.DismissUnread:
		return slices.ContainsFunc(status.GetLostLog().GetUnread(), func(d *decreev1.UnreadDatabase) bool { return !d.GetShared() })
	case txn.DismissBackups:
		return len(status.GetHealth().GetBackups().GetOldBackups()) > 0
	default:
		return troubles.Unreconciled(status.GetRestoration()) || len(troubles.Unasked(status.GetRestoration())) > 0
	}
}

// lostLog returns nil if there is neither evidence nor doubt, or an operator has dismissed them.
func (s *Server) lostLog(c txn.Cluster) *decreev1.LostLog {
	var findings []*decreev1.Finding
	for _, f := range s.cfg.Machine.Recovery().Findings {
		switch {
		case f.Dismissed:
		case f.Node != "":
			findings = append(findings, &decreev1.Finding{Node: f.Node, Index: f.Index, Term: f.Term})
		default:
			findings = append(findings, &decreev1.Finding{
				Participant: f.Participant, Commits: uint32(f.Commits), NewestTxid: f.Newest.String(),
				LostSince: timeMessage(f.LostSince), Stray: f.LostSince == 0,
			})
		}
	}
	var unread []*decreev1.UnreadDatabase
	for _, d := range s.cfg.UnreadDatabases() {
		unread = append(unread, &decreev1.UnreadDatabase{Participant: d.Participant, Error: apierr.Clean(d.Error), Paused: d.Paused, Shared: d.Shared})
	}
	if len(findings)+len(unread) == 0 && !c.Halted {
		return nil
	}
	return &decreev1.LostLog{Halted: c.Halted, Findings: findings, Unread: unread}
}

// addScan adds the results of the scan for forgotten commits, and the participants that it cannot cover.
func (s *Server) addScan(r *decreev1.Restoration) {
	pending, unfenced := s.cfg.PendingScans()
	state, unasked := s.cfg.Machine.Recovery(), s.cfg.UnaskedServices()
	r.LostSince, r.LostUntil = timeMessage(state.LostSince), timeMessage(state.LostUntil)
	r.ScanActive, r.ScanComplete, r.Adopted, r.Reconciled = state.Scan.Required, state.Scan.Complete, state.Scan.Adopted, state.Scan.Reconciled
	for _, p := range s.cfg.Machine.Participants() {
		if p.Mode != txn.Prepared {
			r.Services = append(r.Services, p.Name)
		}
		if reason, waits := unasked[p.Name]; waits {
			r.Unasked = append(r.Unasked, &decreev1.UnaskedService{Participant: p.Name, Reason: apierr.Clean(reason)})
		}
		if !state.Scan.Required || !s.cfg.Drivers.Traits(p.Driver).Markers {
			continue
		}
		scan := &decreev1.DatabaseScan{Participant: p.Name, State: decreev1.ScanState_SCAN_STATE_INCOMPLETE}
		table, read := unfenced[p.Name]
		if !read {
			table, read = state.Scan.Table(p.Name)
		} else if table.Complete {
			scan.Reason = "the old cluster is not locked out until the first transaction there"
		}
		if reason, waits := pending[p.Name]; waits || !read {
			scan.State, scan.Reason = decreev1.ScanState_SCAN_STATE_PENDING, apierr.Clean(reason)
		} else if table.Complete {
			scan.State = decreev1.ScanState_SCAN_STATE_COMPLETE
		} else if table.Aborted.Time() > s.cfg.Machine.Cluster().Restored.Until {
			scan.Reason = "the old cluster has committed there since the restore, most recently " + table.Aborted.String()
		} else if table.Aborted != (txn.TxID{}) {
			scan.Reason = "it has commits that decree had already reported as aborted, of which the newest is " + table.Aborted.String()
		}
		r.Scans = append(r.Scans, scan)
	}
}
