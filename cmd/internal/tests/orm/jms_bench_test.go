//go:build orm

package orm

import (
	"fmt"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// BenchmarkJMS compares decree with Narayana for listeners that write a row and send a reply. Both use
// pooled-jms and Agroal, and each has its own broker and database. Each iteration times a backlog on
// both, so a change in the machine's load affects both. The figures are medians of the iterations.
func BenchmarkJMS(b *testing.B) {
	const listeners, backlog, warmUp = 10, 500, 10_000 // Agroal's pool has 10 connections.
	links := &network{t: b}
	start := func(b *testing.B, config testcluster.Config, manager string, args ...string) *jmsWorld {
		w := startJMSWorld(b, startWorld(b, databases.Postgres, config), buildJMSProject(b, manager+",agroal"), "JDK_JAVA_OPTIONS=")
		w.startWorker(b, manager, listeners, args...)
		for range warmUp / backlog {
			w.rate(b, backlog)
		}
		return w
	}
	for _, delay := range []time.Duration{0, 5 * time.Millisecond} {
		b.Run(map[bool]string{true: "Local", false: "Delayed"}[delay == 0], func(b *testing.B) {
			var config testcluster.Config
			if delay > 0 {
				config.Proxy = links.proxy
			}
			// Agroal's auto-configuration would enlist its connections in the way that only Narayana accepts.
			const agroal = "io.agroal.springframework.boot.AgroalDataSource"
			decree := start(b, config, "decree", "--spring.datasource.type="+agroal, fmt.Sprintf("--spring.autoconfigure.exclude=%sAutoConfiguration", agroal))
			config.Nodes = 1 // Narayana does not use its world's cluster.
			narayana := start(b, config, "narayana")
			links.delay.Store(int64(delay))
			defer links.delay.Store(0)
			var own, other, ratios []float64
			for b.Loop() {
				x, y := decree.rate(b, backlog), narayana.rate(b, backlog)
				own, other, ratios = append(own, x), append(other, y), append(ratios, x/y)
			}
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(median(own), "decree/s")
			b.ReportMetric(median(other), "baseline/s")
			b.ReportMetric(100*median(ratios), "percent")
			decree.settle(b)
		})
	}
}

// rate returns how many messages of a backlog get a reply in a second.
func (w *jmsWorld) rate(b *testing.B, backlog int64) float64 {
	w.send(b, backlog)
	start := time.Now()
	w.command(b, "await-replies")
	elapsed := time.Since(start)
	poll.Until(b, "one row for each message", func() bool { return w.orders.count(b, "handled") == w.sent })
	return float64(backlog) / elapsed.Seconds()
}
