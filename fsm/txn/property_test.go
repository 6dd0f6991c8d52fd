package txn_test

import (
	"reflect"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/fsm/txn/txntest"
)

// TestAnyCommandsKeepTheRules applies random valid and invalid commands to one transaction. After each it
// checks:
//
//   - A decision never changes (R1).
//   - The returned work is exactly what has become pending, so normal operation and recovery agree (R13).
//   - The state passes Check: for example, a decided transaction finishes exactly when delivery ends (R10).
//   - An error changes nothing, and Step never modifies its input.
//   - Step is deterministic (R12) and idempotent (R11).
//   - Resolve only ends a delivery or marks damage as handled, and cannot be changed (R10).
//   - Only an operator decides a transaction whose decision a restore may have lost (R15).
func TestAnyCommandsKeepTheRules(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		id := txntest.NewID(txntest.Beginning, 1)
		at := txn.At{Cluster: txn.Cluster{Epoch: 1, Now: txntest.Beginning}}
		var state *txn.Transaction
		for range rapid.IntRange(1, 30).Draw(t, "steps") {
			at = nextEntry(t, at)
			c := anyCommand(t, id)
			before := deepCopy(state)

			next, due, err := txn.Step(at, state, c)
			txntest.CheckStep(t, state, next, due, err)
			if !reflect.DeepEqual(state, before) {
				t.Fatalf("%T changed the state that it was given", c)
			}
			twin, twinDue, twinErr := txn.Step(at, before, c)
			if !reflect.DeepEqual(twin, next) || !reflect.DeepEqual(twinDue, due) || (twinErr == nil) != (err == nil) {
				t.Fatalf("%T gave two answers", c)
			}
			if err == nil {
				if again, due, err := txn.Step(at, next, c); again != next || due != nil {
					t.Fatalf("%T again changed something: %+v, %v", c, again, err)
				}
			}
			checkFinished(t, state, next)
			checkResolve(t, state, next, c)
			checkLostDecision(t, at, state, next, c)
			state = next
		}
	})
}

// checkLostDecision checks that only an operator decides a transaction that may have an earlier, lost decision.
func checkLostDecision(t *rapid.T, at txn.At, prev, next *txn.Transaction, c txn.Command) {
	lost := prev == nil && at.Lost(c.Transaction()) || prev != nil && at.Held(prev)
	_, operator := c.(txn.Arbitrate)
	if lost && next != prev && !operator {
		t.Fatalf("%T changed a transaction whose decision may be lost: %+v -> %+v", c, prev, next)
	}
	expired := prev == nil && c.Transaction().Time() < at.Horizon
	if operator && next != prev && !lost && !expired {
		t.Fatalf("an operator decided a transaction that was not in doubt: %+v -> %+v", prev, next)
	}
}

// checkResolve checks that only a Resolve resolves a branch, only once, and only if the branch is pending or
// damaged. The participant's receipt must not change.
func checkResolve(t *rapid.T, prev, next *txn.Transaction, c txn.Command) {
	if prev == nil || next == prev {
		return
	}
	resolve, operator := c.(txn.Resolve)
	for i := range prev.Branches {
		was, is := prev.Branches[i], next.Branches[i]
		switch {
		case is.Resolved == was.Resolved:
			if operator && i+1 == resolve.Branch {
				t.Fatalf("Resolve changed the state but not its branch: %+v", is)
			}
		case !operator || resolve.Branch != i+1 || is.Resolved != resolve.As || was.Resolved != txn.Undecided:
			t.Fatalf("%T changed %+v to %+v", c, was, is)
		case !was.Owed() && !was.Receipt.Heuristic():
			t.Fatalf("there was nothing to be resolved: %+v", was)
		}
		if operator && is.Receipt != was.Receipt || operator && is.Owed() && !was.Owed() {
			t.Fatalf("Resolve changed the receipt or restarted delivery: %+v -> %+v", was, is)
		}
	}
	if operator && !prev.State.Decided() {
		t.Fatalf("resolved before the decision: %+v", next)
	}
}

// checkFinished checks that a finished transaction changes only if it is a tombstone that adopts branches (R4),
// or if an operator resolves its damage.
func checkFinished(t *rapid.T, prev, next *txn.Transaction) {
	if prev == nil || !prev.State.Finished() || next == prev {
		return
	}
	if prev.Troubled() && next.State == prev.State && next.Finished == prev.Finished {
		return
	}
	if !prev.Tombstone() || len(prev.Branches) != 0 || next.State != txn.Aborting {
		t.Fatalf("a finished transaction changed: %+v -> %+v", prev, next)
	}
}

func nextEntry(t *rapid.T, at txn.At) txn.At {
	at.Index++
	at.Now = at.Now.Add(time.Duration(rapid.Int64Range(0, int64(time.Minute)).Draw(t, "later")))
	if rapid.IntRange(0, 9).Draw(t, "new leader") == 0 {
		at.Epoch++
	}
	if rapid.IntRange(0, 19).Draw(t, "retention") == 0 {
		at.Horizon = at.Now
	}
	if rapid.IntRange(0, 19).Draw(t, "restore") == 0 {
		var err error
		if at.Cluster, err = at.Reopen(txn.Restored{Epoch: at.Epoch + 1, Until: at.Now.Add(txn.MaxSkew)}); err != nil {
			t.Fatal(err)
		}
	}
	return at
}

// anyCommand draws a command. Some are nonsense on purpose: Step must refuse them.
func anyCommand(t *rapid.T, id txn.TxID) txn.Command {
	switch rapid.IntRange(0, 9).Draw(t, "command") {
	case 0:
		interactive := rapid.Bool().Draw(t, "interactive")
		c := txn.Stage{ID: id, Interactive: interactive, Timeout: time.Second}
		if !interactive || rapid.IntRange(0, 9).Draw(t, "absurd") == 0 {
			c.Branches = anyBranches(t)
		}
		return c
	case 1:
		b := anyBranch(t)
		b.External = rapid.Bool().Draw(t, "external")
		return txn.Enlist{ID: id, Branch: b}
	case 2:
		c := txn.Prepare{ID: id, CommitBranches: rapid.IntRange(0, 3).Draw(t, "branches to commit")}
		if rapid.Bool().Draw(t, "adds") {
			c.Branches = anyBranches(t)
		}
		for range rapid.IntRange(0, 3).Draw(t, "votes") {
			c.Votes = append(c.Votes, txn.BranchVote{Branch: anyBranchNumber(t), Vote: txn.Vote(rapid.IntRange(0, 3).Draw(t, "vote"))})
		}
		return c
	case 3:
		c := txn.Decide{ID: id, Decision: txn.Commit}
		for range rapid.IntRange(0, 2).Draw(t, "read-only branches") {
			c.ReadOnly = append(c.ReadOnly, anyBranchNumber(t))
		}
		return c
	case 4:
		c := txn.Decide{ID: id, Decision: txn.Abort, Reason: txn.Reason{Code: txn.ReasonTimeout}}
		if rapid.IntRange(0, 3).Draw(t, "takes over") == 0 {
			c.Branches = anyBranches(t)
		}
		return c
	case 5:
		return txn.Presume{ID: id}
	case 6:
		return txn.Arbitrate{ID: id, Decision: txn.Decision(rapid.IntRange(1, 2).Draw(t, "decision")), Detail: "ann"}
	case 7, 8:
		return txn.Resolve{ID: id, Branch: anyBranchNumber(t), As: txn.Decision(rapid.IntRange(1, 2).Draw(t, "as"))}
	default:
		c := txn.Acknowledge{ID: id}
		for range rapid.IntRange(0, 4).Draw(t, "receipts") {
			c.Receipts = append(c.Receipts, txn.BranchReceipt{Branch: anyBranchNumber(t), Receipt: txn.Receipt(rapid.IntRange(0, 4).Draw(t, "receipt"))})
		}
		return c
	}
}

func anyBranchNumber(t *rapid.T) int {
	return rapid.SampledFrom([]int{1, 1, 2, 2, 3, 4, 0}).Draw(t, "branch")
}

func anyBranches(t *rapid.T) (list []txn.Branch) {
	for range rapid.IntRange(0, 3).Draw(t, "branches") {
		list = append(list, anyBranch(t))
	}
	return list
}

func anyBranch(t *rapid.T) txn.Branch {
	participant := rapid.SampledFrom([]string{"bank", "shop", "hotel", "audit"}).Draw(t, "participant")
	return txn.NewBranch(participant, []byte(rapid.SampledFrom([]string{"", "+1", "-1"}).Draw(t, "payload")))
}

func deepCopy(t *txn.Transaction) *txn.Transaction {
	if t == nil {
		return nil
	}
	c := *t
	c.Branches = append([]txn.Branch(nil), t.Branches...)
	for i, b := range c.Branches {
		if b.Payload != nil {
			c.Branches[i].Payload = append([]byte{}, b.Payload...)
		}
	}
	return &c
}
