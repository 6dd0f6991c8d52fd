package fsm

import (
	"errors"
	"fmt"

	"github.com/decree-tx/decree/fsm/fsmpb"
	"github.com/decree-tx/decree/fsm/group"
	"github.com/decree-tx/decree/fsm/txn"
)

// SetGroup fails with these errors, and then changes no state.
var (
	// ErrGroupStays means that the cluster already has a different group.
	ErrGroupStays = errors.New("a cluster's group cannot be changed once it is set")
	// ErrTooLateForGroup means that the cluster may already have run transactions.
	ErrTooLateForGroup = errors.New("the group must be set before the cluster has its first participant or transaction: " +
		"create a new cluster")
)

// SetGroup makes the cluster one of several across which an application shards its transactions.
// The cluster then rejects the txids of other groups with txn.ErrOtherGroup. The group can be set
// only once, before the first participant is registered. Setting the same group again has no
// effect.
//
// No branch can be prepared under the cluster's id until there is a participant, so every leader
// that can send a prepare knows the group.
type SetGroup struct {
	Group group.Group
}

func (s *state) setGroup(g group.Group) error {
	switch is := s.cluster.Group; {
	case is == g:
		return nil
	case is != group.Group{}:
		return fmt.Errorf("%w: this cluster is %s", ErrGroupStays, is)
	case s.revision > 0, s.transactions.len() > 0, s.stored.index > 0, s.cluster.Restored != txn.Restored{}:
		return ErrTooLateForGroup
	}
	s.cluster.Group = g
	return nil
}

// restoreGroup loads the group from a snapshot, if it has one.
func (s *state) restoreGroup(pb *fsmpb.Group) (err error) {
	if pb == nil {
		return nil
	}
	s.cluster.Group, err = groupFromProto(pb)
	return err
}

func setGroupFromProto(pb *fsmpb.SetGroup) (c SetGroup, err error) {
	if pb.Group == nil {
		return c, errors.New("missing group")
	}
	c.Group, err = groupFromProto(pb.Group)
	return c, err
}

func groupFromProto(pb *fsmpb.Group) (group.Group, error) {
	if err := known(pb); err != nil {
		return group.Group{}, err
	}
	g := group.Group{Number: int(pb.Number), Of: int(pb.Of)}
	return g, g.Validate()
}

// groupToProto returns nil for the zero Group.
func groupToProto(g group.Group) *fsmpb.Group {
	if g == (group.Group{}) {
		return nil
	}
	return &fsmpb.Group{Number: number(g.Number), Of: number(g.Of)}
}
