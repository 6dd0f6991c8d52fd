package cluster

import (
	"errors"
	"fmt"

	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster/internal/storage"
)

// The two ways in which a proposal can fail.
var (
	// ErrNotLeader is a definite failure: the entry was not appended to any log.
	ErrNotLeader = errors.New("this node is not the leader")
	// ErrUnknown means that the entry may already be committed, may commit later, or may never commit.
	ErrUnknown = errors.New("the outcome of the log entry is unknown")
)

// Errors that prevent a node from starting.
var (
	// ErrForeignDir means that the data directory has another node's id.
	ErrForeignDir = errors.New("the data directory belongs to another node")
	// ErrCorruptDir means that the data directory cannot be read. Nothing was overwritten.
	ErrCorruptDir = storage.ErrCorruptDir
	// ErrLogStore means that the selected log store cannot read the directory's format. Nothing was changed.
	ErrLogStore = storage.ErrLogStore
	// ErrDirInUse means that another process has locked the data directory.
	ErrDirInUse = storage.ErrDirInUse
	// ErrUnfinishedRebuild means that a restore or recovery of the data directory was interrupted.
	ErrUnfinishedRebuild = storage.ErrUnfinishedRebuild
	// ErrDataLost means that this node was a member, but its log is gone.
	ErrDataLost = errors.New("the node's log is missing")
	// ErrEmptyDisk means that the cluster knows this node's id with a different disk.
	ErrEmptyDisk = errors.New("the node is known to the cluster but its data directory is empty")
	// ErrPeersDiffer means that the nodes were configured with different initial members.
	ErrPeersDiffer = errors.New("the configured peers differ")
	// ErrNotInvited means that the configured peers form a cluster that does not include this node.
	ErrNotInvited = errors.New("this node is not a member of the cluster")
	// ErrRemoved means that the node was removed from its cluster. A running node passes it to Config.Exit.
	ErrRemoved = errors.New("the node was removed from the cluster")
	// ErrRemovedWhileRunning is an ErrRemoved for a process that has served as a member. With Config.AutoAdmit, an
	// automatic restart would undo that removal.
	ErrRemovedWhileRunning = fmt.Errorf("%w", ErrRemoved)
)

// ErrCommitConflict is passed to Config.Exit if a leader's log contradicts an entry that this node knows to be
// committed. The node has kept the entry.
var ErrCommitConflict = errors.New("refusing to replace a committed log entry")

// withAdvice adds recovery instructions to an error that reports corrupt data.
func withAdvice(err error) error {
	if errors.Is(err, ErrCorruptDir) {
		return fmt.Errorf("%w; %s", err, storage.ReplaceNodeAdvice)
	}
	return err
}

// Errors that reject a membership change.
var (
	ErrAlreadyMember = errors.New("already a member")
	ErrNotEmpty      = storage.ErrNotEmpty
	ErrWrongNode     = errors.New("a different node responds at that address")
	ErrUnreachable   = errors.New("the node is unreachable")
	ErrUnknownNode   = errors.New("no such node in the cluster")
	ErrLastVoter     = errors.New("the last voter cannot be removed")
	ErrNoMajority    = errors.New("removing the node would leave the cluster without a quorum")
	ErrInvalidPeer   = errors.New("invalid peer")
	ErrTooOld        = errors.New("the node's version of decree is too old for this cluster")
)

// classify wraps a proposal's error in ErrNotLeader or ErrUnknown. index is the entry's index, or 0 if Raft
// did not assign one.
//
// Raft returns only these four errors before it appends the entry. ErrLeadershipLost is not one of them, and
// the next leader often commits an entry that failed with it.
func classify(err error, index uint64) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, raft.ErrNotLeader),
		errors.Is(err, raft.ErrLeadershipTransferInProgress),
		errors.Is(err, raft.ErrEnqueueTimeout),
		errors.Is(err, raft.ErrRaftShutdown) && index == 0:
		return fmt.Errorf("%w: %w", ErrNotLeader, err)
	default:
		return fmt.Errorf("%w: %w", ErrUnknown, err)
	}
}
