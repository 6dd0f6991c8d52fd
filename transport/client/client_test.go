//test:race

// These tests check that the SDK returns one definite outcome when nodes fail. It retries with the
// same txid on other nodes until its context ends (R5, R11), and then reports an unknown outcome.
// The nodes' responses are scripted, but their gRPC servers really stop.
package client_test

import (
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/branch"
	"github.com/decree-tx/decree/transport/client"
)

// Submissions must behave the same on a stream and as unary calls.
func TestSubmissions(t *testing.T) {
	for way, calls := range map[string]bool{"by stream": false, "by call": true} {
		cluster := func(t *testing.T, n int) ([]*node, *client.Client) { return startInMemory(t, n, calls) }
		for name, test := range map[string]func(*testing.T, starter){
			"submit sends exact content":            submitSendsExactContent,
			"submit repeats under one tx id":        submitRepeatsUnderOneTxID,
			"submit survives the death of its node": submitSurvivesTheDeathOfItsNode,
			"submissions go to the leader":          submissionsGoToTheLeader,
			"submission leaves a leader that hangs": submissionLeavesALeaderThatHangs,
			"unknown outcome is reported":           unknownOutcomeIsReported,
			"refusals are not repeated":             refusalsAreNotRepeated,
			"invalid UTF-8 reaches the server":      invalidUTF8ReachesTheServer,
			"abort is a result":                     abortIsAResult,
			"commit reports damage":                 commitReportsDamage,
			"run never follows an unknown outcome":  runNeverFollowsAnUnknownOutcome,
		} {
			t.Run(name+" "+way, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { test(t, cluster) }) })
		}
		t.Run("run repeats by policy "+way, func(t *testing.T) { runRepeatsByPolicy(t, cluster) }) // it has subtests
	}
}

func submitSendsExactContent(t *testing.T, cluster starter) {
	nodes, c := cluster(t, 1)
	r, err := c.Submit(within(t, 10*time.Second), transfer())
	if err != nil || r.Outcome != client.Committed || !r.Delivered || r.Err() != nil {
		t.Fatal(r, err)
	}
	req := nodes[0].got[0]
	if got := string(req.GetBranches()[0].GetPayload()); got != `{"add":-9007199254740993}` {
		t.Errorf("JSON lost precision: %s", got)
	}
	if req.GetTxid() == "" || req.GetTxid() != r.TxID || req.GetTimeout() != nil {
		t.Errorf("sent %v", req)
	}
}

// An attempt without a definite outcome is retried with the same txid (R5, R11).
func submitRepeatsUnderOneTxID(t *testing.T, cluster starter) {
	nodes, c := cluster(t, 1)
	nodes[0].script(answer(notLeader), answer(busy), answer(outcomeUnknown), answer(status.Error(codes.Unavailable, "cut")))
	r, err := c.Submit(within(t, 10*time.Second), transfer())
	if err != nil || r.Outcome != client.Committed {
		t.Fatal(r, err)
	}
	seen := nodes[0].seen()
	if len(seen) != 5 {
		t.Errorf("%d attempts", len(seen))
	}
	for _, id := range seen {
		if id != r.TxID {
			t.Errorf("one Submit ran as %v", seen)
		}
	}
}

// The node dies during the call, and the next node returns the outcome.
func submitSurvivesTheDeathOfItsNode(t *testing.T, cluster starter) {
	nodes, c := cluster(t, 3)
	die := func(_ context.Context, n *node) (*decreev1.Result, error) {
		n.grpc.Stop() // This interrupts the current call.
		return nil, errors.New("dead")
	}
	var killed sync.Once
	for _, n := range nodes {
		n.script(func(ctx context.Context, n *node) (*decreev1.Result, error) {
			dies := false
			killed.Do(func() { dies = true })
			if dies {
				return die(ctx, n)
			}
			return &decreev1.Result{Outcome: decreev1.Outcome_OUTCOME_COMMITTED}, nil
		})
	}
	r, err := c.Submit(within(t, 20*time.Second), transfer())
	if err != nil || r.Outcome != client.Committed {
		t.Fatal(r, err)
	}
	var all []string
	for _, n := range nodes {
		all = append(all, n.seen()...)
	}
	if len(all) != 2 || all[0] != all[1] {
		t.Errorf("ran as %v", all)
	}
}

func submissionsGoToTheLeader(t *testing.T, cluster starter) {
	nodes, c := cluster(t, 3)
	nodes[1].lead(true)
	synctest.Wait() // Let the client find the leader.
	for range 20 {
		if _, err := c.Submit(within(t, 10*time.Second), transfer()); err != nil {
			t.Fatal(err)
		}
	}
	if others := len(nodes[0].seen()) + len(nodes[2].seen()); others != 0 {
		t.Errorf("%d of 20 submissions went to followers", others)
	}
}

