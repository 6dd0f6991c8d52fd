// Package readhold decides when a leader holds back writers for consistent reads and dumps.
//
// The package has no clock, lock or goroutine. The caller reports events with the time, and carries
// out the work that they return. Its types are not safe for concurrent use.
//
// # Consistent reads
//
// One leader sends every commit, so it can make several databases agree for a moment. [Rounds] does
// that for all waiting reads at once:
//
//	idle ── a read is waiting ──▶ holding ── the last hold ends ──▶ resting
//	  ▲                                                                │
//	  └─────────────────── as long as the round took ──────────────────┘
//
// A read takes these steps:
//
//  1. It waits for the commits that its databases are already owed ([Rounds.WatchBacklog]). Nothing
//     is held back yet, so a database that accepts no commits fails the read without delaying writers.
//  2. It joins the next round ([Rounds.Join]). The round's position is the applied index when it starts,
//     and each of its databases gets a [Hold] on the commits after that position. Only applied
//     decisions are delivered (R2), so none of those has been sent yet.
//  3. When a database has acknowledged every commit up to the position ([Hold.Ready]), the read opens
//     its snapshot there, and leaves the hold ([Rounds.Leave]). A hold ends when its last reader
//     leaves, without waiting for the other databases.
//
// Rounds keeps these invariants:
//
//   - From the success of Hold.Ready until a successful Leave, a database has acknowledged every commit
//     up to the position, and is sent none after it (R16).
//   - A read never joins a round that has started, so it sees every commit that had been reported to
//     a client when it began.
//   - Rounds do not overlap, so all holds in force have the same position.
//   - Every hold is released exactly once, at the latest after [MaxHold].
//   - The rest after a round is as long as the round, so writers get at least half of the time.
//   - While a [Wait] has not ended, [Rounds.WakeAt] is set, so none is forgotten.
//
// # Dumps
//
// A dump of MySQL or MariaDB also needs a moment at which its server has no prepared branch. Before
// its round, a [Pause] delays new transactions until the older ones have ended. A pause only makes such
// a moment likely, and the server supplies the proof. It keeps these invariants:
//
//   - It never delays a transaction that it is waiting for.
//   - Every prepare that it has deferred is returned exactly once, in order, when it ends.
package readhold

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// MaxHold limits how long a round holds back commits. It is long enough for a commit and a snapshot at a
// database in another region.
const MaxHold = 500 * time.Millisecond

var errHoldExpired = fmt.Errorf("it did not acknowledge earlier commits and open a snapshot within %s", MaxHold)

// Database lists the participants that use one database, sorted by name.
type Database []string

// Config gives Rounds a view of the leader's applied state. The functions must not call Rounds.
type Config struct {
	// AppliedIndex returns the index of the last applied log entry.
	AppliedIndex func() uint64
	// Backlog describes a participant. It must reflect every entry up to the last result of AppliedIndex.
	Backlog func(participant string) Backlog
}

type phase uint8

const (
	idle phase = iota
	holding
	resting
)

// Rounds batches consistent reads into rounds. The reads of a round share one position, and one hold at
// each database. Set Config before the first event.
type Rounds struct {
	Config

	phase     phase
	phaseEnds time.Time // zero while idle
	began     time.Time // when the latest round started
	waiting   []*Read   // for the next round
	holds     []*Hold   // in force

	watchers map[string][]*Wait // by participant, the waits for commits that have not ended
	backlogs []*Wait            // those among them that are from WatchBacklog, oldest first
}

// Acts is the work that an event has made due. The caller must carry it out before it sends another commit.
type Acts struct {
	// Hold lists the participants whose commits after Position must be held back. Holds are counted,
	// so a participant may be listed more than once.
	Hold     []string
	Position uint64
	// Release has one entry for each earlier entry of Hold that has ended.
	Release []string
	// Ended lists the waits that have ended.
	Ended []*Wait
}

