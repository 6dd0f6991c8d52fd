package node

// These tests run three complete nodes with real Raft in virtual time, over links that can be cut. The fake
// participants check every call against the contract, and fail the test if a branch takes effect twice or
// receives both decisions.

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// The leader is isolated during each phase. Its client gets the true outcome or "unknown" (R5), the next leader
// finishes the transaction (R13), and the old leader changes nothing once the links heal (R3).
func TestTransactionCommitsAfterLeaderIsIsolated(t *testing.T) {
	for _, step := range []struct {
		name string
		op   participanttest.Op
		want txn.Decision
	}{
		{"while a branch prepares", participanttest.Prepare, txn.Commit},
		{"while a branch commits", participanttest.Commit, txn.Commit},
	} {
		t.Run(step.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				x := newTestCluster(t, nil)
				id := newID()
				release := make(chan struct{})
				x.fakes["b"].Script(step.op, id, participanttest.Answer{Hold: release})
				old := x.leader(nil)
				submitErr := make(chan error, 1)
				go func() {
					r, err := old.Coordinator.Submit(x.ctx(), transfer(id))
					if err == nil && r.Decision() != step.want {
						err = fmt.Errorf("got decision %s", r.Decision())
					}
					submitErr <- err
				}()
				if err := x.fakes["b"].Await(x.ctx(), step.op, id, 1); err != nil {
					t.Fatal(err)
				}
				x.net.Isolate(old.cfg.Cluster.ID)
				x.leader(old)
				close(release)
				if err := <-submitErr; err != nil && !errors.Is(err, coordinator.ErrOutcomeUnknown) {
					t.Errorf("the isolated leader returned %v", err)
				}
				if r := x.submit(transfer(id)); r.Decision() != step.want {
					t.Errorf("the new leader returned %s, %s", r.Decision(), r.Transaction.Reason)
				}
				x.net.Network.Heal()
				x.awaitSameOutcome(id)
				x.wantEffects(id, 1)
			})
		})
	}
}

// While clients submit transactions, each leader in turn is cut off in one or both directions. All nodes must
// agree on every outcome, and each transaction must take effect at most once.
func TestOutcomesAgreeAcrossRepeatedPartitions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newTestCluster(t, nil)
		var ids []txn.TxID
		var mu sync.Mutex
		var stop atomic.Bool
		var clients sync.WaitGroup
		for range 4 {
			clients.Go(func() {
				for !stop.Load() {
					id := newID()
					x.submit(transfer(id))
					mu.Lock()
					ids = append(ids, id)
					mu.Unlock()
					time.Sleep(20 * time.Millisecond)
				}
			})
		}
		for round := range 6 {
			mu.Lock()
			done := len(ids)
			mu.Unlock()
			poll.Until(t, "transactions between two failures", func() bool {
				mu.Lock()
				defer mu.Unlock()
				return len(ids) >= done+20
			})
			old := x.leader(nil)
			self := old.cfg.Cluster.ID
			if round%2 == 0 {
				x.net.Isolate(self)
			} else {
				for _, id := range x.net.IDs() { // it can receive but not send
					if id != self {
						x.net.Network.Cut(self, id)
					}
				}
			}
			x.leader(old)
			x.net.Network.Heal()
		}
		stop.Store(true)
		clients.Wait()
		for _, id := range ids {
			tx := x.awaitSameOutcome(id)
			want := 0
			if tx.Decision() == txn.Commit {
				want = 1
			}
			x.wantEffects(id, want)
		}
		t.Logf("%d transactions through 6 failovers", len(ids))
	})
}

// A follower that was down catches up, and all outcomes survive a rolling restart.
func TestOutcomesSurviveRestarts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newTestCluster(t, nil)
		follower := x.follower()
		x.stop(follower)
		var ids []txn.TxID
		for range 20 {
			ids = append(ids, newID())
			x.submit(transfer(ids[len(ids)-1]))
		}
		x.start(follower)
		for _, id := range ids {
			x.awaitSameOutcome(id)
		}
		for _, id := range x.net.IDs() {
			x.stop(id)
			x.start(id)
		}
		for _, id := range ids {
			if r := x.submit(transfer(id)); r.Decision() != txn.Commit { // a retry returns the first result (R11)
				t.Errorf("%s after the restarts", r.Decision())
			}
			x.wantEffects(id, 1)
		}
	})
}

