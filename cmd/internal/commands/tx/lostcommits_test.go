package tx

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

func stampAt(epoch, index uint64) *decreev1.Stamp {
	return &decreev1.Stamp{Epoch: epoch, Index: index, Time: timestamppb.New(time.Unix(int64(index), 0))}
}

// lostAtOrders returns a commit that "orders" has lost and "stock" still has.
func lostAtOrders(txid, batch string, index uint64) *decreev1.Transaction {
	return &decreev1.Transaction{
		Txid: txid, Batch: batch, State: decreev1.State_STATE_COMMITTED, Staged: stampAt(1, 1), Decided: stampAt(1, index),
		Branches: []*decreev1.Branch{
			{Number: 1, Participant: "stock", Receipt: decreev1.Receipt_RECEIPT_DONE},
			{Number: 2, Participant: "orders", Receipt: decreev1.Receipt_RECEIPT_HEURISTIC_ABORT},
		},
	}
}

func leaderWith(damaged int, loads ...*decreev1.Load) *decreev1.View {
	return &decreev1.View{Status: &decreev1.StatusResponse{Damaged: uint64(damaged)}, Loads: loads}
}

func TestLostCommitsAreInDecisionOrderWithoutBatches(t *testing.T) {
	aborted, resolved := lostAtOrders("aborted", "", 2), lostAtOrders("resolved", "", 2)
	aborted.State, aborted.Branches[1].Receipt = decreev1.State_STATE_ABORTED, decreev1.Receipt_RECEIPT_HEURISTIC_HAZARD
	resolved.Branches[0].Receipt, resolved.Branches[1].Resolved = decreev1.Receipt_RECEIPT_HEURISTIC_HAZARD, decreev1.Outcome_OUTCOME_COMMITTED
	damaged := []*decreev1.Transaction{
		lostAtOrders("z", "", 3), lostAtOrders("y", "y", 5), lostAtOrders("x", "x", 5), aborted, resolved,
		lostAtOrders("d", "x", 5), lostAtOrders("c", "y", 5), lostAtOrders("b", "x", 5), lostAtOrders("a", "", 9),
	}
	for participant, want := range map[string]string{"orders": "z b d c a", "stock": "resolved", "": "resolved z b d c a", "other": ""} {
		found := findLostCommits(damaged, leaderWith(len(damaged)), participant)
		var txids []string
		for _, c := range found.Commits {
			txids = append(txids, c.TxID)
		}
		if got := strings.Join(txids, " "); got != want || len(found.Warnings) > 0 || strings.Contains(want, "z") != slices.Equal(found.Batches, []string{"x", "y"}) {
			t.Errorf("at %q: got %q, want %q: %+v", participant, got, want, found)
		}
	}
}

func TestLostCommitsSayWhatIsUnknown(t *testing.T) {
	whole, forgotten, undecided := lostAtOrders("whole", "", 5), lostAtOrders("forgotten", "", 30), lostAtOrders("undecided", "", 31)
	whole.Key, whole.Branches[0].Result, whole.Branches[1].Result = "k1", []byte{0xff}, []byte(`{"id":12345678901234567890}`)
	forgotten.BranchesUnknown, forgotten.Decided.Epoch = true, 2
	undecided.Key, undecided.Decided.Epoch, undecided.Branches[1].Receipt = "k3", 2, decreev1.Receipt_RECEIPT_HEURISTIC_HAZARD
	later := lostAtOrders("later", "", 41) // It spans an ordinary election.
	later.Staged, later.Decided.Epoch = stampAt(2, 40), 3
	leader := leaderWith(4)
	leader.Status.Restoration = &decreev1.Restoration{LostSince: stampAt(1, 10).GetTime(), LostUntil: stampAt(1, 20).GetTime()}
	found := findLostCommits([]*decreev1.Transaction{whole, forgotten, undecided, later}, leader, "")

	_, rows := found.table()
	for i, want := range []struct{ row, json string }{
		{"1|orders|k1|stock: \xff; orders: {\"id\":12345678901234567890}", `"certain":true}],"results":{"orders":{"id":12345678901234567890},"stock":"/w=="}}`},
		{"?|orders|(unknown)|(unknown)", `"results":{},"unknown":["order","results","key"]}`},
		{"?|orders (maybe)|k3|(unknown)", `"certain":false}],"results":{},"unknown":["order","results"]}`},
		{"4|orders||", `"results":{}}`},
	} {
		text, err := json.Marshal(found.Commits[i])
		if row := strings.Join(slices.Delete(rows[i], 1, 3), "|"); row != want.row || err != nil || !strings.HasSuffix(string(text), want.json) {
			t.Errorf("got %q and %s (%v), want %q", row, text, err, want)
		}
	}
}

func TestLostCommitsWarnIfTheListMayBeIncomplete(t *testing.T) {
	limited := leaderWith(9)
	limited.Status.Caller = &decreev1.Caller{Limited: true}
	for want, leader := range map[string]*decreev1.View{
		"":                              leaderWith(1, &decreev1.Load{Participant: "stock", CheckingCommits: true}),
		"the leader could not be asked": nil,
		"behind the leader":             leaderWith(2),
		"the access file":               limited,
		"still checking orders":         leaderWith(1, &decreev1.Load{Participant: "orders", CheckingCommits: true}),
		"cannot check orders: refused":  leaderWith(1, &decreev1.Load{Participant: "orders", CommitCheckError: "check commits: refused"}),
	} {
		got := findLostCommits([]*decreev1.Transaction{lostAtOrders("a", "", 2)}, leader, "orders").Warnings
		if len(got) != min(1, len(want)) || !strings.Contains(strings.Join(got, ""), want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	if got := findLostCommits([]*decreev1.Transaction{lostAtOrders("x", "x", 2)}, leaderWith(1), "").Warnings; len(got) != 1 || !strings.HasSuffix(got[0], "decree tx show x") {
		t.Errorf("for a batch without members, got %q", got)
	}
}
