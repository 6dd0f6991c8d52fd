package transport

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apierr"
)

func (l *testLog) restore() {
	l.epoch++
	if err := l.machine.Reopen(txn.Restored{Epoch: l.epoch, Until: l.machine.Cluster().Now.Add(time.Minute)}); err != nil {
		l.t.Fatal(err)
	}
}

func TestEveryoneSeesAHaltButOnlyTheirOwnEvidence(t *testing.T) {
	c, n, _ := grantCluster(t, shopScope, "")
	for _, name := range []string{"orders", "payroll"} {
		n.log.apply(txn.ReportFinding{Halt: true, Finding: txn.Finding{Participant: name, Commits: 1, Newest: txid(t), LostSince: 1}})
	}
	for who, want := range map[string]string{"operator/root": "orders,payroll", "reader/shop": "orders,", "client/web": ","} {
		s, err := decreev1.NewClusterClient(c.dial(n, who)).Status(t.Context(), &decreev1.StatusRequest{})
		var names []string
		for _, f := range s.GetLostLog().GetFindings() {
			names = append(names, f.GetParticipant())
		}
		if !s.GetLostLog().GetHalted() || strings.Join(names, ",") != want {
			t.Errorf("%s sees %v, %v", who, s.GetLostLog(), err)
		}
	}
	_, err := decreev1.NewTransactionsClient(c.dial(n, "client/web")).Get(t.Context(), &decreev1.GetRequest{Txid: txid(t).String()})
	if apierr.ReasonOf(err) != apierr.ReasonLost {
		t.Errorf("Get of an unknown txid returned %v", err)
	}
}

func TestRecoveredCommitsAreListedAndPlaceholdersStayLost(t *testing.T) {
	c := newSecuredCluster(t)
	n := c.leaderNode("n1")
	now, held := n.log.machine.Cluster().Now, txid(t)
	n.log.restore()
	n.log.apply(txn.Adopt{ID: held, Hold: true})
	for i := range maxPage + 5 {
		n.log.apply(txn.Adopt{ID: txn.KeyedID(txn.Owner{}, fmt.Sprint(i), now)})
	}
	conn, seen := c.dial(n, "operator/ada"), 0
	for req := (&decreev1.ListRecoveredCommitsRequest{}); ; {
		page, err := decreev1.NewRecoveryClient(conn).ListRecoveredCommits(t.Context(), req)
		if err != nil {
			t.Fatal(err)
		}
		if seen, req.PageToken = seen+len(page.GetCommits()), page.GetNextPageToken(); req.PageToken == "" {
			break
		}
	}
	if seen != maxPage+5 {
		t.Errorf("listed %d commits, want %d", seen, maxPage+5)
	}
	api := decreev1.NewTransactionsClient(conn)
	if _, err := api.Get(t.Context(), &decreev1.GetRequest{Txid: held.String()}); apierr.ReasonOf(err) != apierr.ReasonLost {
		t.Errorf("Get of a placeholder returned %v", err)
	}
	if runs, err := api.List(t.Context(), &decreev1.ListRequest{Key: "7"}); err != nil || len(runs.GetTransactions()) != 1 || runs.GetTransactions()[0].GetKey() != "7" {
		t.Errorf("the runs of an adopted key are %v, %v", runs, err)
	}
	heldRun := txn.KeyedID(txn.Owner{}, "held", now)
	n.log.apply(txn.Adopt{ID: heldRun, Hold: true})
	_, err := api.List(t.Context(), &decreev1.ListRequest{Key: "held"})
	if info, _ := apierr.InfoOf(status.Convert(err)); info.GetReason() != apierr.ReasonKeysLost || info.GetMetadata()[apierr.MetadataFirstTxID] != heldRun.String() {
		t.Errorf("the list of a held key returned %v", err)
	}
	if open, err := api.List(t.Context(), &decreev1.ListRequest{States: []decreev1.State{decreev1.State_STATE_ACTIVE}}); err != nil || len(open.GetTransactions()) > 0 {
		t.Errorf("the open transactions are %v, %v", open, err)
	}
}

func TestAnAbortIsNotReplayedOverAForgottenCommit(t *testing.T) {
	log := newSecuredCluster(t).leaderNode("n1").log
	m := log.machine
	log.register("a")
	s := coordinator.Submission{Key: "order-4711", Branches: []txn.Branch{txn.NewBranch("a", nil)}}
	first, second := txn.KeyedID(s.Owner, s.Key, m.Cluster().Now), txn.KeyedID(s.Owner, s.Key, m.Cluster().Now.Add(time.Second))
	log.apply(txn.Stage{ID: first, Key: s.Key, Branches: s.Branches, Timeout: time.Second})
	log.restore()
	log.apply(fsm.Audited{Who: "ada", Action: "decide", Command: txn.Arbitrate{ID: first, Decision: txn.Abort}})
	log.apply(fsm.Audited{Who: "ada", Action: "accept keys", Command: fsm.AcceptKeys{}})
	log.apply(txn.Adopt{ID: second})
	call := &submitCall{server: &transactions{Server: &Server{cfg: Config{Machine: m}}}, submission: s}
	if r, ok := call.fromState(); ok {
		t.Errorf("replayed %v", r)
	}
	info, _ := apierr.InfoOf(status.Convert(apierr.Status(txn.ForgottenRunError{ID: second, Committed: true}, "")))
	if info.GetReason() != apierr.ReasonKeysLost || len(info.GetMetadata()) != 2 || info.GetMetadata()[apierr.MetadataFirstOutcome] != "committed" || info.GetMetadata()[apierr.MetadataFirstTxID] != second.String() {
		t.Errorf("the error's details are %v", info)
	}
}
