package transport_test

// These tests check that a key commits at most once, however many clients submit it, and that they
// all get the same result. A lock that is released in time causes no visible abort, and a permanent
// rejection is final.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// keyed returns a transfer whose payloads contain its key.
func keyed(key string) client.Transaction {
	return client.Transaction{Key: key, Timeout: waitTimeout, Branches: []client.Branch{
		client.Bytes("a", []byte("take "+key)), client.Bytes("b", []byte("give "+key)),
	}}
}

// runs returns the txids that ran with a key, newest first.
func (x *testCluster) runs(key string) (txids []string) {
	x.t.Helper()
	for t, err := range x.client.List(x.ctx(), client.Filter{Key: key}) {
		if err != nil {
			x.t.Fatal(err)
		}
		txids = append(txids, t.GetTxid())
	}
	return txids
}

// A follower applies a decision later than the client receives it.
func TestFollowerListsAKeyImmediatelyAfterCommit(t *testing.T) {
	x := newTestCluster(t)
	follower := x.follower().dial(t)
	for i := range 10 {
		order := keyed(fmt.Sprintf("order-%d", i))
		r, err := x.client.Submit(x.ctx(), order)
		if err != nil {
			t.Fatal(err)
		}
		page, err := follower.List(x.ctx(), &decreev1.ListRequest{Key: order.Key})
		if runs := page.GetTransactions(); err != nil || len(runs) == 0 || runs[0].GetTxid() != r.TxID {
			t.Errorf("%s ran as %s, and the follower finds %v, %v", order.Key, r.TxID, runs, err)
		}
	}
}

func TestAKeyCommitsOnceThroughFailovers(t *testing.T) {
	tier.From(t, tier.CI)
	x := newFailoverCluster(t)
	var mu sync.Mutex
	effects := map[string]int{}
	for _, f := range x.fakes {
		f.OnCommit(func(b participants.Branch) {
			mu.Lock()
			defer mu.Unlock()
			effects[string(b.Payload)]++
		})
	}
	second, err := client.New(client.Config{Endpoints: []string{x.members["n1"].api, x.members["n2"].api, x.members["n3"].api}})
	if err != nil {
		t.Fatal(err)
	}
	defer second.Close()

	var stop atomic.Bool
	var orders atomic.Int64
	var customers sync.WaitGroup
	for range 3 {
		customers.Go(func() {
			for !stop.Load() {
				key := fmt.Sprintf("order-%d", orders.Add(1))
				var reported [2]client.Result
				var both sync.WaitGroup
				for i, c := range []*client.Client{x.client, second} {
					both.Go(func() {
						var err error
						if reported[i], err = c.Submit(x.ctx(), keyed(key)); err != nil {
							t.Errorf("%s: %v", key, err)
						}
					})
				}
				both.Wait()
				if reported[0].Outcome != client.Committed || reported[0].TxID != reported[1].TxID || reported[1].Outcome != client.Committed {
					t.Errorf("%s: one client got %+v, the other %+v", key, reported[0], reported[1])
				}
			}
		})
	}
	for range 3 {
		before := orders.Load()
		poll.Until(t, "orders between two failures", func() bool { return orders.Load() > before+10 })
		old := x.leader(nil)
		x.net.Isolate(old.id)
		x.leader(old)
		x.net.Network.Heal()
	}
	stop.Store(true)
	customers.Wait()

	poll.Until(t, "every delivery", func() bool {
		mu.Lock()
		defer mu.Unlock()
		return len(effects) == 2*int(orders.Load())
	})
	for payload, n := range effects {
		if n != 1 {
			t.Errorf("%q took effect %d times", payload, n)
		}
	}
	t.Logf("%d orders through 3 failovers", orders.Load())
}

func TestKeyedSubmissionRetriesLockConflicts(t *testing.T) {
	tier.From(t, tier.CI)
	x := newTestCluster(t)
	locked := participanttest.Answer{Vote: participants.Conflict("alice is locked")}
	x.fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, locked, locked)
	r, err := x.client.Submit(x.ctx(), keyed("order-1"))
	if err != nil || r.Outcome != client.Committed {
		t.Fatalf("%+v, %v", r, err)
	}
	if runs := x.runs("order-1"); len(runs) != 3 || runs[0] != r.TxID {
		t.Errorf("it ran as %v, but the client got %s", runs, r.TxID)
	}

	// If the lock is never released, the abort is returned at the timeout, and the next request
	// tries again.
	locked.Stay = true
	x.fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, locked)
	hurried := keyed("order-2")
	hurried.Timeout = 200 * time.Millisecond
	r, err = x.client.Submit(x.ctx(), hurried)
	if err != nil || r.Outcome != client.Aborted || !r.Reason.Retry {
		t.Fatalf("%+v, %v", r, err)
	}
	x.fakes["a"].Unscript(participanttest.Prepare, participanttest.AnyTx)
	if r, err = x.client.Submit(x.ctx(), keyed("order-2")); err != nil || r.Outcome != client.Committed {
		t.Errorf("%+v, %v", r, err)
	}
}

