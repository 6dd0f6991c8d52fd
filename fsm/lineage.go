package fsm

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/decree-tx/decree/fsm/fsmpb"
	"github.com/decree-tx/decree/fsm/txn"
)

// Lineage is what the cluster knows about the servers behind a participant.
type Lineage = txn.Lineage

// SetLineage replaces a participant's lineage if it is still Old. Setting Accept gives the
// participant a new revision, so that the leader connects again. A new Record and a
// raised Unchecked also apply to the other participants of the old and the new database.
type SetLineage struct {
	Participant string
	Identity    string // the identity of the registration that the proposer saw
	Old, New    Lineage
}

// ErrLineageChanged rejects a SetLineage whose proposer has not seen the present state.
var ErrLineageChanged = txn.ErrLineageChanged

func (s *state) setLineage(c SetLineage) error {
	place, ok := s.find(c.Participant)
	if !ok {
		return unknownParticipant(c.Participant)
	}
	p := s.participants[place]
	if p.Identity != c.Identity || p.Lineage != c.Old {
		return ErrLineageChanged
	}
	if p.Lineage = c.New; c.New.Accept && !c.Old.Accept {
		s.revision++
		p.Revision = s.revision
	}
	s.participants = slices.Clone(s.participants) // Readers and snapshots share the old slice.
	s.participants[place] = p
	for i := range s.participants {
		other := &s.participants[i].Lineage
		database := other.Database()
		if !s.level.sharesLineages() || i == place || database == "" || database != c.Old.Database() && database != c.New.Database() {
			continue
		}
		if c.New.Record != c.Old.Record {
			other.Record = c.New.Record
		}
		if c.New.Unchecked > c.Old.Unchecked {
			other.Unchecked = max(c.New.Unchecked, other.Unchecked+1)
		}
	}
	return nil
}

func lineageToProto(l Lineage) *fsmpb.Lineage {
	if l == (Lineage{}) {
		return nil
	}
	pb := &fsmpb.Lineage{
		Record: []byte(l.Record), Since: l.Since, Unchecked: l.Unchecked, Accept: l.Accept, Scope: l.Scope, Horizon: int64(l.Horizon), Refreshed: l.Refreshed,
	}
	if t := l.Tables; t != (txn.Tables{}) {
		pb.Tables = &fsmpb.Tables{
			Server: t.Server, Storage: t.Storage, Loaded: t.Loaded, Seen: t.Seen, Suspected: t.Suspected, Replaced: t.Replaced, Watched: t.Watched,
		}
	}
	return pb
}

func lineageFromProto(pb *fsmpb.Lineage) (Lineage, error) {
	if pb == nil {
		return Lineage{}, nil
	}
	if len(pb.Record) > txn.MaxLineage {
		return Lineage{}, fmt.Errorf("a lineage of %d bytes exceeds the limit of %d", len(pb.Record), txn.MaxLineage)
	}
	l := Lineage{
		Record: string(pb.Record), Since: pb.Since, Unchecked: pb.Unchecked, Accept: pb.Accept, Scope: pb.Scope, Horizon: txn.Time(pb.Horizon), Refreshed: pb.Refreshed,
	}
	t := pb.Tables
	if t == nil {
		return l, known(pb)
	}
	l.Tables = txn.Tables{Server: t.Server, Storage: t.Storage, Loaded: t.Loaded, Seen: t.Seen, Suspected: t.Suspected, Replaced: t.Replaced, Watched: t.Watched}
	return l, cmp.Or(known(pb), known(t))
}

func setLineageFromProto(pb *fsmpb.SetLineage) (SetLineage, error) {
	old, oldErr := lineageFromProto(pb.Old)
	next, nextErr := lineageFromProto(pb.New)
	return SetLineage{Participant: pb.Participant, Identity: pb.Identity, Old: old, New: next},
		cmp.Or(checkName("participant", pb.Participant), oldErr, nextErr)
}

func reportLossFromProto(pb *fsmpb.ReportLoss) (c txn.ReportLoss, err error) {
	if c.ID, err = idFromProto(pb.Txid); err != nil {
		return c, err
	}
	c.Withdraw, c.Possible = pb.Withdraw, pb.Possible
	c.Branch, err = branchNumber(pb.Branch)
	return c, err
}
