package rules

import (
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file recognizes a restore in place. A restore replaces the tables one at a time, in any order, so a marker row in
// the new table does not prove that its commit's changes are still there. Only the operator knows when it is complete.
// The participant is therefore paused until then, and every commit that may have used the new table is a hazard.
//
// No single sign separates a restore from maintenance such as OPTIMIZE TABLE or an online schema change, so it takes
// two of these three: the table of marker rows has other storage, a commit is missing, the other marker table was loaded.

// seenStep is how often a busy database's txn.Tables.Seen is logged. After a change of leader, the hazards of a restore
// can begin this much too early.
const seenStep = 10 * time.Second

// Inspection is one result of participants.TableInspector, and what else is known at that time.
type Inspection struct {
	participants.Tables
	Scope   uint64 // of the registration
	Index   uint64 // of the last entry that was applied before the call
	Missing bool   // the database lacks a commit that it acknowledged
	// Complete is the Storage of a table that is known to have the recent commits, or 0.
	Complete uint64
	// LogSeen makes the result worth a log entry even if nothing has changed.
	LogSeen bool
}

// Record edits a lineage after an inspection, and starts a full check if the tables have been replaced. paused reports
// whether the participant is paused already.
func (w *Watch) Record(in Inspection, paused bool, c Cluster, l *txn.Lineage) {
	before := l.Tables
	next := in.apply(w.withSeen(before), l.Unchecked != 0)
	if next.Storage == before.Storage { // Any other result counts only once it is logged.
		w.seen = next.Seen
	}
	if next.Replaced && !before.Replaced {
		next.Watched = !paused
		RequireCheck(c, l)
	}
	if before.Seen = next.Seen; next != before || in.LogSeen {
		l.Tables = next
	}
}

// withSeen adds what this term has seen but not logged.
func (w *Watch) withSeen(t txn.Tables) txn.Tables {
	if w != nil && !t.Replaced {
		t.Seen = max(t.Seen, w.seen)
	}
	return t
}

func (in Inspection) apply(t txn.Tables, checkDue bool) txn.Tables {
	server := ScopeOf(in.Server) ^ in.Scope<<1
	changed, loaded := in.Storage != t.Storage, in.Loaded != 0 && in.Loaded != t.Loaded
	switch {
	case server != t.Server && !t.Replaced: // The values of two servers cannot be compared.
		return txn.Tables{Server: server, Storage: in.Storage, Loaded: in.Loaded, Seen: in.Index}
	case t.Replaced, changed && (loaded || in.Missing), loaded && (in.Missing || t.Suspected != 0):
		if changed && server == t.Server {
			t.Suspected = 0 // The rows that were written since that event are gone, or came from the dump.
		}
		t.Replaced, t.Server, t.Storage, t.Loaded = true, server, in.Storage, in.Loaded
	case changed && in.Complete == in.Storage: // This is a rebuild, or the restore of a dump that has every commit.
		t.Storage, t.Suspected, t.Seen = in.Storage, t.Seen, in.Index
	case in.Missing:
		t.Suspected = t.Seen
	case !changed && !checkDue:
		t.Seen = in.Index
	}
	return t
}

// ShareReplacement edits the lineage of another name of a database whose tables have been replaced. w may be nil.
func (w *Watch) ShareReplacement(c Cluster, l *txn.Lineage) {
	if !l.Tables.Replaced && l.Tables.Server != 0 {
		l.Tables = w.withSeen(l.Tables)
		l.Tables.Replaced = true
		RequireCheck(c, l)
	}
	l.Tables.Watched = l.Tables.Replaced
}

// IncludeSuspected is the edit before an operator's check. It extends the hazards to the event that turned out to be the
// start of the restore. Until then, a later replacement of the marker rows can show that the event was harmless.
func IncludeSuspected(c Cluster, l *txn.Lineage) {
	if t := &l.Tables; t.Replaced && t.Suspected != 0 {
		t.Seen, t.Suspected = t.Suspected, 0
		RequireCheck(c, l)
	}
}

// EndRestore is the edit after the check that ends a pause. If the restore still has to load the other marker table, the
// participant is then paused again.
func EndRestore(c Cluster, l *txn.Lineage) {
	if t := &l.Tables; t.Replaced {
		t.Replaced, t.Watched, t.Seen, t.Suspected = false, false, c.Index, c.Index
	}
}

// AcceptContents is the edit with which an operator gives up the commits so far.
func AcceptContents(c Cluster, l *txn.Lineage) {
	l.Since, l.Refreshed = c.Index, c.Index
	RequireCheck(c, l)
}

// SeenDue reports whether to log txn.Tables.Seen, given the commit that the database has acknowledged last. That is
// worthwhile once the commits have stopped, and occasionally while they continue. Call it once for each confirmation.
func (w *Watch) SeenDue(now time.Time, latest txn.BranchID) bool {
	idle := latest == w.latest
	w.latest = latest
	return latest != w.logged && (idle || now.Sub(w.loggedAt) >= seenStep)
}

// SeenLogged records that the log covers the commit that was last passed to SeenDue.
func (w *Watch) SeenLogged(now time.Time) { w.logged, w.loggedAt = w.latest, now }

// Quiet reports whether a pause keeps the leader from checking the database unasked.
func (d Database) Quiet() bool { return d.Paused && !d.Lineage.Tables.Watched }

// HasUnseen reports whether a restore that began now would make one of some commits a hazard.
func (d Database) HasUnseen(commits []*txn.Transaction) bool {
	t := d.Lineage.Tables
	return t.Server != 0 && !t.Replaced && slices.ContainsFunc(commits, func(tx *txn.Transaction) bool { return tx.Decided.Index > t.Seen })
}

// markHazards changes the status of the commits whose marker rows may have been written during a restore, or were
// dropped with their table.
func (d Database) markHazards(txs []*txn.Transaction, statuses []participants.Status) {
	t := d.Lineage.Tables
	for i, tx := range txs {
		unproven := statuses[i] == participants.StatusUnknown || statuses[i] == participants.StatusCommitted && tx.Decided.Index > t.Seen
		if t.Replaced && unproven && d.branch(tx).Receipt == txn.Done {
			statuses[i] = participants.StatusPossiblyLost
		}
	}
}

// GivenUp returns the branches of some damaged transactions that an operator has given up with AcceptContents.
func (d Database) GivenUp(page []*txn.Transaction) (ids []txn.BranchID) {
	for _, tx := range page {
		if b := d.branch(tx); tx.Decision() == txn.Commit && b.Receipt.Heuristic() && b.Resolved == txn.Undecided && beganAt(tx) <= d.Lineage.Refreshed {
			ids = append(ids, txn.BranchID{ID: tx.ID, Branch: tx.Branch(d.Name)})
		}
	}
	return ids
}
