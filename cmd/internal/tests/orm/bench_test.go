package orm

import (
	"slices"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/proxy"
)

// A load is one part of the benchmark.
type load struct {
	name    string
	batch   int           // the orders that a program places and times in one round
	clients int           // 0 is a single client
	delay   time.Duration // added to each round trip on every link
}

var loads = []load{
	{name: "Local", batch: 100},
	{name: "Delayed", batch: 10, delay: 5 * time.Millisecond},
	{name: "64Clients", batch: 384, clients: 64},
}

// warmUpOrders is the number of orders of each kind before the first round. V8 and the JVM optimize a function
// only after many calls, while the others need just their connections and caches.
var warmUpOrders = map[string]int{"node": 1000, "java": 1000, "python": 128, "go": 128}

// BenchmarkOrder compares an order that decree commits with the same ORM code and two plain
// commits. An order inserts one row into each of two PostgreSQL servers. Each iteration is one round
// of both kinds, so a change in the machine's load affects both. The figures are medians of rounds.
func BenchmarkOrder(b *testing.B) {
	for _, l := range loads {
		b.Run(l.name, func(b *testing.B) {
			links := proxy.New(b)
			var config localcluster.Config
			if l.delay > 0 {
				config.Proxy = links.Proxy
			}
			w := startWorld(b, databases.Postgres, config)
			for _, s := range stacksOn(databases.Postgres) {
				// The delay would not apply to the pooler's links, and Java has BenchmarkSpring.
				if !s.pgbouncer && s.language != "java" {
					b.Run(s.String(), func(b *testing.B) { l.measure(b, w, s, links) })
				}
			}
			w.audit(b)
		})
	}
}

func (l load) measure(b *testing.B, w *world, s stack, links *proxy.Network) {
	p := w.startPrograms(b, []stack{s}, false)[0]
	millisecondsPerOrder := func(plain bool, count int) float64 {
		return w.placeOrders(b, p, request{Plain: plain, Repeat: count, Clients: l.clients})
	}
	links.SetDelay(0)
	millisecondsPerOrder(true, warmUpOrders[s.language])
	millisecondsPerOrder(false, warmUpOrders[s.language])
	links.SetDelay(l.delay)
	var plain, atomic []float64
	for b.Loop() {
		plain, atomic = append(plain, millisecondsPerOrder(true, l.batch)), append(atomic, millisecondsPerOrder(false, l.batch))
	}
	b.ReportMetric(0, "ns/op") // The time of a round means nothing.
	b.ReportMetric(median(atomic)/median(plain), "ratio")
	if l.clients > 0 {
		b.ReportMetric(1000/median(plain), "plain/s")
		b.ReportMetric(1000/median(atomic), "decree/s")
	} else {
		b.ReportMetric(median(plain), "plain-ms")
		b.ReportMetric(median(atomic), "decree-ms")
	}
	if l.delay > 0 {
		b.ReportMetric(float64(links.Measure().Microseconds())/1000, "link-ms")
	}
}

// placeOrders repeats an order with the settings in r, and returns the milliseconds that each took.
func (w *world) placeOrders(b *testing.B, p *program, r request) float64 {
	last := w.lastID.Add(int64(r.Repeat))
	first := last - int64(r.Repeat) + 1
	batch := order(first)
	batch.Plain, batch.Repeat, batch.Clients = r.Plain, r.Repeat, r.Clients
	got := p.run(b, batch, "committed")
	equal(b, "the number of new rows", len(w.billing.notes(b, first, last)), r.Repeat)
	return got.Seconds * 1000 / float64(r.Repeat)
}

func median(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }
