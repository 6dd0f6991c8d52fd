//test:race

package xarecovery

import (
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// A sweep visits every branch, so it runs only once in each grace period.
func TestTrackerIsBoundedAndSweptPeriodically(t *testing.T) {
	tier.From(t, tier.CI)
	tracker, start := Tracker{Grace: time.Second}, time.Unix(1000, 0)
	var scan Scan
	for i := range maxTracked + 1 {
		scan.Prepared = append(scan.Prepared, txn.TxID{byte(i), byte(i >> 8), byte(i >> 16)})
	}
	tracker.Report(scan, nil, start)
	for i, want := range []int{maxTracked, maxTracked, 0} {
		age := keptFor*tracker.Grace + time.Duration(i)*tracker.Grace/2
		tracker.Report(Scan{}, nil, start.Add(age))
		if got := len(tracker.branches); got != want {
			t.Errorf("%d branches are tracked after %s, want %d", got, age, want)
		}
	}
}