// The leader hangs during the call like a paused process. The call must move to the new leader.
func submissionLeavesALeaderThatHangs(t *testing.T, cluster starter) {
	nodes, c := cluster(t, 2)
	nodes[0].lead(true)
	synctest.Wait() // Let the client find the leader.
	nodes[0].script(func(ctx context.Context, _ *node) (*decreev1.Result, error) {
		nodes[1].lead(true) // nodes[0] still claims to be the leader.
		<-ctx.Done()
		return nil, ctx.Err()
	})
	r, err := c.Submit(within(t, 20*time.Second), transfer())
	if err != nil || r.Outcome != client.Committed {
		t.Fatal(r, err)
	}
	if got := nodes[1].seen(); len(got) == 0 || got[len(got)-1] != r.TxID {
		t.Errorf("the new leader saw %v", got)
	}
}

// An outcome that cannot be determined is reported as unknown (R5).
func unknownOutcomeIsReported(t *testing.T, cluster starter) {
	nodes, c := cluster(t, 1)
	forever := make([]step, 1000)
	for i := range forever {
		forever[i] = answer(notLeader)
	}
	forever[0] = answer(outcomeUnknown) // Later rejections do not prove that this attempt did not run.
	nodes[0].script(forever...)
	r, err := c.Submit(within(t, 200*time.Millisecond), transfer())
	var unknown *client.UnknownError
	if !errors.As(err, &unknown) || unknown.TxID != r.TxID || r.TxID == "" ||
		!errors.Is(err, client.ErrOutcomeUnknown) || !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("got %v", err)
	}

	// A rejection whose retry delay exceeds the deadline is definite: nothing ran.
	nodes, c = cluster(t, 1) // The last attempt above may still be in flight.
	nodes[0].script(answer(refusal(codes.ResourceExhausted, "BUSY", time.Hour)))
	if _, err = c.Submit(within(t, 200*time.Millisecond), transfer()); errors.As(err, &unknown) || !errors.Is(err, client.ErrBusy) {
		t.Errorf("nothing ran, and yet: %v", err)
	}
}

func TestUnreachableClusterIsADefiniteError(t *testing.T) {
	synctest.Test(t, unreachableClusterIsADefiniteError)
}

