package txn

import (
	"cmp"
	"slices"
)

// Recovery is the replicated record of whether the log may have lost commits, and of what the databases have
// proved about them (R19). Its slices are shared, and are replaced instead of modified.
type Recovery struct {
	// Checked is the latest epoch whose leader had no reason to doubt the log: it either compared the log with
	// every database that is not in Unchecked, or took over directly from such a leader.
	Checked   uint64
	Unchecked []Unchecked // sorted by participant
	// Stopped and Restarted are the log's times before and after the last full restart, which is when it could
	// have been rolled back.
	Stopped, Restarted Time

	Findings         []Finding // oldest first, and at most one from each participant or node
	Dismissed        Time      // unknown txids up to this time are not evidence
	BackupsDismissed bool      // see DismissBackups
	UnreadDismissed  Time      // when DismissUnread was last applied

	// Commits may have been lost between LostSince and LostUntil. The period covers every restore and halt that
	// is within the retention.
	LostSince, LostUntil Time

	Scan Scan
}

// Unchecked is a database that no leader has reached since the log stopped at a time.
type Unchecked struct {
	Participant string
	Since       Time
}

// Finding is evidence of commits that the log lacks. Either Participant or Node is set.
type Finding struct {
	Participant string // the database that has their marker rows
	Commits     int    // how many of its newest commits are affected
	Newest      TxID

	Node        string // the member that has applied an entry which contradicts the log
	Index, Term uint64 // its last applied entry

	// LostSince is when the loss may have begun. It is zero for stray rows, which a rollback cannot explain.
	LostSince Time
	Dismissed bool
}

// MaxFindings limits Recovery.Findings. The oldest are dropped.
const MaxFindings = 64

// Scan is the state of the search for forgotten commits that follows a restore.
type Scan struct {
	Required bool    // set by a restore, unless a release without the scan made it
	Tables   []Table // those that have been fenced and then read to the end, sorted by participant
	// Complete is set once the tables of all databases were complete at the same time, whether or not they were fenced.
	Complete   bool
	Adopted    uint64 // the number of commits that marker rows have proved
	Reconciled bool   // see DismissServices
	// Shared means that the old cluster may still be using the participants, as it does during a rehearsal. The scan
	// then fences only the databases that new transactions use. See DismissOldCluster.
	Shared bool
	// LastDecided is the index of the last entry that has decided a lost transaction without knowing its branches.
	// It is 1 if release 0.6.0 has recorded such a transaction, because that release kept no index.
	LastDecided uint64
	Asked       []Asked // sorted by participant
	// Halt is the entry that has halted the cluster, from then until the halt is dismissed or the cluster is restored a
	// second time. The transactions that are undecided and were staged in its epoch have no decision in any copy of this log.
	Halt Stamp
}

// Asked says how far a participant without marker rows has been asked for its branches of those transactions.
type Asked struct {
	Participant string
	Index       uint64 // it has answered for the decisions up to this entry
	Revision    uint64 // the highest of all registrations then, because a new participant adds to the possible branch numbers
}

// Table is the result of the scan for one participant's marker table.
type Table struct {
	Participant string
	Scope       uint64 // identifies the table, because a registration can change
	Complete    bool   // no row from the period of the loss had been deleted, and Aborted is zero
	Aborted     TxID   // the newest of its commits that cannot be adopted: it was presumed aborted, or is newer than the restore
}

// Table returns the result for a participant.
func (s Scan) Table(participant string) (Table, bool) {
	i, ok := slices.BinarySearchFunc(s.Tables, participant, func(t Table, name string) int { return cmp.Compare(t.Participant, name) })
	if !ok {
		return Table{}, false
	}
	return s.Tables[i], true
}

// Active reports whether the scan still matters, because the keys from before the restore have not expired.
func (s Scan) Active(c Cluster) bool { return s.Required && c.RetainsRestore() }

// Doubted reports whether a participant must be compared with the log before the leader of the current epoch uses
// it, and returns the time after which its commits could be missing.
func (r Recovery) Doubted(c Cluster, participant string) (since Time, doubted bool) {
	i, ok := slices.BinarySearchFunc(r.Unchecked, participant, func(u Unchecked, name string) int { return cmp.Compare(u.Participant, name) })
	if ok {
		return r.Unchecked[i].Since, true
	}
	return r.Stopped, r.Checked != c.Epoch
}

// WholeUntil returns the time up to which the log is known to have every decision. The time of a cluster that was
// rolled back has jumped past that.
func (r Recovery) WholeUntil(c Cluster) Time {
	until := c.Now
	for _, f := range r.Findings {
		if f.LostSince != 0 && !f.Dismissed {
			until = min(until, f.LostSince)
		}
	}
	return until
}

// Lead records the start of an epoch. followed means that the new leader has run as a follower of the previous
// one until just before its election, so that no rollback can lie between them.
func (r Recovery) Lead(before, after Cluster, followed bool) Recovery {
	switch {
	case r.Checked != before.Epoch:
		r.Restarted = after.Now
	case followed:
		r.Checked = after.Epoch
	default:
		r.Stopped, r.Restarted = before.Now, after.Now
	}
	return r
}

