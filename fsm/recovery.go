package fsm

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/decree-tx/decree/fsm/fsmpb"
	"github.com/decree-tx/decree/fsm/txn"
)

// Recovery returns what the cluster knows about commits that its log may have lost.
func (m *Machine) Recovery() txn.Recovery {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.state.recovery
}

// ForgottenRun returns the transaction that keeps an owner's key from running after a restore, or nil. It prefers
// one that has committed. It reads the disk, and stops the node if that read fails.
func (m *Machine) ForgottenRun(owner txn.Owner, key string) (found *txn.Transaction) {
	m.mu.RLock()
	cluster, damaged := m.state.cluster, m.state.damaged.Len()
	m.mu.RUnlock()
	// Only a damaged transaction can outlast the retention of the restore, and it stays in memory.
	if !cluster.RetainsRestore() && (damaged == 0 || cluster.Restored == txn.Restored{}) {
		return nil
	}
	like := txn.KeyedID(owner, key, 0)
	r, runs := m.runsInMemory(like)
	if cluster.RetainsRestore() {
		var err error
		runs, err = r.withStoredRuns(runs, like)
		m.checkRead(err)
	}
	for _, run := range runs {
		if run.live == nil && !cluster.Lost(run.id) {
			continue
		}
		t, err := r.resolve(run)
		m.checkRead(err)
		if t != nil && t.BlocksKey(owner, key) && (found == nil || t.Decision() == txn.Commit) {
			found = t
		}
	}
	return found
}

// beginRecovery runs when the cluster reaches a level that has recovery. The current leader may be the first after a rollback,
// unless no database can have had a commit.
func (s *state) beginRecovery() {
	if n := len(s.stored.gaps); n > 0 && len(s.participants) > 0 {
		s.recovery.Stopped, s.recovery.Restarted = s.stored.gaps[n-1].first, s.cluster.Now
	} else {
		s.recovery.Checked = s.cluster.Epoch
	}
}

// noteCommit applies the rules that follow a restore to a command that has turned prev into next. It returns false
// if that is a commit whose key may have run before.
func (s *state) noteCommit(c txn.Command, prev, next *txn.Transaction) (allowed bool) {
	if next.Decision() != txn.Commit || prev != nil && prev.State.Decided() {
		return true
	}
	r := &s.recovery
	switch c.(type) {
	case txn.Adopt:
		if !next.ID.IsBatch() {
			r.Scan.Adopted++
		}
		// The log may have been rolled back unnoticed before the restore.
		r.LostSince = min(r.LostSince, next.ID.Time())
	case txn.Arbitrate:
		next.Recovered = true
	default:
		return !r.Scan.Guards(s.cluster, prev) || r.Scan.Covers(next.Branches)
	}
	return true
}

// noteLostDecision remembers that the participants have to be asked about a transaction that was just decided.
func (s *state) noteLostDecision(prev, next *txn.Transaction) {
	if s.level.hasEvidence() && next.MayHaveMoreBranches() && (prev == nil || !prev.State.Decided()) {
		s.recovery.Scan.LastDecided = next.Decided.Index
	}
}

// applyRecovery applies a command, and keeps txn.Scan.Halt up to date.
func (s *state) applyRecovery(c txn.RecoveryCommand) {
	wasHalted := s.cluster.Halted
	s.cluster, s.recovery = c.Apply(s.cluster, s.recovery)
	switch {
	case s.cluster.Halted == wasHalted:
	case wasHalted:
		s.recovery.Scan.Halt = txn.Stamp{}
	case s.level.hasEvidence():
		s.recovery.Scan.Halt = txn.Stamp{Index: s.index, Epoch: s.cluster.Epoch, At: s.cluster.Now}
	}
}

