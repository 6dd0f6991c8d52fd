package fsm

import (
	"errors"
	"fmt"
	"slices"

	"github.com/decree-tx/decree/fsm/txn"
)

// Level says what a cluster's log entries and snapshots may hold. It is the version
// that they carry, and what the nodes of two releases agree on while both run
// (a rolling upgrade):
//
//   - each binary reads everything up to its own [Newest], and tells the others so;
//   - the cluster has a level, which is replicated and only rises: the leader raises it,
//     by [RaiseLevel], once every configured node has told that it reads as much;
//   - what needs more than the cluster's level is refused, with [ErrLevel], by the
//     leader's writer and once more by the state machine.
//
// So no node ever gets what it can't read. If a binary that is too old is put back in place
// of a newer one, it stops at the first entry or snapshot that it can't read, and says so.
// A new node that is too old is not admitted.
//
// To add a command or a field, add it to fsm.proto, run make generate, and convert it in encode.go and
// decode.go (records.go for a field of a transaction). Then append a level to the list below, set Newest to
// it, and return it from [NeededLevel] for the commands that need it. A change of meaning needs a level too.
// Existing values must keep their encoding. A proposer that can do without the feature checks
// [Machine.Level] first.
type Level uint32

const (
	// LevelFirst is what there was before levels. Nodes of that time do not tell theirs.
	LevelFirst Level = 1
	// LevelRaise brings levels themselves: RaiseLevel.
	LevelRaise Level = 2
	// LevelRestore brings the header of a state that was restored, and an operator's
	// decision of what that has lost: txn.Arbitrate.
	LevelRestore Level = 3
	// LevelAudit brings the audit trail: Audited, and its records in snapshots.
	LevelAudit Level = 4
	// LevelOwner brings who began a transaction: Stage's owner.
	LevelOwner Level = 5
	// LevelResolve brings branches that an operator resolved: txn.Resolve.
	LevelResolve Level = 6
	// LevelGroup brings clusters that are one of several groups: SetGroup.
	LevelGroup Level = 7
	// LevelReplace brings resources that take the place of lost ones: PutParticipant's
	// Replaces.
	LevelReplace Level = 8
	// LevelKey brings the names that clients give their requests, what branches answer,
	// whether a no may become a yes, and participants that need more than a name in phase two:
	// Stage's key, the results of Decide and Prepare, the retry of a reason, AcceptKeys, and
	// the mode of participants and branches.
	LevelKey Level = 9
	// LevelHistory moves finished transactions from memory and snapshots to the node's history
	// store, where they outlive the horizon: Collect's Retention.
	LevelHistory Level = 10
	// LevelJoin extends interactive transactions: Stage's key, secret and external branches,
	// joined branches, txn.RecordVote, and Prepare's value.
	LevelJoin Level = 11
	// LevelJournal brings the records that drivers keep about branches: journaled branches and
	// txn.SaveRecord.
	LevelJournal Level = 12
	// LevelTrace brings the trace context of branches.
	LevelTrace Level = 13
	// LevelFailover brings database failovers: SetLineage and txn.ReportLoss. Nodes at this level
	// also read catalogues with argument types.
	LevelFailover Level = 14
	// LevelAbortKey brings runs that abort their key: Stage's Abort.
	LevelAbortKey Level = 15
	// LevelChecksums brings the checksums of the history, in snapshots and in transfers.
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

	// Newest is this binary's.
	Newest = LevelRetention
)

// ErrLevel is wrapped where a command needs a higher level than the cluster has.
var ErrLevel = errors.New("some nodes run a version of decree that is too old for this feature")

// RaiseLevel raises the cluster's level. Only a level that every node of the cluster
// reads may be proposed; a lower one than the cluster has changes nothing.
type RaiseLevel struct {
	Level Level
}

// NeededLevel is the least level at which a log may hold a command.
func NeededLevel(c Command) Level {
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
	case txn.ReportLoss:
		if c.Withdraw {
			return LevelVerify
		}
		return LevelFailover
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

// entryLevel is an entry's version: the least that its commands need. A node that can't
// read one of them can then say what it lacks.
func entryLevel(commands []Command) Level {
	level := LevelFirst
	for _, c := range commands {
		level = max(level, NeededLevel(c))
	}
	return level
}

// Level is the cluster's. It waits for nothing.
func (m *Machine) Level() Level { return Level(m.level.Load()) }

// Allows returns nil where the cluster's level has a command, and wraps ErrLevel where
// it does not. It waits for nothing.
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
	return fmt.Errorf("%w: it requires level %d and the cluster is at level %d; the level rises automatically once all nodes are upgraded",
		ErrLevel, needed, has)
}
