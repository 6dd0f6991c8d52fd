package fsm

import (
	"errors"
	"fmt"
	"slices"

	"github.com/decree-tx/decree/fsm/txn"
)

// Level is the format version of a cluster's log entries and snapshots. It lets nodes of two
// releases work together during a rolling upgrade:
//
//   - Each binary can read all levels up to its own [Newest], and reports that to the other nodes.
//   - The cluster's level is replicated and never decreases. The leader proposes [RaiseLevel] once
//     every configured node has reported that it can read the higher level.
//   - A command that needs a higher level than the cluster's is rejected with [ErrLevel], by the
//     leader's writer and again by the state machine.
//
// A node therefore never receives data that it cannot read. If a node is downgraded too far, it
// stops with an error at the first entry or snapshot that it cannot read. A new node that is too
// old cannot join.
//
// To add a command or a field, add it to fsm.proto, run make generate, and convert it in encode.go
// and decode.go (records.go for a field of a transaction). Then append a level to the list below,
// set Newest to it, and return it from [NeededLevel] for the commands that need it. A change of
// meaning needs a level too. Existing values must keep their encoding. A proposer that can do
// without the feature checks [Machine.Level] first.
type Level uint32

const (
	// LevelFirst is the original format. Nodes that support only this level do not report a level.
	LevelFirst Level = 1
	// LevelRaise adds RaiseLevel.
	LevelRaise Level = 2
	// LevelRestore adds the snapshot header of a restored state, and txn.Arbitrate, with which an
	// operator decides a transaction whose outcome the restore lost.
	LevelRestore Level = 3
	// LevelAudit adds the audit trail: Audited, and its records in snapshots.
	LevelAudit Level = 4
	// LevelOwner adds Stage's Owner, which records who began a transaction.
	LevelOwner Level = 5
	// LevelResolve adds txn.Resolve, with which an operator resolves a branch.
	LevelResolve Level = 6
	// LevelGroup adds SetGroup.
	LevelGroup Level = 7
	// LevelReplace adds PutParticipant's Replaces.
	LevelReplace Level = 8
	// LevelKey adds idempotency keys (Stage's Key and AcceptKeys), branch results in Decide and
	// Prepare, and the retry flag of a reason. It also adds the mode of participants and branches,
	// for drivers that need more than a branch's id in phase two.
	LevelKey Level = 9
	// LevelHistory moves finished transactions from memory and snapshots to the node's history
	// store, where they outlive the horizon: Collect's Retention.
	LevelHistory Level = 10
	// LevelJoin extends interactive transactions: Stage's key, secret and external branches,
	// joined branches, txn.RecordVote, and Prepare's value.
	LevelJoin Level = 11
	// LevelJournal adds the records that drivers keep about branches: journaled branches and
	// txn.SaveRecord.
	LevelJournal Level = 12
	// LevelTrace adds the trace context of branches.
	LevelTrace Level = 13
	// LevelFailover adds SetLineage and txn.ReportLoss, for database failovers. Nodes at this level
	// also read catalogues with argument types.
	LevelFailover Level = 14
	// LevelAbortKey adds Stage's Abort, for runs that abort their key.
	LevelAbortKey Level = 15
	// LevelChecksums adds the checksums of the history to snapshots and transfers.
	LevelChecksums Level = 16
	// LevelBlock lets one command end a transaction block: Prepare's Branches and CommitBranches.
	// Nodes at this level also understand templates and call IDs in the API.
	LevelBlock Level = 17
	// LevelResend adds txn.Resend, branches that are resendable or prepared last, and the values of a rejection.
	LevelResend Level = 18
	// LevelVerify adds a Lineage's Scope and Horizon and ReportLoss's Withdraw, and shares a lineage's record
	// among the names of one database.
	LevelVerify Level = 19
	// LevelSerializable changes no encoding. Nodes at this level read registrations with "serializable", and
	// validate the branches of those participants before a commit.
	LevelSerializable Level = 20
	// LevelRetention adds SetRetention.
	LevelRetention Level = 21
	// LevelXA changes no encoding. Nodes at this level have the xa driver, whose branches applications acknowledge.
	LevelXA Level = 22
	// LevelBatch adds txn.CommitBatch and the batch of a transaction. Nodes at this level read statements with "batch".
	LevelBatch Level = 23
	// LevelRecovery adds txn.Recovery and its commands, the halt, Lead's Followed, txn.Adopt and recovered transactions.
	LevelRecovery Level = 24
	// LevelRehearsal adds txn.Scan.Shared and txn.DismissOldCluster.
	LevelRehearsal Level = 25
	// LevelUnfinished adds txn.Scan.Blocking, txn.Scan.Unfinished and txn.RecordUnfinished.
	LevelUnfinished Level = 26
	// LevelLocations adds the record of a vote, which says where an XA branch has prepared, and txn.Unconfirmed.
	// Nodes at this level read XA registrations with "markers".
	LevelLocations Level = 27
	// LevelMaintenance adds SetPause and ReportLoss's Possible.
	LevelMaintenance Level = 28

	// Newest is the highest level that this binary supports.
	Newest = LevelMaintenance
)

// ErrLevel means that a command needs a higher level than the cluster has. It is returned wrapped.
var ErrLevel = errors.New("some nodes are down, or run a version of decree that is too old for this feature")

