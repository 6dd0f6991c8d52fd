package txn

import (
	"reflect"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// Whatever the participants show, and in whatever order with the decision, the state stays valid and no proof is dropped.
func TestFoundBranchesAreOwedOrDamaged(t *testing.T) {
	const now = Time(time.Hour)
	id := KeyedID(Owner{}, "order-1", now)
	branches := []Branch{NewBranch("a", nil), NewBranch("b", nil)}
	foundBranches := rapid.SliceOfN(rapid.Custom(func(t *rapid.T) FoundBranch {
		return FoundBranch{
			Participant: rapid.SampledFrom([]string{"a", "b", "c"}).Draw(t, "participant"),
			Number:      rapid.IntRange(1, 4).Draw(t, "number"), Ended: Decision(rapid.IntRange(0, 2).Draw(t, "ended")),
		}
	}), 0, 3)
	rapid.Check(t, func(t *rapid.T) {
		at := At{Cluster: Cluster{Epoch: 1, Now: now}, Index: 1}
		var tx *Transaction
		if first := rapid.SampledFrom([]Command{nil, Presume{ID: id}, Stage{ID: id, Branches: branches}, Stage{ID: id, Interactive: true}}).Draw(t, "first"); first != nil {
			tx, _, _ = Step(at, nil, first)
		}
		at.Epoch, at.Restored = 2, Restored{Epoch: 2, Until: now}
		for range 8 {
			at.Index++
			n := rapid.IntRange(1, 4).Draw(t, "branch")
			c := rapid.SampledFrom([]Command{
				Adopt{ID: id, Hold: true, Found: foundBranches.Draw(t, "held")}, Adopt{ID: id, Found: foundBranches.Draw(t, "found")},
				Arbitrate{ID: id, Decision: Abort}, AbortHeld{ID: id},
				Acknowledge{ID: id, Receipts: []BranchReceipt{{Branch: n, Receipt: Done}}}, Resolve{ID: id, Branch: n, As: Abort},
			}).Draw(t, "command")
			next, _, err := Step(at, tx, c)
			if err != nil {
				continue
			}
			if err := next.Check(); err != nil {
				t.Fatalf("%+v: %v", next, err)
			}
			if again, _, _ := Step(at, next, c); !reflect.DeepEqual(again, next) {
				t.Fatalf("a repeat changed %+v to %+v", next, again)
			}
			if tx != nil && (tx.State.Decided() && next.Decision() != tx.Decision() || !tx.State.Finished() && Precedes(next, tx)) {
				t.Fatalf("%+v went back to %+v", tx, next)
			}
			if adopt, ok := c.(Adopt); ok {
				checkFound(t, tx, next, adopt.Found)
			}
			tx = next
		}
	})
}

func checkFound(t *rapid.T, prev, next *Transaction, found []FoundBranch) {
	if slices.ContainsFunc(found, next.contradicts) && !slices.ContainsFunc(next.Branches, Branch.committed) {
		t.Fatalf("%+v hides a commit", next)
	}
	if slices.ContainsFunc(found, next.contradicts) && next.Troubled() && !next.BlocksKey(Owner{}, "order-1") {
		t.Fatalf("%+v does not block its key", next)
	}
	if prev == nil && len(found) > 0 {
		f := found[0]
		owed, damaged := !next.State.Decided() || f.Ended == Undecided, next.State.Decided() && f.Ended == Abort
		if b := next.Branches[f.Number-1]; b.Participant != f.Participant || b.Owed() != owed || b.troubled() != damaged {
			t.Fatalf("%+v became %+v", f, b)
		}
	}
}
