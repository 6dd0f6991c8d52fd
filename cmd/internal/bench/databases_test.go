package bench

import (
	"math"
	"math/rand/v2"
	"testing"
	"time"
)

func TestZipfChoosesRowsByTheirWeights(t *testing.T) {
	const draws = 100_000
	transfers, random := newTransfers(4, 0.99), rand.New(rand.NewPCG(1, 2))
	var chosen [4]float64
	for range draws {
		chosen[transfers.row(random)]++
	}
	for row, want := range []float64{0.4776, 0.2404, 0.1609, 0.1211} {
		if got := chosen[row] / draws; math.Abs(got-want) > 0.01 {
			t.Errorf("row %d has a share of %.4f, want %.4f", row, got, want)
		}
	}
}

func TestTransfersListTheirBranchesInRandomOrder(t *testing.T) {
	transfers := newTransfers(defaultRows, 0)
	payerFirst := 0
	for n := range uint64(1000) {
		if transfers.branches(1, n)[0].Participant() == payer {
			payerFirst++
		}
	}
	if payerFirst < 400 || payerFirst > 600 {
		t.Errorf("the payer is first in %d of 1000 transfers", payerFirst)
	}
}

func TestHotTransfersUseOneRow(t *testing.T) {
	transfers := newTransfers(defaultRows, 0.99)
	transfers.hot.Store(true)
	random := rand.New(rand.NewPCG(1, 2))
	for range 200 {
		if row := transfers.row(random); row != 0 {
			t.Fatalf("a hot transfer updates row %d", row)
		}
	}
}

func TestSumsMustMatchTheCommits(t *testing.T) {
	for _, tt := range []struct {
		name                               string
		paid, received, committed, unknown int64
		ok                                 bool
	}{
		{"every commit moved a coin", 5, 5, 5, 0, true},
		{"an unknown outcome was a commit", 6, 6, 5, 2, true},
		{"only one branch committed", 6, 5, 5, 1, false},
		{"a commit was lost", 4, 4, 5, 1, false},
		{"an aborted transfer moved a coin", 6, 6, 5, 0, false},
	} {
		if err := checkSums(tt.paid, tt.received, tt.committed, tt.unknown); (err == nil) != tt.ok {
			t.Errorf("%s: got %v", tt.name, err)
		}
	}
}

func TestSumMetricAddsOnlyTheNamedSeries(t *testing.T) {
	page := "# HELP a_total 7\na_total 2\na_total{name=\"x y\"} 1e+03\na_total_more 5\n"
	if got := sumMetric([]byte(page), "a_total"); got != 1002 {
		t.Errorf("got %g, want 1002", got)
	}
}

func TestCommitsResumeAfterTheStall(t *testing.T) {
	started := time.Now()
	stopped := started.Add(2 * time.Second)
	at := func(ms int) time.Time { return started.Add(time.Duration(ms) * time.Millisecond) }
	var commits []span
	for ms := range 300 { // these began before the contention
		commits = append(commits, span{at(-1), at(ms)})
	}
	for ms := range 10 { // these committed before the first deadlock
		commits = append(commits, span{at(0), at(ms)})
	}
	if got := resumedAfter(commits, started, stopped, lateRate(commits, started, stopped)); got != -1 {
		t.Errorf("commits resumed after %gs during a stall that never ends", got)
	}
	for ms := 400; ms <= 2000; ms += 5 {
		commits = append(commits, span{at(ms - 5), at(ms)})
	}
	rate := lateRate(commits, started, stopped)
	if got := resumedAfter(commits, started, stopped, rate); rate != 200 || got != 0.4 {
		t.Errorf("commits resumed at %g/s after %gs, want 200/s after 0.4s", rate, got)
	}
}
