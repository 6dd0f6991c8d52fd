package bench

import (
	"flag"
	"testing"
	"time"
)

var linkDelay = flag.Duration("delay", 0, "the time that BenchmarkRelease adds to each round trip on every link")

// BenchmarkRelease compares the default path with that of the build that -against names. Both have default settings, and
// their own nodes and servers. A missed goal is not an error, but a wrong sum is.
func BenchmarkRelease(b *testing.B) {
	var sides []*side
	for _, build := range bothBuilds(b) {
		s := startTransferWorld(b, transferServers{delay: *linkDelay}, build.path).decreeSide("bank", true)
		s.name, sides = build.name, append(sides, s)
		s.world.links.SetDelay(*linkDelay)
	}
	for _, l := range []transferLoad{
		{name: "OneClient", clients: 1, rows: defaultRows},
		{name: "TwoClients", clients: 2, rows: defaultRows},
		{name: "Block", clients: 1, rows: defaultRows, block: 30 * time.Millisecond},
		{name: "Spread8", clients: 8, rows: defaultRows},
		{name: "Spread64", clients: 64, rows: defaultRows},
		// A hot row comes last, because its old versions slow the database until they are vacuumed.
		{name: "HotRow", clients: 64, rows: 1},
		{name: "Bystander", clients: 64, rows: 1, bystander: true},
		{name: "SharedRow", clients: 64, rows: 1, // another program holds the row too
			sessions: 4, outside: "UPDATE account SET balance = balance WHERE id = 0; SELECT pg_sleep(0.003)"},
	} {
		l.goal = "0.95 times the rate"
		b.Run(l.name, func(b *testing.B) { l.compare(b, sides...) })
	}
	for _, s := range sides {
		s.world.b = b
		s.world.audit()
	}
}
