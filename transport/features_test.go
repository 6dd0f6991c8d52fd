package transport

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// requestsThatNeedALevel has a request for each place that names a feature.
func requestsThatNeedALevel(c decreev1.TransactionsClient) map[string]func(context.Context) error {
	secret := strings.Repeat("S", 26)
	keyed := submission()
	keyed.Txid, keyed.Key = "", "order-1"
	started := &decreev1.BeginRequest{Txid: someTxID, Secret: secret, Template: "t", Started: true}
	return map[string]func(context.Context) error{
		"keyed submit":   sending(c.Submit, keyed),
		"keyed begin":    sending(c.Begin, &decreev1.BeginRequest{Key: "order-1"}),
		"isolation":      sending(c.Begin, &decreev1.BeginRequest{Isolation: "serializable"}),
		"joined enlist":  sending(c.Enlist, &decreev1.EnlistRequest{Txid: someTxID, Secret: secret, Branch: keyed.GetBranches()[0]}),
		"commit a value": sending(c.Commit, &decreev1.CommitRequest{Txid: someTxID, Stored: &decreev1.CommitRequest_RawValue{RawValue: []byte("1")}}),
		"commit a block": sending(c.Commit, &decreev1.CommitRequest{Txid: someTxID, Begin: started}),
		"abort a block":  sending(c.Abort, &decreev1.AbortRequest{Txid: someTxID, Begin: started}),
		"abort a key":    sending(c.Abort, &decreev1.AbortRequest{Key: "order-1"}),
		"inquire a key":  sending(c.Inquire, &decreev1.InquireRequest{Key: "order-1"}),
	}
}

func sending[Q, A, O any](method func(context.Context, Q, ...O) (A, error), req Q) func(context.Context) error {
	return func(ctx context.Context) error {
		_, err := method(ctx, req)
		return err
	}
}

// enterTerm applies the entry that starts the epoch of the fake node's term.
func (n *testNode) enterTerm() {
	n.log.epoch = n.node.Status().Term
	n.log.apply(fsm.Lead{Node: "n1", Cluster: n.machine.ClusterID()})
}

func TestALowLevelIsBlamedOnlyByANodeThatHasCaughtUp(t *testing.T) {
	for name, c := range map[string]struct {
		arrange      func(*testNode)
		reason, text string
	}{
		"no leader":           {func(*testNode) {}, reasonNotLeader, "no leader is known"},
		"an earlier epoch":    {func(n *testNode) { n.follow("n1") }, reasonNotLeader, "catching up"},
		"behind in the epoch": {func(n *testNode) { n.follow("n1"); n.enterTerm(); n.node.behind.Store(true) }, reasonNotLeader, "catching up"},
		"caught up":           {func(n *testNode) { n.follow("n1"); n.enterTerm() }, reasonBusy, "finish the upgrade"},
		"the leader":          {func(n *testNode) { n.coordinator.lead(true); n.follow("n2") }, reasonBusy, "finish the upgrade"},
	} {
		t.Run(name, func(t *testing.T) {
			n := (&testNetwork{}).serve(t, "n2", func(c *Config) { c.LeaderTimeout = 20 * time.Millisecond })
			c.arrange(n)
			for request, send := range requestsThatNeedALevel(n.client(t)) {
				err := send(t.Context())
				if reasonOf(err) != c.reason || !strings.Contains(err.Error(), c.text) || c.reason != reasonBusy && strings.Contains(err.Error(), "upgrade") {
					t.Errorf("%s: got %v, want %s with %q", request, err, c.reason, c.text)
				}
			}
		})
	}
}

// catchingUpNode applies the log when the server first asks whether it has caught up.
type catchingUpNode struct {
	Node
	catchUp func()
}

func (n catchingUpNode) Ready(context.Context) error {
	n.catchUp()
	return nil
}

func TestARequestWaitsUntilARestartedNodeKnowsTheLevel(t *testing.T) {
	w := &testNetwork{}
	w.leader(t, "n1").log.apply(fsm.RaiseLevel{Level: fsm.Newest})
	for request := range requestsThatNeedALevel(decreev1.NewTransactionsClient(nil)) {
		var n *testNode
		n = w.serve(t, "n2", func(c *Config) {
			c.Node = catchingUpNode{c.Node, func() { n.log.apply(fsm.RaiseLevel{Level: fsm.Newest}) }}
		})
		n.enterTerm()
		n.follow("n1")
		if err := requestsThatNeedALevel(n.client(t))[request](t.Context()); err != nil {
			t.Errorf("%s: %v", request, err)
		}
	}
}

// Without a secret no service can join, and clients take that for a cluster that is too old.
func TestBeginGetsASecretOnceTheNodeKnowsTheLevel(t *testing.T) {
	w := &testNetwork{}
	n := w.serve(t, "n2", nil)
	n.follow("n1") // It has no address, so the request waits.
	req := &decreev1.BeginRequest{}
	begun := make(chan error, 1)
	go func() {
		_, err := (&transactions{Server: n.Server}).Begin(t.Context(), req)
		begun <- err
	}()
	poll.Until(t, "an attempt to forward the request", func() bool { return w.misses.Load() > 0 })
	n.log.apply(fsm.RaiseLevel{Level: fsm.Newest})
	n.coordinator.lead(true)
	if err := <-begun; err != nil || req.GetSecret() == "" {
		t.Errorf("got %v and the secret %q", err, req.GetSecret())
	}
}