// RaiseLevel raises the cluster's level. The proposer must know that every node can read the new
// level. A level below the current one has no effect.
type RaiseLevel struct {
	Level Level
}

func (s *state) raiseLevel(to Level) {
	if s.level < LevelRecovery && to >= LevelRecovery {
		s.beginRecovery()
	}
	s.level = max(s.level, to)
	if s.level >= LevelHistory && s.cluster.Forgotten == 0 {
		s.cluster.Forgotten = max(s.cluster.Horizon, 1)
	}
	s.beginChecksums()
}

// NeededLevel returns the lowest level at which c may be logged.
func NeededLevel(c Command) Level {
	if p, ok := c.(txn.Prepare); ok && slices.ContainsFunc(p.Votes, func(v txn.BranchVote) bool { return v.Record != "" }) {
		return LevelLocations
	}
	if needsLevelResend(c) {
		return LevelResend
	}
	switch c := c.(type) {
	case RaiseLevel:
		return c.Level
	case txn.Arbitrate:
		return LevelRestore
	case txn.Resolve:
		return LevelResolve
	case SetLineage:
		return max(lineageLevel(c.Old), lineageLevel(c.New))
	case SetPause:
		return LevelMaintenance
	case txn.ReportLoss:
		if c.Possible {
			return LevelMaintenance
		}
		if c.Withdraw {
			return LevelVerify
		}
		return LevelFailover
	case txn.CommitBatch:
		return LevelBatch
	case txn.RecordUnfinished:
		return LevelUnfinished
	case txn.Adopt, txn.RecoveryCommand:
		if c == txn.DismissOldCluster {
			return LevelRehearsal
		}
		return LevelRecovery
	case Lead:
		if c.Followed {
			return LevelRecovery
		}
		return LevelFirst
	case SetGroup:
		return LevelGroup
	case SetRetention:
		return LevelRetention
	case AcceptKeys:
		return LevelKey
	case Collect:
		if c.Retention != 0 {
			return LevelHistory
		}
		return LevelFirst
	case PutParticipant:
		switch {
		case c.Participant.Mode != txn.Prepared:
			return LevelKey
		case c.Replaces:
			return LevelReplace
		}
		return LevelFirst
	case Audited:
		return max(LevelAudit, NeededLevel(c.Command))
	case txn.Stage:
		switch {
		case c.Abort != txn.Reason{}:
			return LevelAbortKey
		case anyTraced(c.Branches):
			return LevelTrace
		case anyJournaled(c.Branches):
			return LevelJournal
		case c.Secret != "" || c.Interactive && (c.Key != "" || len(c.Branches) > 0 && c.Branches[0].External):
			return LevelJoin
		case c.Key != "" || anyMode(c.Branches):
			return LevelKey
		case c.Owner.Known():
			return LevelOwner
		}
		return LevelFirst
	case txn.SaveRecord:
		return LevelJournal
	case txn.Decide:
		if anyTraced(c.Branches) {
			return LevelTrace
		}
		if anyJournaled(c.Branches) {
			return LevelJournal
		}
		if len(c.Results) > 0 || c.Reason.Retry || anyMode(c.Branches) {
			return LevelKey
		}
		return LevelFirst
	case txn.RecordVote:
		return LevelJoin
	case txn.Enlist:
		if c.Branch.Trace != "" {
			return LevelTrace
		}
		if c.Branch.Journaled {
			return LevelJournal
		}
		if c.Branch.Joined {
			return LevelJoin
		}
		if c.Branch.Mode != txn.Prepared {
			return LevelKey
		}
		return LevelFirst
	case txn.Acknowledge:
		if slices.ContainsFunc(c.Receipts, func(r txn.BranchReceipt) bool { return r.Receipt == txn.Unconfirmed }) {
			return LevelLocations
		}
		return LevelFirst
	case txn.Prepare:
		if len(c.Branches) > 0 || c.CommitBranches != 0 {
			return LevelBlock
		}
		if len(c.Value) > 0 {
			return LevelJoin
		}
		for i := range c.Votes {
			if len(c.Votes[i].Result) > 0 {
				return LevelKey
			}
		}
		return LevelFirst
	default:
		return LevelFirst
	}
}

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

// entryLevel returns an entry's version, which is the lowest level that allows all its commands. A
// node that cannot read the entry can then report which level it needs.
func entryLevel(commands []Command) Level {
	level := LevelFirst
	for _, c := range commands {
		level = max(level, NeededLevel(c))
	}
	return level
}

// Level returns the cluster's level. It does not block.
func (m *Machine) Level() Level { return Level(m.level.Load()) }

// Allows returns an error that wraps ErrLevel if c needs a higher level than the cluster has. It
// does not block.
func (m *Machine) Allows(c Command) error {
	needed := NeededLevel(c)
	if needed == LevelFirst {
		return nil
	}
	return allows(m.Level(), needed, c)
}

func allows(has, needed Level, c Command) error {
	if _, raises := c.(RaiseLevel); raises || needed <= has {
		return nil
	}
	return fmt.Errorf("%w: it requires level %d and the cluster is at level %d; the level rises automatically once every node is running and supports it",
		ErrLevel, needed, has)
}
