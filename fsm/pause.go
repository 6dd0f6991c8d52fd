package fsm

import (
	"slices"

	"github.com/decree-tx/decree/fsm/fsmpb"
	"github.com/decree-tx/decree/fsm/txn"
)

// SetPause pauses a participant together with the other names of its database, or resumes all participants that were
// paused together with it. A pause outlasts a new registration, because maintenance may need one.
type SetPause struct {
	Participant string
	Paused      bool
}

// SharesPause reports whether a [SetPause] for p also applies to other.
func (p Participant) SharesPause(other Participant, pausing bool) bool {
	switch database := p.Lineage.Database(); {
	case other.Name == p.Name, p.IsPaused() && other.Paused == p.Paused:
		return true
	default:
		return pausing && database != "" && other.Lineage.Database() == database
	}
}

// PauseOf returns the pause that a new name of the database with an identity joins, or zero.
func PauseOf(all []Participant, identity string) txn.Stamp {
	for _, p := range all {
		if p.IsPaused() && p.Lineage.Scope != 0 && identity != "" && p.Identity == identity {
			return p.Paused
		}
	}
	return txn.Stamp{}
}

// IsPaused reports whether the participant is paused.
func (p Participant) IsPaused() bool { return p.Paused != txn.Stamp{} }

func (s *state) setPause(at txn.At, c SetPause) error {
	place, ok := s.find(c.Participant)
	if !ok {
		return unknownParticipant(c.Participant)
	}
	p := s.participants[place]
	stamp := p.Paused
	if !c.Paused {
		stamp = txn.Stamp{}
	} else if !p.IsPaused() {
		stamp = txn.Stamp{Index: at.Index, Epoch: at.Epoch, At: at.Now}
	}
	s.participants = slices.Clone(s.participants) // Readers and snapshots share the old slice.
	for i, other := range s.participants {
		if p.SharesPause(other, c.Paused) {
			s.participants[i].Paused = stamp
		}
	}
	return nil
}

// checkAdded checks the branches that a command adds to an open transaction. The leader has checked them too, but a
// pause may have been logged since. A new transaction needs no such check, because the leader counts it at once.
func (s *state) checkAdded(branches []txn.Branch) error {
	for i := range branches {
		if place, ok := s.find(branches[i].Participant); ok && s.participants[place].IsPaused() {
			return txn.PausedError(branches[i].Participant)
		}
	}
	return s.registered(branches)
}

func setPauseFromProto(pb *fsmpb.SetPause) (SetPause, error) {
	return SetPause{Participant: pb.Participant, Paused: pb.Paused}, checkName("participant", pb.Participant)
}