func (s *state) recoveryProto() *fsmpb.Recovery {
	if !s.level.hasRecovery() {
		return nil
	}
	r := s.recovery
	pb := &fsmpb.Recovery{
		Halted: s.cluster.Halted, Checked: r.Checked, Stopped: int64(r.Stopped), Restarted: int64(r.Restarted),
		Dismissed: int64(r.Dismissed), BackupsDismissed: r.BackupsDismissed, LostSince: int64(r.LostSince), LostUntil: int64(r.LostUntil),
		Adopted: r.Scan.Adopted, Reconciled: r.Scan.Reconciled, ScanRequired: r.Scan.Required, Shared: r.Scan.Shared,
		UnreadDismissed: int64(r.UnreadDismissed),
		Scan:            recordScanToProto(txn.RecordScan{Tables: r.Scan.Tables, Complete: r.Scan.Complete}),
	}
	pb.LastDecided, pb.Halt = r.Scan.LastDecided, stampToProto(r.Scan.Halt)
	if len(r.Scan.Asked) > 0 {
		pb.Asked = askedToProto(r.Scan.Asked)
	}
	for _, u := range r.Unchecked {
		pb.Unchecked = append(pb.Unchecked, &fsmpb.Unchecked{Participant: u.Participant, Since: int64(u.Since)})
	}
	for _, f := range r.Findings {
		pb.Findings = append(pb.Findings, findingToProto(f))
	}
	return pb
}

func (s *state) restoreRecovery(pb *fsmpb.Recovery) error {
	if pb == nil {
		return nil
	}
	scan, err := recordScanFromProto(pb.Scan)
	r := txn.Recovery{
		Checked: pb.Checked, Stopped: txn.Time(pb.Stopped), Restarted: txn.Time(pb.Restarted), Dismissed: txn.Time(pb.Dismissed),
		BackupsDismissed: pb.BackupsDismissed, LostSince: txn.Time(pb.LostSince), LostUntil: txn.Time(pb.LostUntil),
		UnreadDismissed: txn.Time(pb.UnreadDismissed),
		Scan: txn.Scan{
			Required: pb.ScanRequired, Tables: scan.Tables, Complete: scan.Complete, Adopted: pb.Adopted,
			Reconciled: pb.Reconciled, Shared: pb.Shared,
		},
	}
	asked, badAsked := recordAskedFromProto(pb.Asked)
	halt, badHalt := stampFromProto(pb.Halt)
	r.Scan.LastDecided, r.Scan.Asked, r.Scan.Halt, err = pb.LastDecided, asked.Asked, halt, cmp.Or(err, badAsked, badHalt, known(pb.Asked))
	for _, raw := range pb.Unfinished {
		id, invalid := idFromProto(raw)
		err = cmp.Or(err, invalid)
		_, r = txn.RecordUnfinished{ID: id}.Apply(s.cluster, r)
	}
	for _, u := range pb.Unchecked {
		r.Unchecked = append(r.Unchecked, txn.Unchecked{Participant: u.Participant, Since: txn.Time(u.Since)})
		err = cmp.Or(err, known(u), checkName("participant", u.Participant))
	}
	for _, f := range pb.Findings {
		finding, invalid := findingFromProto(f)
		r.Findings, err = append(r.Findings, finding), cmp.Or(err, invalid)
	}
	s.recovery, s.cluster.Halted = r, pb.Halted
	return cmp.Or(err, known(pb), known(pb.Scan))
}

func findingToProto(f txn.Finding) *fsmpb.Finding {
	pb := &fsmpb.Finding{
		Participant: f.Participant, Commits: number(f.Commits), Node: f.Node, Index: f.Index, Term: f.Term,
		LostSince: int64(f.LostSince), Dismissed: f.Dismissed,
	}
	if f.Participant != "" {
		pb.Newest = f.Newest[:]
	}
	return pb
}

func findingFromProto(pb *fsmpb.Finding) (f txn.Finding, err error) {
	f = txn.Finding{
		Participant: pb.GetParticipant(), Commits: int(pb.GetCommits()), Node: pb.GetNode(), Index: pb.GetIndex(), Term: pb.GetTerm(),
		LostSince: txn.Time(pb.GetLostSince()), Dismissed: pb.GetDismissed(),
	}
	if f.Participant != "" {
		f.Newest, err = idFromProto(pb.Newest)
	}
	return f, cmp.Or(err, known(pb), checkName("participant or node", f.Participant+f.Node))
}

func reportFindingFromProto(pb *fsmpb.ReportFinding) (txn.ReportFinding, error) {
	f, err := findingFromProto(pb.Finding)
	return txn.ReportFinding{Finding: f, Halt: pb.Halt}, err
}

