package health

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/cluster"
)

func TestMonitorIgnoresAPassingFaultAndReportsAStuckCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m *Monitor
		var calls atomic.Int32
		hang := make(chan struct{})
		defer close(hang)
		m = NewMonitor("n1", Node{
			Members:  func() []cluster.Member { return membersOf(healthyRound(3, 1)) },
			Revision: func() uint64 { return 0 },
			Reports: func(context.Context) round {
				r := healthyRound(3, 1)
				r[0].Report.SelfCheck = m.SelfCheck()
				return r
			},
			Check: func() (_, _ *cluster.Fault) {
				switch calls.Add(1) {
				case 1:
					return nil, &cluster.Fault{Detail: "half written"}
				case 3:
					<-hang
				}
				return nil, nil
			},
		})
		expect := func(after time.Duration, want string) {
			t.Helper()
			time.Sleep(after)
			if got := describe(m.Health()); got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		}
		expect(0, "no node to spare (still checking)")
		ctx, stop := context.WithCancel(t.Context())
		go func() {
			defer stop()
			expect(time.Second, "1 more node can fail")
			expect(2*stuckAfter, "no node to spare | n1 could not restart: reading its files has taken more than 30s.")
		}()
		m.Run(ctx) // it must return although the check still hangs
	})
}
