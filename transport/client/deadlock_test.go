package client_test

import (
	"context"
	"errors"
	"testing"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

func deadlocked(delivered bool) step {
	return func(context.Context, *node) (*decreev1.Result, error) {
		return &decreev1.Result{Outcome: decreev1.Outcome_OUTCOME_ABORTED, Delivered: delivered, Reason: &decreev1.AbortReason{
			Code: decreev1.AbortCode_ABORT_CODE_VOTE, Retry: true, Detail: "deadlock: a and b",
		}}, nil
	}
}

func TestSubmitRerunsADeadlockVictimAfterItsAbortIsDelivered(t *testing.T) {
	nodes, c := cluster(t, 1)
	n := nodes[0]
	n.script(deadlocked(false), deadlocked(true))
	tx := transfer()
	tx.Wait = client.WaitDecision
	r, err := c.Submit(soon(t), tx)
	ids := n.seen()
	if err != nil || r.Err() != nil || len(ids) != 3 || ids[0] != ids[1] || ids[1] == ids[2] || r.TxID != ids[2] {
		t.Fatalf("got %+v, %v after %v", r, err, ids)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.got[1].GetWait() != decreev1.Wait_WAIT_DELIVERY || n.got[2].GetWait() != decreev1.Wait_WAIT_DECISION || n.got[2].GetTimeout() != nil {
		t.Errorf("requests: %v", n.got)
	}
}

func TestDeadlockAbortIsReturnedIfTheCallerControlsRuns(t *testing.T) {
	withTxID, withKey := transfer(), transfer()
	withTxID.TxID, withKey.Key = "01890a5d-ac96-774b-bcce-b302099a8057", "order-1"
	for name, submit := range map[string]func(*client.Client) (client.Result, error){
		"txid": func(c *client.Client) (client.Result, error) { return c.Submit(soon(t), withTxID) },
		"key":  func(c *client.Client) (client.Result, error) { return c.Submit(soon(t), withKey) },
		"Run": func(c *client.Client) (client.Result, error) {
			return c.Run(soon(t), client.Policy{Attempts: 1}, transfer)
		},
	} {
		nodes, c := cluster(t, 1)
		nodes[0].script(deadlocked(true))
		if r, err := submit(c); r.Outcome != client.Aborted || len(nodes[0].seen()) != 1 {
			t.Errorf("%s: got %+v, %v after %v", name, r, err, nodes[0].seen())
		}
	}
}

func TestUnknownOutcomeOfARerunNamesTheLatestTxID(t *testing.T) {
	nodes, c := cluster(t, 1)
	ctx, cancel := context.WithCancel(soon(t))
	defer cancel()
	nodes[0].script(deadlocked(true), func(context.Context, *node) (*decreev1.Result, error) {
		cancel()
		return nil, outcomeUnknown
	})
	r, err := c.Submit(ctx, transfer())
	unknown, ok := errors.AsType[*client.UnknownError](err)
	if ids := nodes[0].seen(); !ok || len(ids) != 2 || unknown.TxID != ids[1] || r.TxID != ids[1] {
		t.Errorf("got %+v, %v after %v", r, err, ids)
	}
}

func TestGroupsRerunADeadlockVictimInItsGroup(t *testing.T) {
	nodes, g := startThreeGroups(t, 2)
	nodes[1].script(deadlocked(true))
	r, err := g.Submit(soon(t), transfer())
	if ids := nodes[1].seen(); err != nil || r.Err() != nil || len(ids) != 2 || r.TxID != ids[1] {
		t.Errorf("got %+v, %v after %v", r, err, ids)
	}
}
