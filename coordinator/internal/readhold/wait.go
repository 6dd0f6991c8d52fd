package readhold

import (
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// MaxBacklogWait limits how long a read waits, without a hold, for commits that were already pending.
const MaxBacklogWait = 2 * time.Second

// The subject of these errors is a participant, whose name the caller adds.
var (
	errBacklogExpired  = fmt.Errorf("it has not acknowledged an earlier commit within %s", MaxBacklogWait)
	errUnresolved      = errors.New("a transaction may have committed before the cluster was restored; an operator must decide it (decree tx unresolved)")
	errRestoredOrphans = errors.New("it has prepared branches that may have committed before the cluster was restored (decree tx unresolved)")
)

// Backlog describes the commits that a participant may be missing.
type Backlog struct {
	// Commits yields an entry for each transaction that is unfinished at the participant.
	Commits iter.Seq[Commit]
	// RestoredOrphans is set if the cluster was restored, and the participant has orphaned branches.
	RestoredOrphans bool
}

// Commit says whether a participant is owed the commit of one transaction.
type Commit struct {
	ID    txn.TxID
	State CommitState
	Index uint64 // of the decision in the log, if the state is Owed or Failing
	Error string // of the last attempt, if the state is Failing
}

// CommitState is the state of a [Commit].
type CommitState uint8

// The states.
const (
	NotOwed    CommitState = iota // the transaction is undecided or aborted, or the branch has ended
	Owed                          // the participant has not acknowledged the commit
	Failing                       // the commit is owed, and an attempt has failed
	Unresolved                    // the decision may have been lost in a restore (R15)
)

// failure explains a failing commit to a reader. It leaves out the txid, which may belong to another
// client and which the participant's error can repeat.
func (c Commit) failure() error {
	return fmt.Errorf("it is owed a commit that has failed (decree delivery list): %s", strings.ReplaceAll(c.Error, c.ID.String(), "TXID"))
}

// Wait is something that a read waits for. It ends once, and is then listed in [Acts.Ended].
type Wait struct {
	ended bool
	err   error

	// Set if it waits for commits.
	database Database
	owed     map[branch]bool
	deadline time.Time // only for WatchBacklog
}

type branch struct {
	participant string
	id          txn.TxID
}

// Ended reports whether the wait is over.
func (w *Wait) Ended() bool { return w.ended }

// Err returns why the wait has failed, or nil if it has succeeded or not ended.
func (w *Wait) Err() error { return w.err }

// WatchBacklog starts a wait for the commits that a database is owed now. It holds nothing back, and
// fails after MaxBacklogWait.
func (s *Rounds) WatchBacklog(db Database, now time.Time) (w *Wait, a Acts) {
	w = &Wait{deadline: now.Add(MaxBacklogWait)}
	s.backlogs = append(s.backlogs, w)
	s.watch(w, db, s.AppliedIndex(), &a)
	return w, a
}

// CancelBacklog fails a wait from WatchBacklog with a cause, unless it has ended.
func (s *Rounds) CancelBacklog(w *Wait, cause error) (a Acts) {
	s.end(w, cause, &a)
	return a
}

// Awaits reports whether a read waits for a transaction's commit at a participant. If none does, the caller
// may skip Update.
func (s *Rounds) Awaits(participant string, id txn.TxID) bool {
	return slices.ContainsFunc(s.watchers[participant], func(w *Wait) bool { return w.owed[branch{participant, id}] })
}

// Update reports the state of a commit after its delivery has failed or may have ended. It only ends waits:
// it neither reads Config nor changes a hold, so the caller's own state may be in the middle of a change.
func (s *Rounds) Update(participant string, c Commit) (a Acts) {
	b := branch{participant, c.ID}
	for _, w := range slices.Clone(s.watchers[participant]) {
		if !w.owed[b] {
			continue
		}
		switch c.State {
		case NotOwed:
			if delete(w.owed, b); len(w.owed) == 0 {
				s.end(w, nil, &a)
			}
		case Failing:
			s.end(w, c.failure(), &a)
		}
	}
	return a
}

// watch makes w wait for a database's commits up to a position. It fails w at once if one of them is not
// expected to arrive.
func (s *Rounds) watch(w *Wait, db Database, position uint64, a *Acts) {
	if s.watchers == nil {
		s.watchers = map[string][]*Wait{}
	}
	w.database, w.owed = db, map[branch]bool{}
	var obstacle error
	for _, name := range db {
		s.watchers[name] = append(s.watchers[name], w)
		backlog := s.Backlog(name)
		for c := range backlog.Commits {
			switch {
			case c.State == Unresolved:
				obstacle = errUnresolved
			case c.State == NotOwed || c.Index > position:
			case c.State == Failing:
				obstacle = c.failure()
			default:
				w.owed[branch{name, c.ID}] = true
			}
			if obstacle != nil {
				break // the backlog of a participant that is down can be long
			}
		}
		if backlog.RestoredOrphans {
			obstacle = errRestoredOrphans
		}
	}
	if obstacle != nil || len(w.owed) == 0 {
		s.end(w, obstacle, a)
	}
}

// end is the only function that ends a wait. The first result stands.
func (s *Rounds) end(w *Wait, err error, a *Acts) {
	if w.ended {
		return
	}
	w.ended, w.err = true, err
	a.Ended = append(a.Ended, w)
	s.backlogs = without(s.backlogs, w)
	for _, name := range w.database {
		s.watchers[name] = without(s.watchers[name], w)
	}
}
