package e2e

import (
	"math"
	"os"
	"testing"
)

// BenchmarkLogEntriesPerTransaction reports the Raft log entries that a transaction costs with 64
// clients. Commands of concurrent transactions share entries; without that it would be at least two.
func BenchmarkLogEntriesPerTransaction(b *testing.B) {
	build(b, "")
	var entries float64
	for b.Loop() {
		entries += runBench(b, "--clients", "64", "--warmup", "500ms", "--duration", "2s").Steps[0].Rounds[0].Decree.Log.Entries
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(entries/float64(b.N), "entries/tx")
}

// BenchmarkLoneTransactionContextSwitches reports how often threads give up a processor for one
// transaction of a single client. Waking threads is most of such a transaction's cost, and package
// threads exists to reduce it. The result is the best round, because other load only adds switches.
func BenchmarkLoneTransactionContextSwitches(b *testing.B) {
	build(b, "")
	dir, err := os.MkdirTemp("/dev/shm", "decree-") // A disk would add waits of its own.
	if err != nil {
		b.Skip("no directory in memory: ", err)
	}
	b.Cleanup(func() { os.RemoveAll(dir) })
	participants, nodes := math.Inf(1), math.Inf(1)
	for b.Loop() {
		r := runBench(b, "--clients", "1", "--rounds", "5", "--warmup", "300ms", "--duration", "500ms", "--dir", dir)
		for _, round := range r.Steps[0].Rounds {
			s := round.Decree.Switches
			participants, nodes = min(participants, s.Participants), min(nodes, s.Leader+s.Followers)
		}
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(participants, "participant-switches/tx")
	b.ReportMetric(nodes, "node-switches/tx")
}
