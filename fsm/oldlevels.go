package fsm

import (
	"fmt"
	"slices"

	"github.com/decree-tx/decree/fsm/fsmpb"
	"github.com/decree-tx/decree/fsm/txn"
)

// This file has everything that depends on a level up to Baseline. No cluster serves requests below Baseline, but
// every log starts at levelFirst, and a follower can receive old entries at any time. Each must be applied as its
// release applied it, so nothing here may change.

const (
	// levelRaise adds RaiseLevel.
	levelRaise Level = 2
	// levelRestore adds the snapshot header of a restored state, and txn.Arbitrate, with which an
	// operator decides a transaction whose outcome the restore lost.
	levelRestore Level = 3
	// levelAudit adds the audit trail: Audited, and its records in snapshots.
	levelAudit Level = 4
	// levelOwner adds Stage's Owner, which records who began a transaction.
	levelOwner Level = 5
	// levelResolve adds txn.Resolve, with which an operator resolves a branch.
	levelResolve Level = 6
	// levelGroup adds SetGroup.
	levelGroup Level = 7
	// levelReplace adds PutParticipant's Replaces.
	levelReplace Level = 8
	// levelKey adds idempotency keys (Stage's Key and AcceptKeys), branch results in Decide and
	// Prepare, and the retry flag of a reason. It also adds the mode of participants and branches,
	// for drivers that need more than a branch's id in phase two.
	levelKey Level = 9
	// levelHistory moves finished transactions from memory and snapshots to the node's history
	// store, where they outlive the horizon: Collect's Retention.
	levelHistory Level = 10
	// levelJoin extends interactive transactions: Stage's key, secret and external branches,
	// joined branches, txn.RecordVote, and Prepare's value.
	levelJoin Level = 11
	// levelJournal adds the records that drivers keep about branches: journaled branches and
	// txn.SaveRecord.
	levelJournal Level = 12
	// levelTrace adds the trace context of branches.
	levelTrace Level = 13
	// levelFailover adds SetLineage and txn.ReportLoss, for database failovers. Nodes at this level
	// also read catalogues with argument types.
	levelFailover Level = 14
	// levelAbortKey adds Stage's Abort, for runs that abort their key.
	levelAbortKey Level = 15
	// levelChecksums adds the checksums of the history to snapshots and transfers.
	levelChecksums Level = 16
	// levelBlock lets one command end a transaction block: Prepare's Branches and CommitBranches.
	// Nodes at this level also understand templates and call IDs in the API.
	levelBlock Level = 17
	// levelResend adds txn.Resend, branches that are resendable or prepared last, and the values of a rejection.
	levelResend Level = 18
	// levelVerify adds a Lineage's Scope and Horizon and ReportLoss's Withdraw, and shares a lineage's record
	// among the names of one database.
	levelVerify Level = 19
	// Level 20 changes no encoding. It allows registrations with "serializable".

	// levelRetention adds SetRetention.
	levelRetention Level = 21
	// Level 22 changes no encoding. It allows the xa driver.

	// levelBatch adds txn.CommitBatch and the batch of a transaction. Nodes at this level read statements with "batch".
	levelBatch Level = 23
	// levelRecovery adds txn.Recovery and its commands, the halt, Lead's Followed, txn.Adopt and recovered transactions.
	levelRecovery Level = 24
	// levelRehearsal adds txn.Scan.Shared and txn.DismissOldCluster.
	levelRehearsal Level = 25
	// levelUnfinished adds txn.RecordUnfinished, and its txids in snapshots.
	levelUnfinished Level = 26
	// levelLocations adds the record of a vote, which says where an XA branch has prepared, and txn.Unconfirmed.
	// Nodes at this level read XA registrations with "markers".
	levelLocations Level = 27
	// levelMaintenance adds SetPause and ReportLoss's Possible.
	levelMaintenance Level = 28
	// Level 29 changes no encoding. It allows registrations with "accept", and makes batches the default.

	// levelEvidence records what the databases have shown after a disaster, such as the branches of an adopted commit.
	levelEvidence Level = 30
	// Level 31 changes no encoding. It allows txn.Stage.WithoutPayloads.

	// levelLabels adds labels, and appendable branches.
	levelLabels Level = 32
)

