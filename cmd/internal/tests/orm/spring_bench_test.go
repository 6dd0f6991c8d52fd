package orm

import (
	"flag"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/proxy"
)

// springWarmUp is the number of requests to a route before it is timed. HotSpot's optimizing compiler
// waits for up to 15,000 calls of a method.
var springWarmUp = flag.Int64("warm-up", 20_000, "the number of requests that warm up each JVM in BenchmarkSpring")

// BenchmarkSpring sends requests to the Spring example on decree, and to the same example on Narayana
// or, for one database, with Spring's JpaTransactionManager. Each iteration times both for a second,
// so a change in the machine's load affects both. The figures are medians of the iterations.
func BenchmarkSpring(b *testing.B) {
	jars := map[string]string{"decree": installed.buildSpringShop(b, "decree"), "narayana": installed.buildSpringShop(b, "narayana")}
	for _, delays := range [][]time.Duration{{0}, {time.Millisecond, 5 * time.Millisecond}} {
		b.Run(map[bool]string{true: "Local", false: "Delayed"}[delays[0] == 0], func(b *testing.B) {
			links := proxy.New(b)
			var config localcluster.Config
			if delays[0] > 0 {
				config.Proxy = links.Proxy
			}
			w := startWorld(b, databases.Postgres, config)
			var warehouses, participants []string
			for _, name := range []string{"north", "south"} {
				d := startDatabase(b, databases.Postgres, name)
				w.register(b, d)
				warehouses = append(warehouses, fmt.Sprintf("--shop.%s.url=%s", name, w.jdbcURL(b, d)))
				participants = append(participants, fmt.Sprintf("--decree.participants.%s=%[1]sDataSource", name))
			}
			env := []string{"JDK_JAVA_OPTIONS=", "POOL_SIZE=64"}
			decree := startSpringShop(b, w, jars["decree"], env, append(participants, warehouses...)...)
			compare := func(name, path string, baseline *springShop) {
				b.Run(name, func(b *testing.B) {
					links.SetDelay(0)
					for _, s := range []*springShop{decree, baseline} {
						s.rate(b, path, 16, func(done int64) bool { return done < *springWarmUp })
					}
					for _, delay := range delays {
						links.SetDelay(delay)
						for _, clients := range []int{1, 64} {
							b.Run(fmt.Sprint(clients, "Clients/", delay), func(b *testing.B) {
								compareRates(b, decree, baseline, func(s *springShop) float64 { return s.rate(b, path, clients, forASecond()) })
							})
						}
					}
				})
			}
			plain := startSpringShop(b, w, jars["decree"], env, "--spring.jta.enabled=false")
			compare("OneDatabase", "/samples", plain)
			plain.kill()
			narayana := startSpringShop(b, w, jars["narayana"], env, warehouses...)
			compare("TwoDatabases", "/orders", narayana)
			compare("FourDatabases", "/deliveries", narayana)
			w.settle(b)
		})
	}
}

func forASecond() (more func(done int64) bool) {
	end := time.Now().Add(time.Second)
	return func(int64) bool { return time.Now().Before(end) }
}

// compareRates measures both sides in each iteration, and reports the medians.
func compareRates[S any](b *testing.B, decree, baseline S, rate func(S) float64) {
	var own, other, ratios []float64
	rate(decree) // The pools grow in this round.
	rate(baseline)
	for b.Loop() {
		x, y := rate(decree), rate(baseline)
		own, other, ratios = append(own, x), append(other, y), append(ratios, x/y)
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(median(own), "decree/s")
	b.ReportMetric(median(other), "baseline/s")
	b.ReportMetric(100*median(ratios), "percent")
}

func (s *springShop) rate(b *testing.B, path string, clients int, more func(done int64) bool) float64 {
	return requestRate(b, clients, more, func() error { return s.post(path, 250) })
}

// requestRate sends requests while more returns true, and returns how many succeeded in a second.
func requestRate(b *testing.B, clients int, more func(done int64) bool, send func() error) float64 {
	var done atomic.Int64
	var workers sync.WaitGroup
	start := time.Now()
	for range clients {
		workers.Go(func() {
			for more(done.Load()) && !b.Failed() {
				if err := send(); err != nil {
					b.Error(err)
				}
				done.Add(1)
			}
		})
	}
	workers.Wait()
	return float64(done.Load()) / time.Since(start).Seconds()
}