func confirmLogFromProto(pb *fsmpb.ConfirmLog) (txn.ConfirmLog, error) {
	return txn.ConfirmLog{Unreachable: pb.Unreachable}, checkSortedNames(pb.Unreachable)
}

func recordScanToProto(c txn.RecordScan) *fsmpb.RecordScan {
	pb := &fsmpb.RecordScan{Complete: c.Complete}
	for _, t := range c.Tables {
		pb.Tables = append(pb.Tables, &fsmpb.ScannedTable{Participant: t.Participant, Scope: t.Scope, Complete: t.Complete, Aborted: t.Aborted[:]})
	}
	return pb
}

func recordScanFromProto(pb *fsmpb.RecordScan) (c txn.RecordScan, err error) {
	c.Complete = pb.GetComplete()
	var names []string
	for _, t := range pb.GetTables() {
		table := txn.Table{Participant: t.Participant, Scope: t.Scope, Complete: t.Complete}
		copy(table.Aborted[:], t.Aborted)
		c.Tables = append(c.Tables, table)
		names, err = append(names, t.Participant), cmp.Or(err, known(t))
	}
	return c, cmp.Or(err, checkSortedNames(names))
}

func checkSortedNames(names []string) (err error) {
	if len(names) > MaxParticipants || !slices.IsSorted(names) {
		return fmt.Errorf("expected at most %d participants, sorted by name", MaxParticipants)
	}
	for _, name := range names {
		err = cmp.Or(err, checkName("participant", name))
	}
	return err
}

func dismissalFromProto(pb *fsmpb.Dismiss) (txn.Dismissal, error) {
	if pb.Kind < uint32(txn.DismissFindings) || pb.Kind > uint32(txn.DismissUnread) {
		return 0, fmt.Errorf("kind %d is unknown", pb.Kind)
	}
	return txn.Dismissal(pb.Kind), nil
}

func adoptToProto(c txn.Adopt) *fsmpb.Adopt {
	pb := &fsmpb.Adopt{Txid: c.ID[:], Hold: c.Hold}
	for _, f := range c.Found {
		pb.Found = append(pb.Found, &fsmpb.FoundBranch{Participant: f.Participant, Number: number(f.Number), Ended: uint32(f.Ended)})
	}
	return pb
}

func adoptFromProto(pb *fsmpb.Adopt) (txn.Adopt, error) {
	id, err := idFromProto(pb.Txid)
	c := txn.Adopt{ID: id, Hold: pb.Hold}
	for _, f := range pb.Found {
		n, invalid := branchNumber(f.Number)
		err = cmp.Or(err, invalid, known(f), checkName("participant", f.Participant), checkResolved(f.Ended))
		c.Found = append(c.Found, txn.FoundBranch{Participant: f.Participant, Number: n, Ended: txn.Decision(f.Ended)})
	}
	return c, err
}

func abortHeldFromProto(pb *fsmpb.AbortHeld) (txn.AbortHeld, error) {
	id, err := idFromProto(pb.Txid)
	return txn.AbortHeld{ID: id}, err
}

func askedToProto(asked []txn.Asked) *fsmpb.RecordAsked {
	pb := new(fsmpb.RecordAsked)
	for _, a := range asked {
		pb.Asked = append(pb.Asked, &fsmpb.Asked{Participant: a.Participant, Index: a.Index, Revision: a.Revision})
	}
	return pb
}

func recordAskedFromProto(pb *fsmpb.RecordAsked) (c txn.RecordAsked, err error) {
	var names []string
	for _, a := range pb.GetAsked() {
		c.Asked = append(c.Asked, txn.Asked{Participant: a.Participant, Index: a.Index, Revision: a.Revision})
		names, err = append(names, a.Participant), cmp.Or(err, known(a))
	}
	return c, cmp.Or(err, checkSortedNames(names))
}

func recordUnfinishedFromProto(pb *fsmpb.RecordUnfinished) (txn.RecordUnfinished, error) {
	id, err := idFromProto(pb.Txid)
	return txn.RecordUnfinished{ID: id}, err
}
