package bench

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/transport/client"
)

const (
	overloadTime = 20 * time.Second
	// overloadTimeout is short, so that a queue at twice the capacity outgrows it in the first half of overloadTime.
	overloadTimeout = 4 * time.Second
	// calmTime is the length of the light load that precedes a hang or a spike.
	calmTime = 2 * time.Second
)

// comparison measures two programs. In its arrays, this version comes first and the baseline second.
type comparison struct {
	builds     [2]build
	capacities map[string]float64 // by participant
}

// BenchmarkOverload offers load at fixed arrival rates, and prints each figure next to its goal. A missed goal is
// not an error. Each scenario starts new clusters of this version and of the baseline that -against names. The
// manual's baseline is 0.4.0, which has no admission control. The capacity is the rate that 14 clients reach on the
// baseline when each waits for its response.
// Bystanders are ten transactions a second on another database of the same server.
//
//   - Curve: An order holds one of seven connections for 250 ms. Orders arrive for 20 seconds with a timeout of
//     4 seconds, and the commits of the last 10 seconds count.
//   - HotRow: The method is the same, but every order locks the same row for 30 ms. A busy host lowers the result.
//   - HungService: Twenty orders a second each have a database branch and a payment. The payment service stops
//     responding until the bystanders of the next 20 seconds have finished. The server has 64 prepared slots.
//   - Recovery: Five times the capacity arrives for 20 seconds with the default timeout, and then four orders a
//     second. Latency is normal from the start of the first three seconds in which every order commits within
//     twice the earlier median.
//   - Backlog: A service that handles 20 requests a second comes back to 600 committed notifications. The count
//     ends when they are delivered, or after 50 seconds.
func BenchmarkOverload(b *testing.B) {
	c := comparison{bothBuilds(b), map[string]float64{}}
	for _, multiple := range []float64{0.5, 1, 2, 5, 10} {
		b.Run(fmt.Sprintf("Curve/%gx", multiple), func(b *testing.B) { c.commitsAt(b, multiple, slowOrder) })
	}
	b.Run("HotRow", func(b *testing.B) { c.commitsAt(b, 2, hotOrder) })
	b.Run("HungService", c.hungService)
	b.Run("Recovery", c.recovery)
	b.Run("Backlog", c.backlog)
}

func (c comparison) startShops(b *testing.B) [2]*shop {
	return [2]*shop{startShop(b, c.builds[0].path), startShop(b, c.builds[1].path)}
}

// sideBySide measures both programs at once, which suits scenarios that mostly wait, and logs the results.
func (c comparison) sideBySide(b *testing.B, measure func(i int) string) {
	var results [2]string
	var running sync.WaitGroup
	for i := range results {
		running.Go(func() { results[i] = measure(i) })
	}
	running.Wait()
	for i, text := range results {
		b.Logf("%-12s  %s", c.builds[i].name, text)
	}
	b.ReportMetric(0, "ns/op")
}

// capacity returns the commits a second of clients that wait for each response. It is measured once, and on the
// baseline, so that a version that throttles too much cannot lower its own goal.
func (c comparison) capacity(shops [2]*shop, order client.Branch) float64 {
	const clients, warmup, length = 14, time.Second, 7 * time.Second
	name := order.Participant()
	if c.capacities[name] == 0 {
		all := shops[1].offer(Step{Clients: clients}, length, 0, order)
		if c.capacities[name] = commitRate(all, warmup, length); c.capacities[name] == 0 {
			shops[1].b.Fatalf("nothing commits without overload: %v", all[0].err)
		}
	}
	return c.capacities[name]
}

// commitsAt offers a multiple of the capacity to new clusters, and logs their commit rates in the second half.
func (c comparison) commitsAt(b *testing.B, multiple float64, order client.Branch) {
	shops := c.startShops(b)
	capacity := c.capacity(shops, order)
	b.Logf("%.1f orders/s offered to a capacity of %.1f/s (goal above the capacity: at least 80%% of it)", multiple*capacity, capacity)
	c.sideBySide(b, func(i int) string {
		responses := shops[i].startOverload(multiple*capacity, overloadTimeout, order)
		bystanders := shops[i].runBystanders(overloadTimeout)
		orders := <-responses
		rate := commitRate(orders, overloadTime/2, overloadTime)
		return fmt.Sprintf("%.1f commits/s, %.0f%% of the capacity; %s; %s", rate, 100*rate/capacity, describeResponses(orders), bystanders)
	})
}