func TestPermanentRejectionOfAKeyIsFinal(t *testing.T) {
	x := newTestCluster(t)
	x.fakes["b"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.No("bob has left")})
	first, err := x.client.Submit(x.ctx(), keyed("order-1"))
	if err != nil || first.Outcome != client.Aborted || first.Reason.Retry || first.Reason.Detail != "bob has left" {
		t.Fatalf("%+v, %v", first, err)
	}
	again, err := x.client.Submit(x.ctx(), keyed("order-1"))
	if err != nil || again.TxID != first.TxID || again.Reason != first.Reason {
		t.Errorf("asked again it is %+v, %v; want %+v", again, err, first)
	}
	if runs := x.runs("order-1"); len(runs) != 1 {
		t.Errorf("it ran as %v", runs)
	}
	other := keyed("order-1")
	other.Branches = other.Branches[:1]
	if _, err := x.client.Submit(x.ctx(), other); !errors.Is(err, client.ErrKeyReused) {
		t.Errorf("other content under the key: %v", err)
	}
}

// TestRepeatedRequestsDescribeTheFirst checks that a replay is marked, and that KEY_REUSED names the
// first transaction, at the leader and through a follower, by every protocol.
func TestRepeatedRequestsDescribeTheFirst(t *testing.T) {
	x := newTestCluster(t)
	for role, m := range map[string]*member{"leader": x.leader(nil), "follower": x.follower()} {
		for protocol, submit := range map[string]submitter{"SDK": m.submitBySDK, "gRPC": m.submitByGRPC, "HTTP": m.submitByHTTP} {
			t.Run(role+"/"+protocol, func(t *testing.T) {
				byKey := transferRequest(newID(t))
				byKey.Txid, byKey.Key = "", t.Name()
				var first reply
				for _, req := range []*decreev1.SubmitRequest{transferRequest(newID(t)), byKey} {
					if first = submit(t, req); first.txid == "" || first.replayed {
						t.Fatalf("the first request got %+v", first)
					}
					if got, want := submit(t, req), (reply{txid: first.txid, replayed: true}); got != want {
						t.Errorf("the repeated request got %+v, want %+v", got, want)
					}
				}
				slices.Reverse(byKey.Branches)
				if got, want := submit(t, byKey), (reply{reason: "KEY_REUSED", firstTxID: first.txid, firstOutcome: "committed"}); got != want {
					t.Errorf("the branches in another order got %+v, want %+v", got, want)
				}
			})
		}
	}
}

// reply is what a client reads from a response or an error.
type reply struct {
	txid                            string
	replayed                        bool
	reason, firstTxID, firstOutcome string
}

type submitter func(*testing.T, *decreev1.SubmitRequest) reply

// submitBySDK uses the stream SubmitMany.
func (m *member) submitBySDK(t *testing.T, req *decreev1.SubmitRequest) reply {
	c, err := client.New(client.Config{Endpoints: []string{m.api}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	tx := client.Transaction{TxID: req.GetTxid(), Key: req.GetKey()}
	for _, b := range req.GetBranches() {
		tx.Branches = append(tx.Branches, client.Bytes(b.GetParticipant(), b.GetPayload()))
	}
	r, err := c.Submit(t.Context(), tx)
	if e, ok := errors.AsType[*client.Error](err); ok {
		return reply{reason: string(e.Reason), firstTxID: e.FirstTxID, firstOutcome: e.FirstOutcome.String()}
	}
	return reply{txid: r.TxID, replayed: r.Replayed}
}

func (m *member) submitByGRPC(t *testing.T, req *decreev1.SubmitRequest) reply {
	res, err := m.dial(t).Submit(t.Context(), req)
	for _, detail := range status.Convert(err).Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok {
			return reply{reason: info.GetReason(), firstTxID: info.GetMetadata()["first_txid"], firstOutcome: info.GetMetadata()["first_outcome"]}
		}
	}
	return reply{txid: res.GetResult().GetTxid(), replayed: res.GetResult().GetReplayed()}
}

func (m *member) submitByHTTP(t *testing.T, req *decreev1.SubmitRequest) reply {
	res, err := http.Post(m.web+"/v1/transactions", "application/json", strings.NewReader(protojson.Format(req)))
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	var body struct {
		TxID, Reason string
		Replayed     bool
		FirstTxID    string `json:"first_txid"`
		FirstOutcome string `json:"first_outcome"`
	}
	if err := json.NewDecoder(res.Body).Decode(&body); err != nil {
		t.Fatal(err)
	}
	if got, want := res.Header.Get("Idempotent-Replayed"), map[bool]string{true: "true"}[body.Replayed]; got != want {
		t.Errorf("the header Idempotent-Replayed is %q, want %q", got, want)
	}
	return reply{body.TxID, body.Replayed, body.Reason, body.FirstTxID, body.FirstOutcome}
}

// A caller that stops waiting gets the key to retry with.
func TestAnUnknownOutcomeNamesTheKey(t *testing.T) {
	x := newTestCluster(t)
	hold := make(chan struct{})
	x.fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Hold: hold})
	ctx, cancel := context.WithCancel(x.ctx())
	gaveUp := make(chan error, 1)
	go func() {
		_, err := x.client.Submit(ctx, keyed("order-1"))
		gaveUp <- err
	}()
	poll.Until(t, "the prepare", func() bool { return x.fakes["a"].Count(participanttest.Prepare, participanttest.AnyTx) > 0 })
	cancel()
	var unknown *client.UnknownError
	if err := <-gaveUp; !errors.As(err, &unknown) || unknown.Key != "order-1" {
		t.Errorf("got %v", err)
	}
	close(hold)
	if r, err := x.client.Submit(x.ctx(), keyed("order-1")); err != nil || r.Outcome != client.Committed {
		t.Errorf("%+v, %v", r, err)
	}
	if runs := x.runs("order-1"); len(runs) != 1 {
		t.Errorf("it ran as %v", runs)
	}
}
