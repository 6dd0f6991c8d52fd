package sim

import (
	"slices"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

var batchEvents = []string{
	memberCommitted, memberWithKey, memberMessage, failedOnOthers, blockedPass, batchAborted, batchInherited,
	readBesideBatch, batchLost, batchReverted, batchArbitrated,
}

// The test runs worlds, every other one with cluster faults, until each event has happened several times.
func TestBatchesMeetEveryFeature(t *testing.T) {
	tier.From(t, tier.CI)
	const maxWorlds = 60
	times := tier.Size(1, 1, 3)
	var total Tally
	first, worlds := *seed, uint64(0)
	for _, event := range batchEvents {
		for ; total.Batches[event] < times && !t.Failed(); worlds++ {
			if worlds == maxWorlds {
				t.Fatalf("in %d worlds from seed %d, it happened %d times that %s", worlds, first, total.Batches[event], event)
			}
			seed := first + worlds
			tally, _ := runWorld(t, Plan{Seed: seed, Failovers: 30, Calm: seed%2 == 0, Batches: true, RestoreIn: t.TempDir()})
			total.Add(tally)
		}
	}
	t.Logf("%d worlds from seed %d: %d committed, %d aborted; %v", worlds, first, total.Committed, total.Aborted, total.Batches)
}

// The members of such a batch look like lost commits. The orphan scan sometimes commits it before the check for lost
// commits sees them, so the test repeats the failover.
func TestRevertedBatchIsCommittedWithoutDamage(t *testing.T) {
	runWorld(t, Plan{Seed: *seed, Nodes: 3, Failovers: 8, Calm: true, Batches: true, beforeAudit: func(w *World) {
		l := w.bank.ledgers[ledgerNames[0]]
		for reverted, round := 0, 0; reverted < 8 && len(w.Violations()) == 0; round++ {
			if round == 200 {
				w.violation("only %d batches committed", reverted)
			}
			w.transfer(w.leader()) // This leader may have suspended batches.
			w.sleep(between(w.rng, electionWait, 2*electionWait))
			w.startTransfers()
			w.clients.Wait()
			w.settleBank()
			w.mu.Lock()
			for i, r := range slices.Backward(l.wal) {
				if r.txid.IsBatch() && r.status == participants.StatusCommitted {
					l.server++
					l.crash(i)
					reverted++
					break
				}
			}
			w.mu.Unlock()
			w.startClient(0, txn.TxID{}, (*client).readLedgers) // It makes the leader notice the failover.
			w.settleBank()
		}
		if !w.await(finishTimeout, w.allFinished) { // The audit may read a follower.
			w.violation("not finished: %s", w.unfinished())
		}
	}})
}