// Read is one read's place in a round.
type Read struct {
	// Started ends when the round starts, and never fails. Position and Holds are set from then on.
	Started  Wait
	Position uint64
	Holds    []*Hold // one for each database, in the order given to Join

	databases []Database
}

// Hold delays one database's commits that were decided after the position of a round.
type Hold struct {
	// Ready ends when the database has acknowledged every commit up to the position, or fails if it
	// cannot do so in time.
	Ready Wait

	readers int // that have not left
}

// Join adds a read of at least one database to the next round, which may start at once. The caller must
// either withdraw the read before it has started, or leave each of its holds exactly once.
func (s *Rounds) Join(databases []Database, now time.Time) (r *Read, a Acts) {
	r = &Read{databases: databases}
	s.waiting = append(s.waiting, r)
	s.startRound(now, &a)
	return r, a
}

// Withdraw removes a read whose round has not started.
func (s *Rounds) Withdraw(r *Read) { s.waiting = without(s.waiting, r) }

// Leave reports that a read has opened its snapshot or has given up. It returns an error if the hold has
// expired, in which case the snapshot may contain later commits and must not be used.
func (s *Rounds) Leave(h *Hold, now time.Time) (a Acts, err error) {
	if !slices.Contains(s.holds, h) {
		return a, errHoldExpired
	}
	if h.readers--; h.readers == 0 {
		s.release(h, now, &a)
	}
	return a, nil
}

// WakeAt returns when Tick must be called, or zero if there is no need. Any event may change it.
func (s *Rounds) WakeAt() time.Time {
	if len(s.backlogs) > 0 && (s.phase == idle || s.backlogs[0].deadline.Before(s.phaseEnds)) {
		return s.backlogs[0].deadline
	}
	return s.phaseEnds
}

// Tick ends the waits, the holds and the rest whose time is up. It is harmless to call it early.
func (s *Rounds) Tick(now time.Time) (a Acts) {
	for len(s.backlogs) > 0 && !now.Before(s.backlogs[0].deadline) {
		s.end(s.backlogs[0], errBacklogExpired, &a)
	}
	if now.Before(s.phaseEnds) {
		return a
	}
	switch s.phase {
	case holding:
		for _, h := range slices.Clone(s.holds) {
			s.release(h, now, &a)
		}
	case resting:
		s.phase, s.phaseEnds = idle, time.Time{}
		s.startRound(now, &a)
	}
	return a
}

// startRound gives all waiting reads their position and holds, if a round may start.
func (s *Rounds) startRound(now time.Time, a *Acts) {
	if s.phase != idle || len(s.waiting) == 0 {
		return
	}
	s.phase, s.began, s.phaseEnds = holding, now, now.Add(MaxHold)
	a.Position = s.AppliedIndex()
	// The key has all names of the database, because a later read may know of more than an earlier one.
	holds := map[string]*Hold{}
	for _, r := range s.waiting {
		for _, db := range r.databases {
			key := strings.Join(db, " ")
			if holds[key] == nil {
				holds[key] = s.hold(db, a)
			}
			holds[key].readers++
			r.Holds = append(r.Holds, holds[key])
		}
		r.Position = a.Position
		s.end(&r.Started, nil, a)
	}
	s.waiting = nil
}

func (s *Rounds) hold(db Database, a *Acts) *Hold {
	h := &Hold{}
	s.holds, a.Hold = append(s.holds, h), append(a.Hold, db...)
	s.watch(&h.Ready, db, a.Position, a)
	return h
}

// release ends a hold, and begins the rest if it was the round's last.
func (s *Rounds) release(h *Hold, now time.Time, a *Acts) {
	s.end(&h.Ready, errHoldExpired, a)
	a.Release = append(a.Release, h.Ready.database...)
	if s.holds = without(s.holds, h); len(s.holds) == 0 {
		s.phase, s.phaseEnds = resting, now.Add(now.Sub(s.began))
	}
}

// without removes an element from a list, in place.
func without[T comparable](list []T, element T) []T {
	return slices.DeleteFunc(list, func(other T) bool { return other == element })
}
