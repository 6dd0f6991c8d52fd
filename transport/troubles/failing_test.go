package troubles

import (
	"slices"
	"strings"
	"testing"
	"time"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

func TestManyDamagedBranchesBecomeOneTrouble(t *testing.T) {
	lost := func(name string) []*decreev1.Transaction {
		return []*decreev1.Transaction{{Txid: "id", Branches: []*decreev1.Branch{
			{Participant: "healthy", Receipt: decreev1.Receipt_RECEIPT_DONE}, {Participant: name, Receipt: decreev1.Receipt_RECEIPT_HEURISTIC_ABORT},
		}}}
	}
	found := Damages(append(slices.Repeat(lost("shop"), 499), lost("bank")...), true)
	if len(found) != 2 || !strings.HasPrefix(found[0].Problem, "At least 499 transactions are damaged at shop") || !strings.HasPrefix(found[1].Problem, "bank rolled back or lost") {
		t.Errorf("%+v", found)
	}
}

// An operator applies the listed changes again, so the list must not include damage at other participants.
func TestRemedyForLostCommitsListsOnlyTheParticipantsOwnBranches(t *testing.T) {
	lost := &decreev1.Transaction{Txid: "id", Branches: []*decreev1.Branch{{Participant: "shop", Receipt: decreev1.Receipt_RECEIPT_HEURISTIC_ABORT}}}
	found := Damages(slices.Repeat([]*decreev1.Transaction{lost}, 20), false)
	if len(found) != 1 || !strings.HasPrefix(found[0].Remedy, "List them with decree delivery list --participant shop --state damaged,") {
		t.Errorf("%+v", found)
	}
}

func TestLostCommitsAreCountedWithoutTheirBatches(t *testing.T) {
	lost := func(txid string) *decreev1.Transaction {
		return &decreev1.Transaction{Txid: txid, Batch: "batch", State: decreev1.State_STATE_COMMITTED, Branches: []*decreev1.Branch{
			{Participant: "shop", Receipt: decreev1.Receipt_RECEIPT_HEURISTIC_ABORT},
		}}
	}
	found := Damages([]*decreev1.Transaction{lost("batch"), lost("a"), lost("b"), lost("c")}, false)
	if len(found) != 1 || !strings.HasPrefix(found[0].Problem, "3 transactions are damaged at shop") ||
		!strings.HasPrefix(found[0].Remedy, "List them with decree tx lost-commits --participant shop,") {
		t.Errorf("%+v", found)
	}
}

func TestFormerPrimaryNamesItsRemedy(t *testing.T) {
	found := outageTrouble(&decreev1.Participant{Name: "shop", Driver: "postgres"},
		"connect: the server is not the current primary: it reports timeline 1, which was replaced by timeline 2; point the DSN at", "", time.Time{}, time.Now())
	if !strings.HasSuffix(found.Problem, "replaced by timeline 2.") || !strings.HasSuffix(found.Remedy, "decree participant accept-server shop --reason TEXT") {
		t.Errorf("%+v", found)
	}
}

func TestAPauseNamesTheServersAndTheParticipantToCorrect(t *testing.T) {
	found := Diagnose(withStock(&decreev1.Load{
		CommitCheckError: "two servers are writable (it was using timeline 1, and found timeline 2); make the DSN of audit lead only",
	})).Troubles
	if len(found) != 1 || !strings.HasSuffix(found[0].Problem, "and found timeline 2).") || !strings.Contains(found[0].Remedy, "accept-server audit") {
		t.Errorf("got %+v", found)
	}
}

func TestUnreachableDatabaseIsNotReportedAsHavingItsCommits(t *testing.T) {
	for want, waiting := range map[string]string{
		"Transactions that use it abort. decree checks":    "",
		"2 transactions are waiting for it. decree checks": "2 transactions are waiting for it.",
	} {
		if got := outageEffect(&decreev1.Participant{Driver: "mysql"}, waiting); !strings.HasPrefix(got, want) {
			t.Errorf("got %q, want it to begin with %q", got, want)
		}
	}
}

func TestUnresolvedBranchIsNotLeftToBeEndedByHand(t *testing.T) {
	for example, byHand := range map[string]bool{"it belongs to another group": true, "it was lost (run decree tx decide)": false} {
		found := leftPrepared(&decreev1.Load{LeftPrepared: 1, LeftPreparedExample: example})
		if strings.Contains(found.Remedy, "commit or roll back") != byHand {
			t.Errorf("%s: %s", example, found.Remedy)
		}
	}
}