// hasHistory reports whether finished transactions move to the history store.
func (l Level) hasHistory() bool { return l >= levelHistory }

// sharesLineages reports whether a SetLineage also applies to the other names of a database.
func (l Level) sharesLineages() bool { return l >= levelVerify }

// hasRecovery reports whether the state has a txn.Recovery.
func (l Level) hasRecovery() bool { return l >= levelRecovery }

// hasEvidence reports whether the state keeps txn.Scan's LastDecided and Halt.
func (l Level) hasEvidence() bool { return l >= levelEvidence }

// inheritsPauses reports whether a new name of a paused database is paused too.
func (l Level) inheritsPauses() bool { return l >= levelEvidence }

// migrateOldLevel adds what the state lacked at the level from, which it has just left.
func (s *state) migrateOldLevel(from Level) {
	if !from.hasRecovery() && s.level.hasRecovery() {
		s.beginRecovery()
	}
	if s.level.hasHistory() && s.cluster.Forgotten == 0 {
		s.cluster.Forgotten = max(s.cluster.Horizon, 1)
	}
	if s.level >= levelChecksums && s.stored.checksums == nil {
		s.beginChecksums()
	}
}

// checkHeaderLevel returns an error if a snapshot's header has a part that its level cannot have, or lacks one
// that it must have.
func checkHeaderLevel(h *fsmpb.Header) error {
	level := Level(h.Version)
	for _, part := range []struct {
		name              string
		since             Level
		present, required bool
	}{
		{"a restore", levelRestore, h.RestoredEpoch != 0 || h.RestoredUntil != 0 || h.KeysAccepted, false},
		{"a group", levelGroup, h.Group != nil, false},
		{"a history", levelHistory, h.HistoryIndex != 0 || h.Forgotten != 0 || h.HistoryFollows, false},
		{"the history's checksums", levelChecksums, len(h.HistoryChecksums) > 0, true},
		{"a recorded retention", levelRetention, h.Retention != nil, false},
		{"the state of recovery", levelRecovery, h.Recovery != nil, true},
	} {
		switch {
		case part.present && level < part.since:
			return fmt.Errorf("the snapshot is at level %d, but %s requires level %d", level, part.name, part.since)
		case !part.present && part.required && level >= part.since:
			return fmt.Errorf("the snapshot is at level %d, but it lacks %s", level, part.name)
		}
	}
	return nil
}