// Reopen records a restore of the state before.
func (r Recovery) Reopen(before Cluster, restored Restored) Recovery {
	since := before.Now
	if r.Checked != before.Epoch { // The time of a halted cluster has jumped past the loss.
		since = r.Stopped
	}
	for _, u := range r.Unchecked {
		if r.Restarted >= before.Expired() {
			since = min(since, u.Since)
		}
	}
	if before.RetainsRestore() && !r.Scan.Required { // The start of that earlier loss is unknown.
		since = 0
	}
	r = r.withLoss(before, since, restored.Until)
	if !before.RetainsRestore() {
		r.Scan = Scan{}
	}
	return Recovery{
		Checked: restored.Epoch, BackupsDismissed: r.BackupsDismissed,
		LostSince: r.LostSince, LostUntil: r.LostUntil,
		Scan: Scan{Required: true, Shared: true, Adopted: r.Scan.Adopted, LastDecided: r.Scan.LastDecided},
	}
}

func (r Recovery) withLoss(c Cluster, since, until Time) Recovery {
	if r.LostUntil != 0 && r.LostUntil >= c.Expired() {
		since, until = min(since, r.LostSince), max(until, r.LostUntil)
	}
	r.LostSince, r.LostUntil = max(since, c.Expired()), until
	return r
}

// RecoveryCommand is a change to the [Recovery], as stored in the replicated log.
type RecoveryCommand interface {
	// Apply returns the new state. Repeating a command has no further effect.
	Apply(Cluster, Recovery) (Cluster, Recovery)
}

// ConfirmLog records that no database contradicts the log, apart from those that could not be asked.
type ConfirmLog struct {
	Unreachable []string // sorted
}

// Apply implements [RecoveryCommand].
func (cmd ConfirmLog) Apply(c Cluster, r Recovery) (Cluster, Recovery) {
	if c.Halted {
		return c, r
	}
	var unchecked []Unchecked
	for _, name := range cmd.Unreachable {
		since, _ := r.Doubted(c, name)
		unchecked = append(unchecked, Unchecked{name, since})
	}
	r.Checked, r.Unchecked = c.Epoch, unchecked
	return c, r
}

// ReportFinding records a finding, and may halt the cluster. It does nothing if the same finding is known, because
// an operator may have dismissed it.
type ReportFinding struct {
	Finding Finding
	Halt    bool
}

// Apply implements [RecoveryCommand].
func (cmd ReportFinding) Apply(c Cluster, r Recovery) (Cluster, Recovery) {
	f := cmd.Finding
	var kept []Finding
	for _, old := range r.Findings {
		switch {
		case old.Participant != f.Participant || old.Node != f.Node:
			kept = append(kept, old)
		case old.Newest == f.Newest && old.Index == f.Index && old.Term == f.Term:
			return c, r
		case !old.Dismissed: // A stray row must not replace the evidence of a loss.
			f.LostSince = cmp.Or(f.LostSince, old.LostSince)
		}
	}
	r.Findings = append(kept[max(0, len(kept)+1-MaxFindings):], f)
	if f.LostSince != 0 {
		r = r.withLoss(c, f.LostSince, c.Now)
	}
	c.Halted = c.Halted || cmd.Halt
	return c, r
}

// RecordScan replaces the results of the scan.
type RecordScan struct {
	Tables   []Table // sorted by participant
	Complete bool
}

// Apply implements [RecoveryCommand].
func (cmd RecordScan) Apply(c Cluster, r Recovery) (Cluster, Recovery) {
	r.Scan.Tables, r.Scan.Complete = cmd.Tables, r.Scan.Complete || cmd.Complete
	return c, r
}

// RecordUnfinished is found only in the logs of release 0.6.0. It names a commit that the services must be asked about.
// The scan finds those in the history now, so it only has to know that there is one.
type RecordUnfinished struct{ ID TxID }

// Apply implements [RecoveryCommand].
func (RecordUnfinished) Apply(c Cluster, r Recovery) (Cluster, Recovery) {
	r.Scan.LastDecided = max(r.Scan.LastDecided, 1)
	return c, r
}

// RecordAsked replaces Scan.Asked.
type RecordAsked struct{ Asked []Asked }

// Apply implements [RecoveryCommand].
func (cmd RecordAsked) Apply(c Cluster, r Recovery) (Cluster, Recovery) {
	r.Scan.Asked = cmd.Asked
	return c, r
}

// Dismissal is an operator's command that ends one kind of warning or precaution.
type Dismissal uint8

const (
	// DismissFindings ends a halt, and ignores all evidence of earlier commits that the log lacks.
	DismissFindings Dismissal = iota + 1
	// DismissBackups confirms that this cluster was meant to start empty, although its nodes had backups.
	DismissBackups
	// DismissServices confirms that the services and brokers were reconciled after the last restore.
	DismissServices
	// DismissOldCluster confirms that a restored cluster replaces the old one, which it may now fence everywhere.
	DismissOldCluster
	// DismissUnread confirms that the log was not rolled back at the last full restart, so that no outcome waits for
	// the databases that have not been read since. They are still checked before their first use.
	DismissUnread
)

// Apply implements [RecoveryCommand].
func (d Dismissal) Apply(c Cluster, r Recovery) (Cluster, Recovery) {
	switch d {
	case DismissFindings:
		r.Findings = slices.Clone(r.Findings)
		for i, f := range r.Findings {
			if !f.Dismissed && f.LostSince != 0 { // Databases that have not been asked yet may have the same commits.
				r.Dismissed = c.Now
			}
			r.Findings[i].Dismissed = true
		}
		c.Halted = false
	case DismissBackups:
		r.BackupsDismissed = true
	case DismissServices:
		r.Scan.Reconciled = r.Scan.Required
	case DismissOldCluster:
		r.Scan.Shared = false
	case DismissUnread:
		r.UnreadDismissed = c.Now
	}
	return c, r
}