func unreachableClusterIsADefiniteError(t *testing.T) {
	refuse := grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) { return nil, syscall.ECONNREFUSED })
	c, err := client.New(client.Config{Endpoints: []string{"127.0.0.1:1"}, DialOptions: []grpc.DialOption{refuse}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	var unknown *client.UnknownError
	if _, err = c.Submit(within(t, time.Second), transfer()); !errors.Is(err, client.ErrUnavailable) || errors.As(err, &unknown) {
		t.Errorf("got %v", err)
	}
	if _, err = c.Get(t.Context(), "x"); !errors.Is(err, client.ErrUnavailable) { // without a deadline
		t.Errorf("got %v", err)
	}
}

func refusalsAreNotRepeated(t *testing.T, cluster starter) {
	nodes, c := cluster(t, 1)
	nodes[0].script(answer(refusal(codes.NotFound, "UNKNOWN_PARTICIPANT", 0)))
	_, err := c.Submit(within(t, 10*time.Second), transfer())
	var e *client.Error
	if !errors.Is(err, client.ErrUnknownParticipant) || !errors.As(err, &e) || e.Code != codes.NotFound || errors.Is(err, client.ErrSealed) {
		t.Fatalf("got %v", err)
	}
	if n := len(nodes[0].seen()); n != 1 {
		t.Errorf("%d attempts", n)
	}
}

// gRPC reports invalid UTF-8 as an internal error, which is ambiguous. The request must reach the
// server and be rejected there.
func invalidUTF8ReachesTheServer(t *testing.T, cluster starter) {
	nodes, c := cluster(t, 1)
	malformed := answer(refusal(codes.InvalidArgument, "MALFORMED_TXID", 0))
	nodes[0].script(malformed, malformed)
	tx := transfer()
	tx.TxID, tx.Branches = "\xff", append(tx.Branches, client.Bytes("\xff", nil))
	if _, err := c.Submit(within(t, 10*time.Second), tx); !errors.Is(err, client.ErrMalformedTxID) {
		t.Errorf("got %v", err)
	}
	if _, err := c.Resume("\xff").Commit(within(t, 10*time.Second)); !errors.Is(err, client.ErrMalformedTxID) {
		t.Errorf("got %v", err)
	}
}

func abortIsAResult(t *testing.T, cluster starter) {
	nodes, c := cluster(t, 1)
	nodes[0].script(abort(decreev1.AbortCode_ABORT_CODE_VOTE))
	r, err := c.Submit(within(t, 10*time.Second), transfer())
	if err != nil {
		t.Fatal(err)
	}
	var aborted *client.AbortedError
	if !errors.As(r.Err(), &aborted) || aborted.Reason.Code != client.AbortVote || !errors.Is(r.Err(), client.ErrAborted) ||
		!strings.Contains(r.Err().Error(), `vote by "bank-a": insufficient funds`) {
		t.Errorf("got %v", r.Err())
	}
}

func commitReportsDamage(t *testing.T, cluster starter) {
	nodes, c := cluster(t, 1)
	nodes[0].script(func(context.Context, *node) (*decreev1.Result, error) {
		return &decreev1.Result{Outcome: decreev1.Outcome_OUTCOME_COMMITTED, Damage: decreev1.Receipt_RECEIPT_HEURISTIC_ABORT}, nil
	})
	r, err := c.Submit(within(t, 10*time.Second), transfer())
	if err != nil || r.Damage != client.HeuristicAbort || !errors.Is(r.Err(), client.ErrDamaged) {
		t.Errorf("%+v %v", r, err)
	}
}

func TestInteractive(t *testing.T) {
	nodes, c := cluster(t, 1)
	ctx := soon(t)
	tx, err := c.Begin(ctx, time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	nodes[0].script(answer(notLeader)) // Every step is retried.
	if _, err := tx.Enlist(ctx, client.JSON("bank-a", 1)); err != nil {
		t.Fatal(err)
	}
	e, err := tx.Enlist(ctx, client.External("orders"))
	if err != nil || e.Branch != 1 || e.Cluster != "c" || e.Epoch != 3 {
		t.Fatal(e, err)
	}
	if v := e.Voted(branch.Conflict("locked")); v != (client.BranchVote{Branch: 1, Vote: client.VoteAbort, Reason: "locked", Retry: true}) {
		t.Errorf("a conflict is %+v", v)
	}
	if v := e.Voted(branch.Yes().With("17")); v.Result != "17" || v.Vote != client.VoteCommit {
		t.Errorf("a yes vote with a result is %+v", v)
	}
	r, err := tx.Commit(ctx, client.BranchVote{Branch: e.Branch, Vote: client.VoteCommit})
	if err != nil || r.Outcome != client.Committed {
		t.Fatal(r, err)
	}
	for _, id := range nodes[0].seen() {
		if id != tx.ID {
			t.Errorf("one transaction ran as %v", nodes[0].seen())
		}
	}
	if _, err := c.Submit(ctx, client.Transaction{Branches: []client.Branch{client.External("orders")}}); err == nil {
		t.Error("an external branch in a one-shot transaction")
	}
	if _, err := tx.Commit(ctx, client.BranchVote{}); err == nil {
		t.Error("a vote of branch 0")
	}
	if _, err := tx.Enlist(ctx, client.JSON("bank-a", make(chan int))); err == nil {
		t.Error("a payload that is not JSON")
	}
	if _, err := tx.Enlist(ctx, client.JSON("bank-a", "M\xE4rz")); err == nil {
		t.Error("a payload that is not text")
	}
}

// A retried commit finds the abort that its first attempt caused.
func TestRetriedCommitReturnsItsAbortAsAResult(t *testing.T) {
	nodes, c := cluster(t, 1)
	aborted := refusal(codes.FailedPrecondition, "TRANSACTION_ABORTED", 0)
	nodes[0].script(answer(outcomeUnknown), answer(aborted), abort(decreev1.AbortCode_ABORT_CODE_TIMEOUT))
	r, err := c.Resume("t").Commit(soon(t))
	if err != nil || r.Outcome != client.Aborted || r.Reason.Code != client.AbortTimeout {
		t.Fatal(r, err)
	}
	nodes[0].script(answer(aborted))
	if _, err := c.Resume("t").Commit(soon(t)); !errors.Is(err, client.ErrAborted) {
		t.Fatal(err)
	}
}

func TestAdminCallsAreRetriedOnlyWhenSafe(t *testing.T) {
	nodes, c := cluster(t, 1)
	nodes[0].script(answer(notLeader), answer(outcomeUnknown))
	if err := c.AddNode(soon(t), "n4", "x:1"); !errors.Is(err, client.ErrOutcomeUnknown) {
		t.Errorf("got %v", err)
	}
	if n := len(nodes[0].seen()); n != 2 {
		t.Errorf("%d attempts", n)
	}
	nodes[0].script(answer(outcomeUnknown), answer(refusal(codes.NotFound, "UNKNOWN_PARTICIPANT", 0)))
	if err := c.DeleteParticipant(soon(t), "bank-a"); err != nil {
		t.Errorf("an earlier attempt deleted it: %v", err)
	}
}

func runRepeatsByPolicy(t *testing.T, cluster starter) {
	nodes, c := cluster(t, 1)
	policy := client.Policy{Attempts: 3, Base: time.Millisecond}
	timeout, vote := abort(decreev1.AbortCode_ABORT_CODE_TIMEOUT), abort(decreev1.AbortCode_ABORT_CODE_VOTE)
	locked := func(context.Context, *node) (*decreev1.Result, error) {
		why := &decreev1.AbortReason{Code: decreev1.AbortCode_ABORT_CODE_VOTE, Retry: true}
		return &decreev1.Result{Outcome: decreev1.Outcome_OUTCOME_ABORTED, Reason: why}, nil
	}
	damaged := func(ctx context.Context, n *node) (*decreev1.Result, error) {
		r, err := timeout(ctx, n)
		r.Damage = decreev1.Receipt_RECEIPT_HEURISTIC_COMMIT
		return r, err
	}
	for _, story := range []struct {
		name  string
		steps []step
		runs  int
		err   error
		retry func(client.AbortReason) bool
	}{
		{"timeouts are retried", []step{timeout, timeout}, 3, nil, nil},
		{"timeouts exhaust the attempts", []step{timeout, timeout, timeout, timeout}, 3, client.ErrAborted, nil},
		{"a no vote is not retried", []step{vote}, 1, client.ErrAborted, nil},
		{"an abort with damage is not retried", []step{damaged}, 1, client.ErrAborted, nil},
		{"a lock conflict is retried", []step{locked}, 2, nil, nil},
		{"a policy can retry a no vote", []step{vote}, 2, nil, client.OnCodes(client.AbortVote)},
		{"a refusal is an error", []step{answer(refusal(codes.NotFound, "UNKNOWN_PARTICIPANT", 0))}, 1, client.ErrUnknownParticipant, nil},
	} {
		t.Run(story.name, func(t *testing.T) {
			nodes[0].script(story.steps...)
			before, built := len(nodes[0].seen()), 0
			policy.Retry = story.retry
			_, err := c.Run(within(t, 10*time.Second), policy, func() client.Transaction { built++; return transfer() })
			if !errors.Is(err, story.err) || (err == nil) != (story.err == nil) {
				t.Errorf("got %v", err)
			}
			seen := nodes[0].seen()[before:]
			if len(seen) != story.runs || built != story.runs {
				t.Errorf("%d runs, %d built, want %d", len(seen), built, story.runs)
			}
			distinct := make(map[string]bool)
			for _, id := range seen {
				distinct[id] = true
			}
			if len(distinct) != len(seen) {
				t.Errorf("a txid was used again: %v", seen)
			}
		})
	}
}

// The first attempt may still commit, so Run must not start another (R5).
func runNeverFollowsAnUnknownOutcome(t *testing.T, cluster starter) {
	nodes, c := cluster(t, 1)
	forever := make([]step, 1000)
	for i := range forever {
		forever[i] = answer(outcomeUnknown)
	}
	nodes[0].script(forever...)
	_, err := c.Run(within(t, 150*time.Millisecond), client.Policy{}, transfer)
	if !errors.Is(err, client.ErrOutcomeUnknown) {
		t.Fatal(err)
	}
	seen := nodes[0].seen()
	for _, id := range seen {
		if id != seen[0] {
			t.Errorf("ran as %v", seen)
		}
	}
}

func TestConfigReportsEveryProblem(t *testing.T) {
	if _, err := client.New(client.Config{}); err == nil {
		t.Error("no endpoints")
	}
	_, err := client.New(client.Config{Endpoints: []string{"a", "b:1", "b:1"}})
	if err == nil || !strings.Contains(err.Error(), `"a"`) || !strings.Contains(err.Error(), "twice") {
		t.Errorf("got %v", err)
	}
}

// synctest.Test fails if a goroutine is left behind.
func TestCloseLeaksNoGoroutines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := bufconn.Listen(1 << 16)
		n := &node{}
		n.serve(l)
		c, err := client.New(client.Config{
			Endpoints: []string{"127.0.0.1:1", "127.0.0.1:2"},
			DialOptions: []grpc.DialOption{grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
				if addr == "127.0.0.1:2" {
					return nil, io.ErrUnexpectedEOF // a node that is down
				}
				return l.DialContext(ctx)
			})},
		})
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if _, err := c.Submit(ctx, transfer()); err != nil {
			t.Error(err)
		}
		if err := c.Close(); err != nil {
			t.Error(err)
		}
		n.grpc.Stop()
	})
}
