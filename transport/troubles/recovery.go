package troubles

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// WithRecovery adds the signs of lost commits to the other troubles, and removes those that would mislead. During a
// halt that is all of them, because their advice assumes that the log is right. best and loads are the leader's.
func WithRecovery(best *decreev1.StatusResponse, loads []*decreev1.Load, others []Trouble) []Trouble {
	first, last := LostLog(best.GetLostLog()), strayRows(best.GetLostLog())
	if best.GetLostLog().GetHalted() {
		return first
	}
	first = append(first, unread(best.GetLostLog(), best.GetRestoration().GetScanActive())...)
	var fencedAt []string
	for _, l := range loads {
		if Down(l) && strings.Contains(l.GetLastError(), staleEpoch) || l.GetRecentFailures() > 0 && strings.Contains(l.GetRecentError(), staleEpoch) {
			fencedAt = append(fencedAt, l.GetParticipant())
		}
	}
	if len(fencedAt) > 0 {
		first = append(first, fenced(fencedAt))
	}
	if files := best.GetHealth().GetBackups().GetOldBackups(); len(files) > 0 {
		first = append(first, oldBackups(files))
	}
	if r := best.GetRestoration(); Unreconciled(r) && r.GetKeysLost() { // Scripts expect accept-keys to end a restore.
		last = append(last, Trouble{
			Kind: "reconcile", Subject: strings.Join(r.GetServices(), ", "),
			Problem: "The cluster was restored, and " + And(r.GetServices()) + " must be reconciled by hand.",
			Lost:    "Requests and messages that the restore lost are never sent.",
			Remedy:  "Compare the records there with decree cluster recovery-report, and then run decree cluster dismiss reconcile --reason TEXT",
		})
	}
	last = append(last, Unasked(best.GetRestoration())...)
	others = slices.DeleteFunc(slices.Clone(others), func(t Trouble) bool {
		exited := func(f *decreev1.Finding) bool { return slices.Contains(strings.Fields(t.Subject), f.GetNode()) }
		return t.Kind == "participant" && slices.Contains(fencedAt, t.Subject) ||
			t.Kind == "node" && slices.ContainsFunc(best.GetLostLog().GetFindings(), exited)
	})
	return slices.Concat(first, others, last)
}

// Unreconciled reports whether an operator has yet to reconcile the services and brokers. r may be nil.
func Unreconciled(r *decreev1.Restoration) bool {
	return r.GetScanActive() && !r.GetReconciled() && len(r.GetServices()) > 0
}

// Unasked returns a trouble for each participant that decree cannot ask for its branches after a restore. r may be nil.
func Unasked(r *decreev1.Restoration) (found []Trouble) {
	for _, u := range r.GetUnasked() {
		if u.GetReason() != "" {
			found = append(found, Trouble{
				Kind: "reconcile", Subject: u.GetParticipant(),
				Problem: "The cluster was restored, and cannot ask " + u.GetParticipant() + " for its branches of the recovered transactions: " + Cause(u.GetReason()) + ".",
				Lost:    "A branch of a committed transaction may still be prepared there.",
				Remedy: "Repair the service. If it cannot answer, commit its prepared branches of the txids in decree cluster recovery-report by hand, " +
					"and then run decree cluster dismiss reconcile --reason TEXT",
			})
		}
	}
	return found
}

