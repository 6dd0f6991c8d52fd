package cluster

import (
	"errors"
	"fmt"

	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster/internal/storage"
)

// The two ways in which a proposal can fail.
var (
	// ErrNotLeader is definite: the entry was never appended anywhere.
	ErrNotLeader = errors.New("this node is not the leader")
	// ErrUnknown is neither success nor failure: the entry may be committed now,
	// later, or never.
	ErrUnknown = errors.New("the outcome of the log entry is unknown")
)

// Why a node does not start.
var (
	// ErrForeignDir: the data directory belongs to another node.
	ErrForeignDir = errors.New("the data directory belongs to another node")
	// ErrCorruptDir: the data directory can not be read. Nothing was overwritten.
	ErrCorruptDir = storage.ErrCorruptDir
	// ErrLogStore: the data directory's log is of a kind that the log store does not
	// read. Nothing was changed.
	ErrLogStore = storage.ErrLogStore
	// ErrDirInUse: another process holds the data directory.
	ErrDirInUse = storage.ErrDirInUse
	// ErrUnfinishedRebuild means that a restore or recovery of the data directory was interrupted.
	ErrUnfinishedRebuild = storage.ErrUnfinishedRebuild
	// ErrDataLost: this node was a member, and its log is gone.
	ErrDataLost = errors.New("the node's log is missing")
	// ErrEmptyDisk: the cluster knows the id, and it belonged to another disk.
	ErrEmptyDisk = errors.New("the node is known to the cluster but its data directory is empty")
	// ErrPeersDiffer: the nodes were configured with different first members.
	ErrPeersDiffer = errors.New("the configured peers differ")
	// ErrNotInvited: the configured peers form a cluster that does not know this
	// node.
	ErrNotInvited = errors.New("this node is not a member of the cluster")
	// ErrRemoved: the node was removed from its cluster; also what Exit is told.
	ErrRemoved = errors.New("the node was removed from the cluster")
)

// withAdvice adds the way out to the error of a node whose data is corrupt.
func withAdvice(err error) error {
	if errors.Is(err, ErrCorruptDir) {
		return fmt.Errorf("%w; %s", err, storage.ReplaceNodeAdvice)
	}
	return err
}

// Why a change of the membership is refused.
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

// classify turns an error of a proposal into one of the two classes. index is the entry's,
// 0 if it was given none.
//
// Only these four are answered before the entry is appended. ErrLeadershipLost is not among
// them: about half of such entries were applied.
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