// When the next leader's wall clock is an hour off in either direction, cluster time does not go back and new
// transactions still commit (R11).
func TestClusterTimeNeverGoesBackWithWrongWallClocks(t *testing.T) {
	for _, off := range []time.Duration{time.Hour, -time.Hour} {
		t.Run(off.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				wrong := map[string]time.Duration{}
				var mu sync.Mutex
				x := newTestCluster(t, func(x *testCluster) {
					x.wall = func(id string) func() time.Time {
						return func() time.Time {
							mu.Lock()
							defer mu.Unlock()
							return time.Now().Add(wrong[id])
						}
					}
				})
				first := x.leader(nil)
				mu.Lock()
				for _, id := range x.net.IDs() {
					if id != first.cfg.Cluster.ID {
						wrong[id] = off
					}
				}
				mu.Unlock()
				before := first.Machine.Cluster().Now
				x.submit(transfer(newID()))
				x.net.Isolate(first.cfg.Cluster.ID)
				x.leader(first)
				x.net.Network.Heal()
				id := newID()
				if r := x.submit(transfer(id)); r.Decision() != txn.Commit {
					t.Errorf("%s: %s", r.Decision(), r.Transaction.Reason)
				}
				next := x.leader(nil)
				at := next.Machine.Cluster().Now
				if now := next.writer.Now(); now < at {
					t.Errorf("the leader's time is %s behind cluster time", at.Sub(now))
				}
				tx := x.awaitSameOutcome(id)
				if tx.Decided.At < before {
					t.Errorf("cluster time went back by %s", before.Sub(tx.Decided.At))
				}
			})
		})
	}
}

// A new txid from before the horizon is rejected as expired, but a transaction that finished recently is kept
// even if its txid is that old (R11).
func TestHorizonRejectsOldIDsAndKeepsRecentOutcomes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newTestCluster(t, nil)
		leader := x.leader(nil)
		for range 10 {
			x.submit(transfer(newID()))
		}
		poll.Until(t, "all receipts", func() bool { return leader.Machine.Stats().Unfinished == 0 })
		now := leader.writer.Now()
		if back := now.Sub(leader.horizon(now)); back != 24*time.Hour {
			t.Errorf("the horizon is %s old, want 24h", back)
		}
		old := hourOldID() // still valid, because the horizon is a day back
		x.submit(transfer(old))
		poll.Until(t, "all receipts", func() bool { return leader.Machine.Stats().Unfinished == 0 })
		var forgot int
		err := x.atLeader(func(n *Node) error {
			n.retention.Store(&fsm.Retention{Period: MinRetention, MaxRetained: n.cfg.MaxRetained})
			forgot = n.collect(x.ctx(), n.writer.epoch())
			_, err := n.Coordinator.Submit(x.ctx(), transfer(hourOldID()))
			return err
		})
		if !errors.Is(err, txn.ErrExpired) {
			t.Errorf("an expired txid returned %v, want ErrExpired", err)
		}
		if forgot != 0 {
			t.Errorf("forgot %d transactions that finished a moment ago", forgot)
		}
		if r := x.submit(transfer(old)); r.Decision() != txn.Commit {
			t.Errorf("retrying an old txid that just committed returned %s", r.Decision())
		}
	})
}

func hourOldID() txn.TxID { return idOfAge(time.Hour) }

// A new cluster has a horizon from its first epoch, so it rejects txids older than the retention (R11).
func TestNewClusterRefusesOldIDs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newTestCluster(t, nil)
		err := x.atLeader(func(n *Node) error {
			_, err := n.Coordinator.Submit(x.ctx(), transfer(idOfAge(25*time.Hour)))
			return err
		})
		if !errors.Is(err, txn.ErrExpired) {
			t.Errorf("a 25-hour-old txid returned %v, want ErrExpired", err)
		}
		if r := x.submit(transfer(idOfAge(23 * time.Hour))); r.Decision() != txn.Commit {
			t.Errorf("an id within the retention: %s", r.Decision())
		}
	})
}