// neededOldLevel is neededLevel for the levels up to Baseline.
func neededOldLevel(c Command) Level {
	if needsLevelLabels(c) {
		return levelLabels
	}
	if needsLevelEvidence(c) {
		return levelEvidence
	}
	if p, ok := c.(txn.Prepare); ok && slices.ContainsFunc(p.Votes, func(v txn.BranchVote) bool { return v.Record != "" }) {
		return levelLocations
	}
	if needsLevelResend(c) {
		return levelResend
	}
	switch c := c.(type) {
	case txn.Arbitrate:
		return levelRestore
	case txn.Resolve:
		return levelResolve
	case SetLineage:
		return max(lineageLevel(c.Old), lineageLevel(c.New))
	case SetPause:
		return levelMaintenance
	case txn.ReportLoss:
		if c.Possible {
			return levelMaintenance
		}
		if c.Withdraw {
			return levelVerify
		}
		return levelFailover
	case txn.CommitBatch:
		return levelBatch
	case txn.RecordUnfinished:
		return levelUnfinished
	case txn.Adopt, txn.RecoveryCommand:
		if c == txn.DismissOldCluster {
			return levelRehearsal
		}
		return levelRecovery
	case Lead:
		if c.Followed {
			return levelRecovery
		}
		return levelFirst
	case SetGroup:
		return levelGroup
	case SetRetention:
		return levelRetention
	case AcceptKeys:
		return levelKey
	case Collect:
		if c.Retention != 0 {
			return levelHistory
		}
		return levelFirst
	case PutParticipant:
		switch {
		case c.Participant.Mode != txn.Prepared:
			return levelKey
		case c.Replaces:
			return levelReplace
		}
		return levelFirst
	case Audited:
		return levelAudit
	case txn.Stage:
		switch {
		case c.Abort != txn.Reason{}:
			return levelAbortKey
		case anyTraced(c.Branches):
			return levelTrace
		case anyJournaled(c.Branches):
			return levelJournal
		case c.Secret != "" || c.Interactive && (c.Key != "" || len(c.Branches) > 0 && c.Branches[0].External):
			return levelJoin
		case c.Key != "" || anyMode(c.Branches):
			return levelKey
		case c.Owner.Known():
			return levelOwner
		}
		return levelFirst
	case txn.SaveRecord:
		return levelJournal
	case txn.Decide:
		if anyTraced(c.Branches) {
			return levelTrace
		}
		if anyJournaled(c.Branches) {
			return levelJournal
		}
		if len(c.Results) > 0 || c.Reason.Retry || anyMode(c.Branches) {
			return levelKey
		}
		return levelFirst
	case txn.RecordVote:
		return levelJoin
	case txn.Enlist:
		if c.Branch.Trace != "" {
			return levelTrace
		}
		if c.Branch.Journaled {
			return levelJournal
		}
		if c.Branch.Joined {
			return levelJoin
		}
		if c.Branch.Mode != txn.Prepared {
			return levelKey
		}
		return levelFirst
	case txn.Acknowledge:
		if slices.ContainsFunc(c.Receipts, func(r txn.BranchReceipt) bool { return r.Receipt == txn.Unconfirmed }) {
			return levelLocations
		}
		return levelFirst
	case txn.Prepare:
		if len(c.Branches) > 0 || c.CommitBranches != 0 {
			return levelBlock
		}
		if len(c.Value) > 0 {
			return levelJoin
		}
		for i := range c.Votes {
			if len(c.Votes[i].Result) > 0 {
				return levelKey
			}
		}
		return levelFirst
	default:
		return levelFirst
	}
}

func needsLevelLabels(c Command) bool {
	switch c := c.(type) {
	case txn.Label:
		return true
	case txn.Stage:
		return c.Labels != ""
	case txn.Enlist:
		return c.Branch.Appendable
	case txn.Prepare:
		return slices.ContainsFunc(c.Branches, func(b txn.Branch) bool { return b.Appendable })
	}
	return false
}

func needsLevelEvidence(c Command) bool {
	switch c := c.(type) {
	case txn.AbortHeld, txn.RecordAsked:
		return true
	case SetLineage:
		return describesTables(c.Old) || describesTables(c.New)
	case txn.Adopt:
		return len(c.Found) > 0
	case txn.Dismissal:
		return c == txn.DismissUnread
	}
	return false
}

func describesTables(l Lineage) bool { return l.Tables != txn.Tables{} || l.Refreshed != 0 }

func needsLevelResend(c Command) bool {
	marked := func(b txn.Branch) bool { return b.Last || b.Resendable }
	switch c := c.(type) {
	case txn.Resend:
		return true
	case txn.Stage:
		return slices.ContainsFunc(c.Branches, marked)
	case txn.Enlist:
		return marked(c.Branch)
	case txn.Prepare:
		return slices.ContainsFunc(c.Branches, marked)
	case txn.Decide:
		return c.Reason.Values != "" || slices.ContainsFunc(c.Branches, marked)
	}
	return false
}

func lineageLevel(l Lineage) Level {
	if l.Scope != 0 || l.Horizon != 0 {
		return levelVerify
	}
	return levelFailover
}

func anyTraced(branches []txn.Branch) bool {
	for i := range branches {
		if branches[i].Trace != "" {
			return true
		}
	}
	return false
}

func anyJournaled(branches []txn.Branch) bool {
	for i := range branches {
		if branches[i].Journaled {
			return true
		}
	}
	return false
}

func anyMode(branches []txn.Branch) bool {
	for i := range branches {
		if branches[i].Mode != txn.Prepared {
			return true
		}
	}
	return false
}
