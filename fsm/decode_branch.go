package fsm

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/decree-tx/decree/fsm/fsmpb"
	"github.com/decree-tx/decree/fsm/txn"
)

// newBranchesFromProto decodes the branches of a proposal. They must not have a vote or a receipt,
// which only the state machine may set.
func newBranchesFromProto(pb []*fsmpb.Branch) ([]txn.Branch, error) {
	return branchesFromProto(pb, newBranchFromProto)
}

func branchesFromProto(pb []*fsmpb.Branch, decode func(*fsmpb.Branch) (txn.Branch, error)) ([]txn.Branch, error) {
	if err := atMostBranches(len(pb), "branches"); err != nil || len(pb) == 0 {
		return nil, err
	}
	branches := make([]txn.Branch, len(pb))
	for i, b := range pb {
		var err error
		if branches[i], err = decode(b); err != nil {
			return nil, fmt.Errorf("branch %d: %w", i+1, err)
		}
	}
	return branches, nil
}

func newBranchFromProto(pb *fsmpb.Branch) (txn.Branch, error) {
	if pb.Vote != 0 || pb.Receipt != 0 || pb.Resolved != 0 || len(pb.Record) > 0 || pb.Resends != 0 || pb.Unconfirmed || pb.Found || len(pb.Appended) > 0 {
		return txn.Branch{}, errors.New("a new branch must not have a vote or a receipt")
	}
	if pb.Joined && !pb.External {
		return txn.Branch{}, errors.New("a joined branch must be external")
	}
	if pb.Last && !pb.Journaled || pb.Resendable && txn.Mode(pb.Mode) == txn.Prepared {
		return txn.Branch{}, errors.New("only a journaled branch can be prepared last, and only one that keeps its payload can be resendable")
	}
	return branchFromProto(pb)
}

// addedBranchFromProto reads a branch of a Prepare command.
func addedBranchFromProto(pb *fsmpb.Branch) (txn.Branch, error) {
	if pb.External {
		return txn.Branch{}, errors.New("an external branch must be enlisted before its vote")
	}
	return newBranchFromProto(pb)
}

func branchFromProto(pb *fsmpb.Branch) (txn.Branch, error) {
	err := cmp.Or(known(pb), checkVote(pb.Vote), checkReceipt(pb.Receipt, txn.HeuristicHazard), checkResolved(pb.Resolved), checkMode(pb.Mode))
	if missing := pb.Found && pb.Participant == ""; !missing {
		err = cmp.Or(err, checkName("participant", pb.Participant))
	}
	if err != nil {
		return txn.Branch{}, err
	}
	b := txn.Branch{
		Found:       pb.Found,
		Appendable:  pb.Appendable,
		Appended:    string(pb.Appended),
		Participant: pb.Participant,
		External:    pb.External,
		Joined:      pb.Joined,
		Journaled:   pb.Journaled,
		Last:        pb.Last,
		Resendable:  pb.Resendable,
		Resends:     pb.Resends,
		Record:      string(pb.Record),
		Trace:       txn.TraceContext(pb.Trace),
		Vote:        txn.Vote(pb.Vote),
		Receipt:     txn.Receipt(pb.Receipt),
		Resolved:    txn.Decision(pb.Resolved),
		Unconfirmed: pb.Unconfirmed,
		Mode:        txn.Mode(pb.Mode),
	}
	if len(b.Appended)%len(b.Digest) != 0 || (b.Appendable || b.Appended != "") && b.Mode != txn.Deferred {
		return txn.Branch{}, errors.New("only a deferred branch can have appended payloads, each with a whole digest")
	}
	if len(b.Trace) > txn.MaxTraceContext {
		return txn.Branch{}, fmt.Errorf("a trace context of %d bytes exceeds the limit of %d", len(b.Trace), txn.MaxTraceContext)
	}
	if len(pb.Payload) > 0 {
		b.Payload = pb.Payload
	}
	if b.Found && len(pb.Digest) == 0 {
		return b, nil
	}
	if len(pb.Digest) != len(b.Digest) {
		return txn.Branch{}, fmt.Errorf("the digest has %d bytes, expected %d", len(pb.Digest), len(b.Digest))
	}
	copy(b.Digest[:], pb.Digest)
	return b, nil
}
