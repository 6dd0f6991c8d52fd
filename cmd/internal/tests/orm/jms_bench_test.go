package orm

import (
	"fmt"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/proxy"
)

// BenchmarkJMS compares decree with Narayana for listeners that write a row and send a reply. Both use
// pooled-jms and Agroal, and each has its own broker and database. Each iteration times a backlog on
// both, so a change in the machine's load affects both. The figures are medians of the iterations.
func BenchmarkJMS(b *testing.B) {
	links := proxy.New(b)
	for _, delay := range []time.Duration{0, 5 * time.Millisecond} {
		b.Run(map[bool]string{true: "Local", false: "Delayed"}[delay == 0], func(b *testing.B) {
			var config localcluster.Config
			if delay > 0 {
				config.Proxy = links.Proxy
			}
			decree := startWarmListeners(b, startWorld(b, databases.Postgres, config), "decree")
			config.Nodes = 1 // Narayana does not use its world's cluster.
			narayana := startWarmListeners(b, startWorld(b, databases.Postgres, config), "narayana")
			links.SetDelay(delay)
			defer links.SetDelay(0)
			compareRates(b, decree, narayana, func(w *jmsWorld) float64 { return w.rate(b, jmsBacklog) })
			decree.settle(b)
		})
	}
}

const jmsBacklog = 500

// startWarmListeners starts a broker and an application with that transaction manager, and warms up their JVMs.
func startWarmListeners(b *testing.B, base *world, manager string) *jmsWorld {
	const listeners, warmUp = 10, 10_000 // Agroal's pool has 10 connections.
	var args []string
	if manager == "decree" {
		// Agroal's auto-configuration would enlist its connections in the way that only Narayana accepts.
		const agroal = "io.agroal.springframework.boot.AgroalDataSource"
		args = []string{"--spring.datasource.type=" + agroal, fmt.Sprintf("--spring.autoconfigure.exclude=%sAutoConfiguration", agroal)}
	}
	w := startJMSWorld(b, base, buildJMSProject(b, manager+",agroal"), "JDK_JAVA_OPTIONS=")
	w.startWorker(b, manager, listeners, args...)
	for range warmUp / jmsBacklog {
		w.rate(b, jmsBacklog)
	}
	return w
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
