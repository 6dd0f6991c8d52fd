package readhold

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

var start = time.Unix(1_700_000_000, 0)

func txid(n int) txn.TxID { return txn.TxID{14: byte(n >> 8), 15: byte(n)} }

// roundsAt returns rounds with a fixed applied index, in which every participant has the same backlog.
func roundsAt(index uint64, commits ...Commit) *Rounds {
	return &Rounds{Config: Config{
		AppliedIndex: func() uint64 { return index },
		Backlog:      func(string) Backlog { return Backlog{Commits: slices.Values(commits)} },
	}}
}

func TestReadsOfOneRoundShareAHoldOnlyIfTheyKnowTheSameNames(t *testing.T) {
	s := roundsAt(7)
	first, _ := s.Join([]Database{{"a"}}, start)
	s.Join([]Database{{"a"}, {"b"}}, start)
	s.Join([]Database{{"a", "alias"}, {"b"}}, start)
	if _, err := s.Leave(first.Holds[0], start); err != nil {
		t.Fatal(err)
	}
	if a, want := s.Tick(start), []string{"a", "b", "a", "alias"}; !slices.Equal(a.Hold, want) || a.Position != 7 {
		t.Errorf("the round holds %v after %d, want %v after 7", a.Hold, a.Position, want)
	}
}

func TestFirstFailingCommitIsReportedWithoutItsTxid(t *testing.T) {
	s := roundsAt(7,
		Commit{ID: txid(1), State: Failing, Index: 1, Error: txid(1).String() + " is busy"},
		Commit{ID: txid(2), State: Failing, Index: 2, Error: "disk full"})
	if w, _ := s.WatchBacklog(Database{"a"}, start); w.Err() == nil || !strings.HasSuffix(w.Err().Error(), ": TXID is busy") {
		t.Errorf("got %v", w.Err())
	}
}

// The log is applied concurrently, so a backlog can be newer than the index that was read just before it.
func TestCommitsAfterThePositionAreNotAwaited(t *testing.T) {
	s := roundsAt(7, Commit{ID: txid(1), State: Owed, Index: 8}, Commit{ID: txid(2), State: Failing, Index: 9})
	r, _ := s.Join([]Database{{"a"}}, start)
	if ready := &r.Holds[0].Ready; !ready.Ended() || ready.Err() != nil {
		t.Errorf("ended = %t with the error %v, want a success", ready.Ended(), ready.Err())
	}
}

func TestExpiredHoldDoesNotAffectTheNextRound(t *testing.T) {
	s := roundsAt(7)
	late, _ := s.Join([]Database{{"a"}}, start)
	next, _ := s.Join([]Database{{"a"}}, start)
	s.Tick(start.Add(MaxHold))
	now := start.Add(2 * MaxHold)
	if s.Tick(now); !next.Started.Ended() {
		t.Fatal("the next round has not started")
	}
	if a, err := s.Leave(late.Holds[0], now); !errors.Is(err, errHoldExpired) || len(a.Release) != 0 {
		t.Errorf("leaving the expired hold released %v and returned %v", a.Release, err)
	}
}
