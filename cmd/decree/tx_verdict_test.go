package main

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// What is proven here: of a transaction that is stuck, tx show says first who is waited for and
// since when, whether anything is lost, and what to do, and tx list says who.

func TestAStuckTransactionIsTold(t *testing.T) {
	c := startCluster(t)
	leader, _ := c.leader(0, nil)
	c.hold(leader, "after-decision")
	defer c.release(leader, "after-decision")
	txid := mustTxID(t)
	told := make(chan error, 1)
	go func() {
		_, err := c.Client.Submit(t.Context(), client.Transaction{TxID: txid, Wait: client.WaitDecision, Branches: []client.Branch{
			client.JSON("bank-a", add("alice", 1)), client.JSON("bank-b", add("bob", 1)),
		}})
		told <- err
	}()
	c.awaitHeld(leader, "after-decision")
	if err := c.banks["bank-b"].Kill(); err != nil {
		t.Fatal(err)
	}
	c.release(leader, "after-decision")
	if err := <-told; err != nil {
		t.Fatal(err)
	}
	all := strings.Join(c.Endpoints(), ",")
	first := ""
	await(t, "bank-a to have committed", func() bool {
		first, _, _ = strings.Cut(run(t, nil, "", "tx", "show", txid, "--endpoints", all).stdout, "\n")
		return strings.HasPrefix(first, "bank-b has not answered for ") && strings.Contains(first, "bank-a has committed")
	})
	if !strings.HasSuffix(first, "connection refused. Nothing is lost: bank-a has committed. Start bank-b; decree goes on by itself.") {
		t.Error(first)
	}
	await(t, "the list to say so too", func() bool {
		listed := run(t, nil, "", "tx", "list", "--endpoints", all).stdout
		return strings.Contains(listed, "committing") && strings.Contains(listed, "bank-b has not answered for ")
	})
}

func TestVerdict(t *testing.T) {
	at := func(ago time.Duration) *decreev1.Stamp {
		return &decreev1.Stamp{Index: 1, Time: timestamppb.New(time.Unix(1_000_000, 0).Add(-ago))}
	}
	branch := func(name string, vote decreev1.Vote, receipt decreev1.Receipt, failure string) *decreev1.Branch {
		return &decreev1.Branch{Participant: name, Vote: vote, Receipt: receipt, LastError: failure}
	}
	const (
		yes, open    = decreev1.Vote_VOTE_COMMIT, decreev1.Vote_VOTE_UNSPECIFIED
		owed, done   = decreev1.Receipt_RECEIPT_UNSPECIFIED, decreev1.Receipt_RECEIPT_DONE
		refused      = `commit 1/1: connection error: desc = "transport: Error while dialing: dial tcp 127.0.0.1:1: connect: connection refused" (Unavailable)`
		missingRight = "commit 01a2a865-c0f8-79ff-b06f-6399b70f3348/1: missing right"
	)
	for _, tt := range []struct {
		state    decreev1.State
		branches []*decreev1.Branch
		want     string
	}{
		{decreev1.State_STATE_PREPARING, []*decreev1.Branch{branch("a", yes, owed, ""), branch("b", open, owed, "")}, "The vote of b is awaited, for 9m. Nothing is changed yet."},
		{decreev1.State_STATE_COMMITTING, []*decreev1.Branch{branch("a", yes, done, ""), branch("b", yes, owed, refused)}, "b has not answered for 8m: connection refused. Nothing is lost: a has committed. Start b; "},
		{decreev1.State_STATE_ABORTING, []*decreev1.Branch{branch("b", yes, owed, missingRight)}, "b has not rolled back for 8m: missing right. Nothing is lost: the decision to abort stands. Mend b; "},
		{decreev1.State_STATE_COMMITTING, []*decreev1.Branch{branch("a", yes, owed, "")}, "a is still to confirm the commit, for 8m. Nothing is lost"},
		{decreev1.State_STATE_COMMITTING, []*decreev1.Branch{branch("a", yes, done, "")}, ""},
		{decreev1.State_STATE_COMMITTED, []*decreev1.Branch{branch("a", yes, decreev1.Receipt_RECEIPT_HEURISTIC_ABORT, "")}, "a has rolled back what was to be committed. That change is lost there."},
	} {
		v := verdict(&decreev1.Transaction{State: tt.state, Branches: tt.branches, Staged: at(9 * time.Minute), Decided: at(8 * time.Minute)}, time.Unix(1_000_000, 0))
		if got := strings.TrimSpace(v.Problem + " " + v.Lost + " " + v.Remedy); !strings.HasPrefix(got, tt.want) || tt.want == "" && got != "" {
			t.Errorf("%s: %q, want %q", tt.state, got, tt.want)
		}
	}
}
