package fsm

import (
	"errors"
	"fmt"
)

// Level is the format version of a cluster's log entries and snapshots. It lets nodes of two
// releases work together during a rolling upgrade:
//
//   - Each binary can read all levels up to its own [Newest], and reports that to the other nodes.
//   - The cluster's level is replicated and never decreases. Above [Baseline], the leader proposes
//     [RaiseLevel] once every configured node has reported that it can read the higher level.
//   - A command that needs a higher level than the cluster's is rejected with [ErrLevel], by the
//     leader's writer and again by the state machine.
//
// A node therefore never receives data that it cannot read. If a node is downgraded too far, it
// stops with an error at the first entry or snapshot that it cannot read. A new node that is too
// old cannot join.
//
// To add a command or a field, add it to fsm.proto, run make generate, and convert it in encode.go
// and decode.go (records.go for a field of a transaction). Then append a level to the list below,
// set Newest to it, and return it from neededLevel for the commands that need it. A change of
// meaning needs a level too. Existing values must keep their encoding. A proposer that can do
// without the feature checks [Machine.Level] first.
type Level uint32

const (
	// levelFirst is the original format, at which every log starts.
	levelFirst Level = 1
	// Baseline is the level of release 0.7.0, and the lowest at which a cluster serves requests. Nodes refuse peers
	// that cannot read it, so a leader raises a new cluster or older data to it without asking them. Only the
	// state machine deals with lower levels; see oldlevels.go.
	Baseline Level = 32
	// Newest is the highest level that this binary supports.
	Newest = Baseline
)

// ErrLevel means that a command needs a higher level than the cluster has. It is returned wrapped.
var ErrLevel = errors.New("some nodes are down, or run a version of decree that is too old for this feature")

// RaiseLevel raises the cluster's level. The proposer must know that every node can read the new
// level. A level below the current one has no effect.
type RaiseLevel struct {
	Level Level
}

func (s *state) raiseLevel(to Level) {
	from := s.level
	s.level = max(from, to)
	s.migrateOldLevel(from)
}

// neededLevel returns the lowest level at which c may be logged. An entry must have exactly that version, or the
// nodes of the previous release stop. A command that needs a level above Baseline gets its case here.
func neededLevel(c Command) Level {
	switch c := c.(type) {
	case RaiseLevel:
		return c.Level
	case Audited:
		return max(neededOldLevel(c), neededLevel(c.Command))
	}
	return neededOldLevel(c)
}

// entryLevel returns an entry's version, which is the lowest level that allows all its commands. A
// node that cannot read the entry can then report which level it needs.
func entryLevel(commands []Command) Level {
	level := levelFirst
	for _, c := range commands {
		level = max(level, neededLevel(c))
	}
	return level
}

// Level returns the cluster's level. It does not block.
func (m *Machine) Level() Level { return Level(m.level.Load()) }

// Allows returns an error that wraps ErrLevel if c needs a higher level than the cluster has. It
// does not block.
func (m *Machine) Allows(c Command) error {
	return allows(m.Level(), c)
}

func allows(has Level, c Command) error {
	if _, raises := c.(RaiseLevel); raises {
		return nil
	}
	if needed := neededLevel(c); needed > has {
		return fmt.Errorf("%w: it requires level %d and the cluster is at level %d; the level rises automatically once every node is running and supports it",
			ErrLevel, needed, has)
	}
	return nil
}