// LostLog returns one trouble with all evidence that the log has lost commits, or none. Its subject is "halted" or
// "running". l may be nil.
func LostLog(l *decreev1.LostLog) []Trouble {
	var facts []string
	var peer *decreev1.Finding // the member with the newest log
	for _, f := range l.GetFindings() {
		if !f.GetStray() && !slices.Contains(facts, evidence(f)) {
			facts = append(facts, evidence(f))
		}
		if cmp.Or(cmp.Compare(f.GetTerm(), peer.GetTerm()), cmp.Compare(f.GetIndex(), peer.GetIndex())) > 0 {
			peer = f
		}
	}
	if len(facts) == 0 && !l.GetHalted() {
		return nil
	}
	t := Trouble{
		Kind: "lost-log", Subject: "halted", Problem: "The cluster has halted because its log has lost commits.",
		Lost: "No transactions run, and prepared branches keep their locks.",
		Remedy: "If these nodes are a copy of a cluster that is still running, stop them. Otherwise stop all nodes, and then run decree cluster recover on the last leader, " +
			"or decree snapshot restore if a backup is newer than their data.",
	}
	if !l.GetHalted() {
		t.Subject, t.Problem = "running", "The cluster's log has lost commits."
		t.Lost = "Because on_lost_log was warn, the cluster may report them as aborted, roll back their branches and run their keys again."
	}
	shared := slices.ContainsFunc(l.GetUnread(), (*decreev1.UnreadDatabase).GetShared)
	if shared {
		t.Problem = "Another copy of this cluster appears to be committing in its databases."
		t.Lost = "This cluster does not write to those databases, and reports unknown txids and keys as unknown."
		t.Remedy = "Stop the copy that should not be running. If that is the other one, stop these nodes too, and run decree cluster recover on the leader."
	}
	if len(facts) > 0 {
		t.Lost = strings.Join(facts, " ") + " " + t.Lost
	}
	if peer != nil {
		t.Remedy = "Stop all nodes, and then run decree cluster recover on the data directory of " + peer.GetNode() + ", which has those commits."
	}
	if shared {
		t.Remedy += " Only if there is no other copy, run decree cluster dismiss lost-log --force --reason TEXT"
		return []Trouble{t}
	}
	t.Remedy += " Only if no node was rolled back, or this cluster is a clone with its own databases, run decree cluster dismiss lost-log --reason TEXT"
	return []Trouble{t}
}

// unread returns one trouble for the databases that have not been read since the last full restart, or none.
func unread(l *decreev1.LostLog, restored bool) []Trouble {
	var names, causes []string
	remedy := ""
	for _, d := range l.GetUnread() {
		if d.GetShared() {
			continue
		}
		name := cmp.Or(d.GetParticipant(), "a database that you may not see")
		if names = append(names, name); d.GetPaused() {
			causes = append(causes, name+" is paused.")
			remedy = cmp.Or(remedy, "When its maintenance is over, run decree participant resume "+cmp.Or(d.GetParticipant(), "NAME")+".")
		} else if d.GetError() != "" {
			causes = append(causes, name+": "+Cause(d.GetError())+".")
		}
	}
	if len(names) == 0 {
		return nil
	}
	otherwise := " If you are sure that the nodes' data was not rolled back, end the wait now with decree cluster dismiss unread --reason TEXT"
	if restored { // The scan would still wait for it.
		otherwise = " If it is permanently lost, run decree cluster dismiss unread --reason TEXT, and then delete or replace the participant."
	}
	return []Trouble{{
		Kind: "unread", Subject: strings.Join(names, ", "),
		Problem: OneOrMore(names, "has", "have") + " not been read since all nodes restarted, so the cluster cannot rule out that its log has lost commits.",
		Lost: strings.Join(append(causes, "Unknown txids and keys from before the restart stay unknown, and their prepared branches keep their locks. "+
			"New transactions at other participants run."), " "),
		Remedy: cmp.Or(remedy, "The wait ends once decree can read it.") + otherwise,
	}}
}

func evidence(f *decreev1.Finding) string {
	switch {
	case f.GetNode() != "":
		return fmt.Sprintf("%s has applied entry %d of term %d, which the log lacks, and has exited to protect its copy.", f.GetNode(), f.GetIndex(), f.GetTerm())
	case f.GetParticipant() == "":
		return "A database that you may not see has commits that the log lacks."
	}
	count := fmt.Sprintf("%d commits", f.GetCommits())
	if f.GetCommits() == 1 {
		count = "1 commit"
	}
	if since := f.GetLostSince(); since != nil {
		count += " since " + since.AsTime().Format(time.RFC3339)
	}
	return fmt.Sprintf("%s has at least %s that the log lacks; the newest is %s.", f.GetParticipant(), count, f.GetNewestTxid())
}

func strayRows(l *decreev1.LostLog) (found []Trouble) {
	for _, f := range l.GetFindings() {
		if f.GetStray() {
			found = append(found, Trouble{
				Kind: "lost-log", Subject: f.GetParticipant(), Problem: evidence(f),
				Lost: "A rollback of the log does not explain this, so a branch was committed by hand, or by a copy of this cluster. " +
					"The cluster keeps working, but aborts no unknown txid up to that one.",
				Remedy: "Stop any copy, and check that transaction's data. Once its key may run again, run decree cluster dismiss lost-log --reason TEXT",
			})
		}
	}
	return found
}

// staleEpoch is the text of participants.ErrStaleEpoch.
const staleEpoch = "the caller's epoch is stale"