// hungService sends enough orders that those which wait for the service could fill the server's slots several times.
func (c comparison) hungService(b *testing.B) {
	const rate = 20
	shops := c.startShops(b)
	var hung [2]sync.Mutex // locked while the service hangs
	var payment client.Branch
	for i, s := range shops {
		payment = s.addService(func() int {
			hung[i].Lock()
			defer hung[i].Unlock()
			return http.StatusOK
		}, "prepare", "commit", "abort")
	}
	c.sideBySide(b, func(i int) string {
		if calm := shops[i].offer(Step{Rate: rate}, calmTime, 0, fastOrder, payment); countOf(calm, nil) == 0 {
			b.Errorf("nothing commits before the service hangs: %v", calm[0].err)
		}
		hung[i].Lock()
		orders := shops[i].startOverload(rate, 0, fastOrder, payment)
		bystanders := shops[i].runBystanders(0)
		hung[i].Unlock()
		return bystanders + "; " + describeResponses(<-orders)
	})
}

// recovery follows an overload with a light load, and finds the first steady period in which every order commits within
// twice the normal time. A later pause of the machine does not count.
func (c comparison) recovery(b *testing.B) {
	const multiple, lightRate, steady, watched = 5, 4, 3 * time.Second, 22 * time.Second
	shops := c.startShops(b)
	capacity := c.capacity(shops, slowOrder)
	c.sideBySide(b, func(i int) string {
		normal := FigureOver(shops[i].offer(Step{Rate: lightRate}, calmTime, 0, slowOrder), latency).Median
		spike := shops[i].startOverload(multiple*capacity, 0, slowOrder)
		time.Sleep(overloadTime)
		var recovered time.Duration
		after := shops[i].offer(Step{Rate: lightRate}, watched, 0, slowOrder)
		slices.SortFunc(after, func(a, b response) int { return cmp.Compare(a.sent, b.sent) })
		for _, r := range after {
			if r.sent < recovered+steady && (r.err != nil || latency(r) > 2*normal) {
				recovered = r.sent + time.Second/lightRate
			}
		}
		verdict := "normal"
		if recovered+steady > watched {
			verdict = "still not normal"
		}
		return fmt.Sprintf("latency is %s after %.1f s (goal: within 5 s); %s", verdict, recovered.Seconds(), describeResponses(<-spike))
	})
}

// backlog commits notifications while their service is down, and counts the requests once it is back. Like most
// servers, the service also works on requests whose clients have given up.
func (c comparison) backlog(b *testing.B) {
	const notifications, workers, serviceTime, watched = 600, 4, 200 * time.Millisecond, 50 * time.Second
	shops, ctx := c.startShops(b), b.Context()
	var up atomic.Bool
	var requests [2]atomic.Int64
	for i, s := range shops {
		working := make(chan struct{}, workers)
		notification := s.addService(func() int {
			if !up.Load() {
				return http.StatusServiceUnavailable
			}
			requests[i].Add(1)
			working <- struct{}{}
			async.Sleep(ctx, serviceTime)
			<-working
			return http.StatusOK
		}, "commit")
		for range notifications {
			mustSucceed(b, resultError(s.clients[0](ctx, client.Transaction{Branches: []client.Branch{notification}, Wait: client.WaitDecision})))
		}
	}
	up.Store(true)
	c.sideBySide(b, func(i int) string {
		ctx, cancel := context.WithTimeout(ctx, watched)
		defer cancel()
		began, delivered := time.Now(), 0
		// A backlog that does not drain in time is a result too.
		_ = localcluster.Await(ctx, "the backlog to drain", func(ctx context.Context) (bool, error) {
			if view, err := leaderOf(ctx, shops[i].Admin); err == nil {
				delivered = notifications - int(view.GetUnfinished())
			}
			return delivered == notifications, nil
		})
		sent := requests[i].Load()
		return fmt.Sprintf("%.2f requests for each delivery (goal: at most 1.2); %d requests, and %d of %d delivered after %.0f s",
			float64(sent)/float64(delivered), sent, delivered, notifications, time.Since(began).Seconds())
	})
}
