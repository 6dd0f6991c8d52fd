package bench

import "testing"

// BenchmarkBatches compares the same transfers with default settings and with "batch": false. Each load has its own nodes
// and servers. The sides take turns, so that all see the same noise. A missed goal is not an error, but a wrong sum is.
func BenchmarkBatches(b *testing.B) {
	const noLoss = "0.9 times the unbatched rate"
	for _, l := range []transferLoad{
		{name: "Spread", clients: 64, rows: defaultRows, goal: "2.5 times the unbatched rate"},
		{name: "HotRow", clients: 64, rows: 1, goal: "6 times the unbatched rate"},
		{name: "HotRejected", clients: 64, rows: 1, rejected: 0.1, goal: "3 times the unbatched rate"},
		{name: "OneClient", clients: 1, rows: defaultRows, goal: "at most 1.05 times the unbatched latency"},
		{name: "EightClients", clients: 8, rows: defaultRows, goal: noLoss},
		{name: "HalfRejected", clients: 64, rows: defaultRows, rejected: 0.5, goal: noLoss},
		{name: "Slow", clients: 64, rows: defaultRows, condition: " AND pg_sleep(0.005) IS NOT NULL", goal: noLoss},
		{name: "Analyze", clients: 64, rows: defaultRows, outside: "ANALYZE account; COMMIT; SELECT pg_sleep(0.1)", goal: noLoss},
		{name: "Locked", clients: 64, rows: defaultRows, goal: noLoss, // a different 1% of the rows every half second
			outside: "SELECT FROM account TABLESAMPLE BERNOULLI (1) FOR UPDATE SKIP LOCKED; SELECT pg_sleep(0.5)"},
	} {
		b.Run(l.name, func(b *testing.B) {
			w := startTransferWorld(b, transferServers{}, thisBuild(b).path)
			w.load = l // Its condition is part of the registered statement.
			l.compare(b, w.decreeSide("batched", true), w.decreeSide("unbatched", false))
			w.audit()
		})
	}
}