func fenced(names []string) Trouble {
	return Trouble{
		Kind: "fenced", Subject: strings.Join(names, ", "),
		Problem: OneOrMore(names, "rejects", "reject") + " the leader's epoch as stale, so another copy of this cluster, such as a restored node, has been there.",
		Lost:    "Transactions there cannot finish, and this cluster lacks that copy's decisions.",
		Remedy: "If that copy is meant to replace this cluster, stop these nodes permanently. " +
			"Otherwise stop the copy and all of these nodes, and run decree cluster recover on this leader's data directory.",
	}
}

func oldBackups(files []string) Trouble {
	which := cmp.Or(files[0], "that cluster's newest backup")
	if len(files) > 1 && files[0] != "" {
		which = "one of " + And(files) + " (compare them with decree snapshot inspect)"
	}
	return Trouble{
		Kind: "old-backups", Problem: "This cluster started empty, but there are backups of an earlier cluster with the same nodes.",
		Lost: "That cluster's keys can run a second time, and its prepared branches stay locked.",
		Remedy: "If the nodes lost their data, stop them all, move their data directories aside, and run decree snapshot restore with " + which +
			", which discards this cluster's own decisions. If you meant to start again, run decree cluster dismiss old-backups --reason TEXT",
	}
}

// lostKeys reports the keys that a restored cluster rejects until its scan is complete.
func lostKeys(r *decreev1.Restoration) Trouble {
	t := Trouble{
		Kind: "restore", Subject: "keys",
		Problem: "The cluster was restored, and rejects keyed requests with KEYS_LOST unless it knows their outcome.",
		Lost:    "The most recent idempotency keys may be lost, so a retry could commit twice.",
		Remedy:  "When no client will retry a request from before the restore, run decree cluster accept-keys --reason TEXT",
	}
	if names := scansIn(r, decreev1.ScanState_SCAN_STATE_INCOMPLETE); names != "" {
		t.Lost += " The scan for forgotten commits is incomplete at " + names + "; see decree cluster recovery-report."
	} else if scansIn(r, decreev1.ScanState_SCAN_STATE_PENDING) != "" {
		t.Remedy = "Keys that write to a database run again once the scan is complete; see decree cluster recovery-report"
	}
	if waits := scanWaits(r); waits != "" {
		t.Lost += " " + waits
	}
	return t
}

func scanWaits(r *decreev1.Restoration) string {
	if names := scansIn(r, decreev1.ScanState_SCAN_STATE_PENDING); names != "" {
		return "The scan for forgotten commits is waiting for " + names + "."
	}
	return ""
}

// scansIn lists the databases whose scan is in a state, with the reasons.
func scansIn(r *decreev1.Restoration, state decreev1.ScanState) string {
	var names []string
	for _, scan := range r.GetScans() {
		name := cmp.Or(scan.GetParticipant(), "a database that you may not see")
		if scan.GetReason() != "" {
			name += " (" + Cause(scan.GetReason()) + ")"
		}
		if scan.GetState() == state && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return And(names)
}

// horizonMargin is the five minutes of marker rows from before a backup that a scan needs, plus five minutes of notice.
const horizonMargin = 10 * time.Minute

// RecoveryNotes returns the facts about the last restore and the next one that are not faults.
func RecoveryNotes(best *decreev1.StatusResponse) (notes []string) {
	if best.GetLostLog().GetHalted() {
		return nil
	}
	r := best.GetRestoration()
	if r.GetKeysLost() && r.GetScanComplete() {
		notes = append(notes, "Since the restore, new keys run only if they write to a database; others get KEYS_LOST. See decree cluster recovery-report.")
	}
	if Unreconciled(r) && !r.GetKeysLost() {
		notes = append(notes, "Requests and messages that the restore lost are never sent to "+And(r.GetServices())+
			". Check them with decree cluster recovery-report, and then run decree cluster dismiss reconcile --reason TEXT")
	}
	if waits := scanWaits(r); waits != "" && (r.GetScanComplete() || !r.GetKeysLost()) {
		notes = append(notes, waits+" Keys that write there get BUSY until then.")
	}
	for _, u := range r.GetUnasked() {
		if u.GetReason() == "" {
			notes = append(notes, "decree is asking "+u.GetParticipant()+" for its branches of the transactions that it has recovered.")
		}
	}
	if last := best.GetHealth().GetBackups().GetLastVerified(); last != nil && last.AsTime().Sub(best.GetHorizon().AsTime()) < horizonMargin {
		notes = append(notes, "The marker rows from the time of the last backup have expired or soon will, so a restore might not find every later commit. "+
			"Shorten backup_interval, or raise max_retained or retention.")
	}
	return notes
}
