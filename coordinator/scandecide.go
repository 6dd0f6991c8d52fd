package coordinator

import (
	"context"
	"slices"
	"sync"

	"github.com/decree-tx/decree/coordinator/internal/recovery"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file lets an operator decide transactions during the scan, without contradicting a row that it has yet to read (R19).

// beforeDecisions ends a rehearsal, and adopts the proven commits that the commands would abort.
func (s *markerScan) beforeDecisions(ctx context.Context, commands []txn.Command) error {
	t := s.t
	scan := t.recoveryState().Scan
	if t.halted || !scan.Active(t.view.Cluster()) {
		return nil
	}
	if scan.Shared {
		if err := t.cfg.Recovery.Record(ctx, t.epoch, txn.DismissOldCluster); err != nil {
			return err
		}
	}
	databases := s.databases()
	t.mu.Lock()
	s.shared = false
	t.scans.hurry(recovery.Job{Kind: recovery.Markers})
	for _, d := range databases {
		d.Skipped = s.at(d.Name, d.Scope).unreachable
	}
	t.mu.Unlock()
	if !slices.ContainsFunc(databases, func(d *recovery.Database) bool { return !d.Finished && !d.Skipped }) {
		return nil
	}
	var proven []txn.Adopt
	for _, command := range commands {
		c := unwrap[txn.Arbitrate](command)
		if c.Decision == txn.Abort && t.view.Cluster().Lost(c.ID) && s.rowsOf(ctx, c.ID, databases).Decided() == txn.Commit {
			proven = append(proven, txn.Adopt{ID: c.ID})
		}
	}
	if err := s.adopt(proven); err != nil {
		return err
	}
	return context.Cause(ctx) // If that has ended the reads, they prove nothing.
}

// rowsOf reads one transaction's marker rows. It marks the databases that fail as skipped.
func (s *markerScan) rowsOf(ctx context.Context, id txn.TxID, databases []*recovery.Database) (u Unresolved) {
	tx, known := s.t.view.Transaction(id)
	query := participants.MarkerQuery{Cluster: s.t.view.ClusterID(), From: id.Time(), Until: id.Time(), Aborts: true, Limit: recovery.PageRows}
	var mu sync.Mutex // guards u
	forEachParticipant(ctx, databases, func(d *recovery.Database) {
		if d.Skipped || known && tx.State == txn.Preparing && tx.Branch(d.Name) == 0 {
			return
		}
		page, err := s.t.queueFor(d.Name).readMarkers(ctx, query)
		d.Skipped = err != nil
		mu.Lock()
		defer mu.Unlock()
		for _, row := range page.Rows {
			if row.TxID == id {
				u.Evidence = append(u.Evidence, Evidence{Participant: d.Name, Branch: row.Number, Status: row.Status})
			}
		}
	})
	return u
}
