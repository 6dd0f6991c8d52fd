package coordinator_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// batchedRow is a database with one row, which stays locked until a commit or abort. It rejects every tenth txid.
// It can commit about 100 transactions a second alone, and 600 in batches.
type batchedRow struct {
	*model
	sync    time.Duration
	lock    chan struct{}
	holders sync.Map
}

const rowUpdate = 700 * time.Microsecond

func newBatchedRow() *model {
	m := &model{database: true, workers: 14, prepare: takes(0)}
	m.batches = &batchedRow{model: m, sync: 4 * time.Millisecond, lock: make(chan struct{}, 1)}
	return m
}

func overdraws(b participants.Branch) bool { return b.TxID[15]%10 == 0 }

func (r *batchedRow) Batchable([]byte) bool { return true }

func (r *batchedRow) Prepare(ctx context.Context, b participants.Branch) (participants.Vote, error) {
	if overdraws(b) {
		time.Sleep(rowUpdate)
		return participants.No("overdraft"), nil
	}
	select {
	case r.lock <- struct{}{}:
	case <-ctx.Done():
		return participants.Vote{}, ctx.Err()
	}
	r.holders.Store(b.TxID, true)
	time.Sleep(rowUpdate + r.sync)
	return participants.Yes(), nil
}

func (r *batchedRow) RunBatch(_ context.Context, b participants.Branch, members []participants.Branch, decide func(participants.Pass) bool) error {
	select {
	case r.lock <- struct{}{}:
	case <-time.After(b.LockTimeout):
		decide(participants.Pass{Blocked: []int{0}})
		return nil
	}
	var pass participants.Pass
	for i, m := range members {
		if overdraws(m) {
			pass.Failed = append(pass.Failed, i)
		}
	}
	if time.Sleep(rowUpdate * time.Duration(len(members))); !decide(pass) {
		<-r.lock
		return nil
	}
	r.holders.Store(b.TxID, true)
	time.Sleep(r.sync)
	return nil
}

func (r *batchedRow) Commit(_ context.Context, b participants.Branch) error {
	time.Sleep(r.sync)
	if _, held := r.holders.LoadAndDelete(b.TxID); held {
		<-r.lock
	}
	return nil
}

func (r *batchedRow) Abort(ctx context.Context, b participants.Branch) error { return r.Commit(ctx, b) }

// Clients that do not wait for each other must not push the queue back to the rate without batches.
func TestBatchesKeepUpWithFixedArrivalRates(t *testing.T) {
	tier.From(t, tier.Verify)
	const seconds = 8
	for _, timeout := range []time.Duration{time.Second, usualTimeout} {
		for rate, want := range map[int]float64{400: 340, 1500: 520} {
			t.Run(fmt.Sprintf("%d a second, timeout %s", rate, timeout), func(t *testing.T) {
				underLoad(t, coordinator.Config{}, only(newBatchedRow), func(t *testing.T, r *loadRig) {
					load := r.arrive(rate*seconds, seconds*time.Second, r.order("", timeout, "p"))
					r.clients.Wait()
					got := load.rate(3*time.Second, seconds*time.Second)
					t.Logf("%.0f commits a second; %s", got, load)
					if got < want || load.aborted > len(load.commits)/5 {
						t.Errorf("want %.0f commits a second, and few aborts besides the overdrafts", want)
					}
				})
			})
		}
	}
}

// Alone, each transaction would hold the row for longer than a batch waits for a lock.
func TestBatchesKeepUpOnASlowDisk(t *testing.T) {
	tier.From(t, tier.Verify)
	for _, sync := range []time.Duration{15 * time.Millisecond, 30 * time.Millisecond, 60 * time.Millisecond} {
		underLoad(t, coordinator.Config{}, only(newBatchedRow), func(t *testing.T, r *loadRig) {
			r.models["p"].batches.sync = sync
			load := r.arrive(3000, 20*time.Second, r.order("", usualTimeout, "p"))
			r.clients.Wait()
			if t.Logf("sync time %s: %s", sync, load); len(load.commits) < 2600 {
				t.Error("want all but the overdrafts to commit")
			}
		})
	}
}
