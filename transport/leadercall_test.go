// These tests check that a client gets one definite outcome from any node. Calls must reach the
// leader, be retried with the same txid after a leader change (R5, R11), never loop, and end in
// time with an error that claims no more than the node knows.
package transport

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apierr"
)

func TestFollowerForwardsUnderItsOwnTxID(t *testing.T) {
	w := &testNetwork{}
	leader := w.leader(t, "n1")
	follower := w.serve(t, "n2", nil)
	follower.node.believe("n1")

	answer, err := follower.client(t).Submit(t.Context(), submission())
	if err != nil {
		t.Fatal(err)
	}
	ids := leader.coordinator.ids()
	if len(ids) != 1 || answer.GetResult().GetTxid() != ids[0].String() {
		t.Errorf("leader ran %v, client got %s", ids, answer.GetResult().GetTxid())
	}
	if len(follower.coordinator.ids()) != 0 {
		t.Error("the follower's coordinator was asked")
	}
}

func TestEveryMutatingCallIsForwarded(t *testing.T) {
	w := &testNetwork{}
	w.leader(t, "n1")
	follower := w.serve(t, "n2", nil)
	follower.node.believe("n1")
	conn := follower.dial(t)
	c, p, n := decreev1.NewTransactionsClient(conn), decreev1.NewParticipantsClient(conn), decreev1.NewClusterClient(conn)
	id := txid(t).String()
	participant := &decreev1.Participant{Name: "bank-a", Driver: "fake"}
	for name, send := range map[string]func(ctx context.Context) error{
		"begin": func(ctx context.Context) error {
			_, err := c.Begin(ctx, &decreev1.BeginRequest{})
			return err
		},
		"enlist": func(ctx context.Context) error {
			_, err := c.Enlist(ctx, &decreev1.EnlistRequest{Txid: id, Branch: submission().GetBranches()[0]})
			return err
		},
		"commit": func(ctx context.Context) error {
			_, err := c.Commit(ctx, &decreev1.CommitRequest{Txid: id})
			return err
		},
		"abort": func(ctx context.Context) error {
			_, err := c.Abort(ctx, &decreev1.AbortRequest{Txid: id})
			return err
		},
		"inquire": func(ctx context.Context) error {
			_, err := c.Inquire(ctx, &decreev1.InquireRequest{Txid: id})
			return err
		},
		"put": func(ctx context.Context) error {
			_, err := p.Put(ctx, &decreev1.PutRequest{Participant: participant})
			return err
		},
		"delete": func(ctx context.Context) error {
			_, err := p.Delete(ctx, &decreev1.DeleteRequest{Name: "bank-a"})
			return err
		},
		"check": func(ctx context.Context) error {
			_, err := p.Check(ctx, &decreev1.CheckRequest{Name: "bank-a"})
			return err
		},
		"add node": func(ctx context.Context) error {
			_, err := n.AddNode(ctx, &decreev1.AddNodeRequest{Id: "n9"})
			return err
		},
		"remove node": func(ctx context.Context) error {
			_, err := n.RemoveNode(ctx, &decreev1.RemoveNodeRequest{Id: "n9"})
			return err
		},
		"transfer": func(ctx context.Context) error {
			_, err := n.TransferLeadership(ctx, &decreev1.TransferLeadershipRequest{})
			return err
		},
	} {
		if err := send(t.Context()); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// A leadership transfer deposes the leader that received it, before that node responds.
func TestLeaderChangeDoesNotCancelItsTransferCall(t *testing.T) {
	w := &testNetwork{}
	old := w.leader(t, "n1")
	follower := w.serve(t, "n2", nil)
	follower.follow("n1")
	old.node.transfer = func(ctx context.Context, _ string) error {
		follower.follow("n3")
		select { // Give a cancellation time to arrive over the connection.
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(100 * time.Millisecond):
			return nil
		}
	}
	n := decreev1.NewClusterClient(follower.dial(t))
	if _, err := n.TransferLeadership(t.Context(), &decreev1.TransferLeadershipRequest{}); err != nil {
		t.Error(err)
	}
}

// The first call to a new leader replaces the forwarding connection, before the old leader has responded.
func TestCallToTheNewLeaderDoesNotInterruptTheCallThatDeposedTheOld(t *testing.T) {
	for name, send := range map[string]func(context.Context, decreev1.ClusterClient) error{
		"transfer": func(ctx context.Context, c decreev1.ClusterClient) error {
			_, err := c.TransferLeadership(ctx, &decreev1.TransferLeadershipRequest{})
			return err
		},
		"remove": func(ctx context.Context, c decreev1.ClusterClient) error {
			_, err := c.RemoveNode(ctx, &decreev1.RemoveNodeRequest{Id: "n1"})
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := &testNetwork{}
			old, next, follower := w.leader(t, "n1"), w.leader(t, "n3"), w.serve(t, "n2", nil)
			follower.follow("n1")
			deposed, respond := make(chan struct{}), make(chan struct{})
			old.node.transfer = func(context.Context, string) error {
				close(deposed)
				<-respond
				return nil
			}
			next.node.transfer = func(context.Context, string) error {
				t.Error("the call was repeated at the new leader")
				return nil
			}
			old.node.removeNode, next.node.removeNode = old.node.transfer, next.node.transfer
			c, result := decreev1.NewClusterClient(follower.dial(t)), make(chan error, 1)
			go func() { result <- send(t.Context(), c) }()
			<-deposed
			follower.follow("n3")
			_, err := follower.client(t).Submit(t.Context(), submission())
			close(respond)
			if err := errors.Join(err, <-result); err != nil {
				t.Error(err)
			}
		})
	}
}

// The leader hangs like a paused process, and another is elected. The call is cancelled and sent to
// the new leader with the same txid.
func TestCallMovesFromALeaderThatHangs(t *testing.T) {
	w := &testNetwork{}
	old, next := w.leader(t, "n1"), w.serve(t, "n3", nil)
	arrived := make(chan struct{})
	old.coordinator.submit = func(ctx context.Context, _ coordinator.Submission) (coordinator.Result, error) {
		close(arrived)
		<-ctx.Done()
		return coordinator.Result{}, coordinator.ErrOutcomeUnknown
	}
	follower := w.serve(t, "n2", nil)
	follower.node.believe("n1")

	go func() {
		<-arrived
		next.coordinator.lead(true)
		next.node.believe("n3")
		follower.node.believe("") // an election
		follower.node.believe("n3")
	}()
	answer, err := follower.client(t).Submit(t.Context(), submission())
	if err != nil {
		t.Fatal(err)
	}
	if ids := append(old.coordinator.ids(), next.coordinator.ids()...); len(ids) != 2 || ids[0] != ids[1] ||
		answer.GetResult().GetTxid() != ids[0].String() {
		t.Errorf("one call ran as %v and was answered as %s", ids, answer.GetResult().GetTxid())
	}
}

// The leader is deposed during a call that it received directly, and forwards it with the same
// txid.
func TestDeposedLeaderForwardsItsCalls(t *testing.T) {
	w := &testNetwork{}
	old, next := w.leader(t, "n1"), w.serve(t, "n2", nil)
	next.coordinator.lead(true)
	next.node.believe("n2")
	old.coordinator.submit = func(context.Context, coordinator.Submission) (coordinator.Result, error) {
		old.coordinator.lead(false)
		old.node.believe("n2")
		return coordinator.Result{}, coordinator.ErrOutcomeUnknown
	}
	if _, err := old.client(t).Submit(t.Context(), submission()); err != nil {
		t.Fatal(err)
	}
	if a, b := old.coordinator.ids(), next.coordinator.ids(); len(a) != 1 || len(b) != 1 || a[0] != b[0] {
		t.Errorf("ran as %v, then as %v", a, b)
	}
}

// The leader's process dies in the middle of a call.
func TestCallSurvivesTheDeathOfTheLeader(t *testing.T) {
	w := &testNetwork{}
	old, next := w.leader(t, "n1"), w.serve(t, "n3", nil)
	follower := w.serve(t, "n2", nil)
	follower.node.believe("n1")
	died := make(chan struct{})
	old.coordinator.submit = func(ctx context.Context, _ coordinator.Submission) (coordinator.Result, error) {
		go func() {
			old.Abort()
			close(died)
		}()
		<-ctx.Done()
		return coordinator.Result{}, coordinator.ErrOutcomeUnknown
	}
	go func() {
		<-died
		next.coordinator.lead(true)
		next.node.believe("n3")
		follower.node.believe("n3")
	}()
	answer, err := follower.client(t).Submit(t.Context(), submission())
	if err != nil {
		t.Fatal(err)
	}
	if answer.GetResult().GetOutcome() != decreev1.Outcome_OUTCOME_COMMITTED || len(next.coordinator.ids()) != 1 {
		t.Errorf("got %v, the new leader ran %v", answer, next.coordinator.ids())
	}
}

// A leader that was restarted serves at another address.
func TestForwardingFindsARestartedLeader(t *testing.T) {
	w := &testNetwork{}
	first := w.leader(t, "n1")
	follower := w.serve(t, "n2", nil)
	follower.node.believe("n1")
	c := follower.client(t)
	if _, err := c.Submit(t.Context(), submission()); err != nil {
		t.Fatal(err)
	}
	first.Abort()
	w.leader(t, "n1")
	if _, err := c.Submit(t.Context(), submission()); err != nil {
		t.Fatal(err)
	}
}

// Two nodes each believe that the other is the leader.
func TestForwardingDoesNotLoop(t *testing.T) {
	w := &testNetwork{}
	a, b := w.serve(t, "n1", nil), w.serve(t, "n2", nil)
	a.node.believe("n2")
	b.node.believe("n1")
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	_, err := (&transactions{Server: a.Server}).Submit(ctx, submission())
	// The outcome is unknown if the deadline interrupted an attempt.
	if r := apierr.ReasonOf(err); r != apierr.ReasonNotLeader && r != apierr.ReasonOutcomeUnknown {
		t.Fatal(err)
	}
	if ran := append(a.coordinator.ids(), b.coordinator.ids()...); len(ran) != 0 {
		t.Errorf("ran %v", ran)
	}

	for _, hops := range []string{"1", "2", "-1", "nonsense"} {
		passedOn := metadata.AppendToOutgoingContext(t.Context(), "decree-hops", hops)
		_, err = b.client(t).Submit(passedOn, submission())
		wantReason(t, err, codes.Unavailable, apierr.ReasonNotLeader)
	}
}

// Even the leader rejects a call that was forwarded twice.
func TestLeaderRefusesASecondHop(t *testing.T) {
	w := &testNetwork{}
	leader := w.leader(t, "n1")
	c := leader.client(t)
	if _, err := c.Submit(metadata.AppendToOutgoingContext(t.Context(), "decree-hops", "1"), submission()); err != nil {
		t.Fatal(err)
	}
	_, err := c.Submit(metadata.AppendToOutgoingContext(t.Context(), "decree-hops", "2"), submission())
	wantReason(t, err, codes.Unavailable, apierr.ReasonNotLeader)
}

func wantReason(t *testing.T, err error, code codes.Code, reason string) *status.Status {
	t.Helper()
	st := status.Convert(err)
	if st.Code() != code || apierr.ReasonOf(err) != reason {
		t.Fatalf("got %s %s (%v), want %s %s", st.Code(), apierr.ReasonOf(err), err, code, reason)
	}
	return st
}

// A retried commit finds the abort that its first attempt caused. That is a result, not an error.
func TestRetriedCommitReturnsItsAbortAsAResult(t *testing.T) {
	w := &testNetwork{}
	n := w.leader(t, "n1")
	attempts := 0
	n.coordinator.commit = func(context.Context, txn.TxID, []txn.BranchVote, coordinator.Wait) (coordinator.Result, error) {
		if attempts++; attempts == 1 {
			return coordinator.Result{}, coordinator.ErrOutcomeUnknown
		}
		return coordinator.Result{}, coordinator.ErrAborted
	}
	n.coordinator.inquire = func(_ context.Context, id txn.TxID) (coordinator.Result, error) {
		return aborted(id, txn.Reason{Code: txn.ReasonTimeout}), nil
	}
	c := n.client(t)
	answer, err := c.Commit(t.Context(), &decreev1.CommitRequest{Txid: someTxID})
	if err != nil || answer.GetResult().GetReason().GetCode() != decreev1.AbortCode_ABORT_CODE_TIMEOUT {
		t.Fatal(answer, err)
	}
	_, err = c.Commit(t.Context(), &decreev1.CommitRequest{Txid: someTxID})
	wantReason(t, err, codes.FailedPrecondition, apierr.ReasonAborted)
}

func TestRejectedBranchAfterAnAttemptThatMayHaveRunIsUnknown(t *testing.T) {
	n := (&testNetwork{}).leader(t, "n1")
	attempts := 0
	n.coordinator.commit = func(context.Context, txn.TxID, []txn.BranchVote, coordinator.Wait) (coordinator.Result, error) {
		if attempts++; attempts == 1 {
			return coordinator.Result{}, coordinator.ErrOutcomeUnknown
		}
		return coordinator.Result{}, coordinator.ErrUnknownParticipant
	}
	c, req := n.client(t), &decreev1.CommitRequest{Txid: someTxID, Branches: []*decreev1.NewBranch{{Participant: "mail"}}}
	_, err := c.Commit(t.Context(), req)
	wantReason(t, err, codes.DeadlineExceeded, apierr.ReasonOutcomeUnknown)
	_, err = c.Commit(t.Context(), req)
	wantReason(t, err, codes.NotFound, apierr.ReasonUnknownParticipant)
}

func TestRetriedDeleteSucceeds(t *testing.T) {
	w := &testNetwork{}
	n := w.leader(t, "n1")
	attempts := 0
	n.registrar.delete = func(string) error {
		if attempts++; attempts == 1 {
			return coordinator.ErrOutcomeUnknown
		}
		return coordinator.ErrUnknownParticipant
	}
	p := decreev1.NewParticipantsClient(n.dial(t))
	if _, err := p.Delete(t.Context(), &decreev1.DeleteRequest{Name: "bank-a"}); err != nil {
		t.Fatal(err)
	}
	_, err := p.Delete(t.Context(), &decreev1.DeleteRequest{Name: "bank-a"})
	wantReason(t, err, codes.NotFound, apierr.ReasonUnknownParticipant)
}

// A call waits for a leader whose API address is not known yet, as it does for an election.
func TestCallWaitsForTheLeadersAddress(t *testing.T) {
	w := &testNetwork{}
	leader := w.leader(t, "n1")
	w.set("raft-n1", "")
	follower := w.serve(t, "n2", nil)
	follower.follow("n1")
	c, answered := follower.client(t), make(chan error, 1)
	go func() {
		_, err := c.Submit(t.Context(), submission())
		answered <- err
	}()
	poll.Until(t, "a failed lookup of the leader's address", func() bool { return w.misses.Load() > 0 })
	w.set("raft-n1", leader.api)
	if err := <-answered; err != nil {
		t.Fatal(err)
	}
}

// A connection that is refused is definite: nothing was sent.
func TestUnreachableLeaderIsDefinite(t *testing.T) {
	w := &testNetwork{}
	w.set("raft-n1", ports.ForTest(t))
	follower := w.serve(t, "n2", nil)
	follower.node.believe("n1")
	ctx, cancel := context.WithTimeout(t.Context(), 400*time.Millisecond)
	defer cancel()
	_, err := (&transactions{Server: follower.Server}).Submit(ctx, submission())
	wantReason(t, err, codes.Unavailable, apierr.ReasonNotLeader)
}

// A response after the client's deadline would be lost.
func TestAnswerComesBeforeTheDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, err := New(Config{
			Coordinator: &fakeCoordinator{}, Node: &fakeNode{id: "n1", network: &testNetwork{}}, Machine: fsm.New(fsm.Options{}),
			Registrar: &fakeRegistrar{}, Drivers: participants.Drivers{"fake": fakeDriver{}},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Abort()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		began := time.Now()
		_, err = (&transactions{Server: s}).Submit(ctx, submission())
		wantReason(t, err, codes.Unavailable, apierr.ReasonNotLeader)
		if took := time.Since(began); took < 900*time.Millisecond || took >= time.Second {
			t.Errorf("it answered after %s of a second", took)
		}
	})
}
