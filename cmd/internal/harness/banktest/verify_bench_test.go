package banktest

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/bank"
)

// BenchmarkCommitCheck measures what it costs to look for each commit once, as the continuous check does.
// That is less than the noise in a rate of commits. So it times the full check, which sends the same queries
// and also reads the history, and compares that with the time that 64 writers needed for those commits.
func BenchmarkCommitCheck(b *testing.B) {
	const writing = 20 * time.Second
	accounts := startSQLBank(b, 1000)
	accounts.must(accounts.RunDuring(b.Context(), bank.Traffic{Seed: 1, Workers: 64}, accounts.count, func(context.Context) error {
		time.Sleep(writing)
		return nil
	}))
	accounts.awaitSettled()
	var checked atomic.Int64
	for b.Loop() {
		var checks sync.WaitGroup
		for _, store := range accounts.Stores {
			checks.Go(func() {
				found, err := accounts.Cluster.Client.VerifyParticipant(b.Context(), store.Name())
				if err != nil || found.GetIntact() == 0 || found.GetLost()+found.GetUnknown() > 0 {
					b.Errorf("verify %s: %v, %v", store.Name(), found, err)
				}
				checked.Add(int64(found.GetIntact()))
			})
		}
		checks.Wait()
	}
	b.ReportMetric(float64(checked.Load())/float64(b.N), "branches")
	b.ReportMetric(100*b.Elapsed().Seconds()/float64(b.N)/writing.Seconds(), "%-of-writing")
}
