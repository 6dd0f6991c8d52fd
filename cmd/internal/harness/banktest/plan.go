package banktest

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// Kind is a kind of fault.
type Kind string

// The kinds.
const (
	KillLeader   Kind = "leader"    // kill -9 of the leading node, which comes back later
	KillFollower Kind = "follower"  // the same to a node that does not lead
	PauseLeader  Kind = "pause"     // SIGSTOP of the leading node: it wakes up deposed
	Partition    Kind = "partition" // a one-way or two-way partition between the leader and the other nodes
	KillDatabase Kind = "database"  // kill -9 of a whole database server, which recovers later
	HangDatabase Kind = "hang"      // SIGSTOP of a whole database server
	KillService  Kind = "service"   // kill -9 of the kv store or the wallet
	CutLink      Kind = "link"      // bytes between nodes and a participant are held back
)

// All selects every kind in a list of faults.
const All = "all"

// profile describes how faults of one kind are scheduled.
type profile struct {
	kind   Kind
	weight int // relative frequency
	// A fault lasts between least and most, with a bias towards least. For faults that make a
	// resource unresponsive, most exceeds the delivery timeout (5s) and the transaction timeout
	// (15s), because short and long outages take different recovery paths.
	least, most time.Duration
	victims     []string // candidate participants (savings only with MySQL); empty for cluster faults
}

// The participant names. Databases can be killed or suspended, and services can be killed. savings
// exists only in tests with MySQL.
const (
	ledgerA, ledgerB, cards, savings, vault, wallet = "ledger-a", "ledger-b", "cards", "savings", "vault", "wallet"
)

// profiles lists every kind. Half of the faults hit the cluster, and most of those cause a
// failover.
var profiles = []profile{
	{KillLeader, 6, 300 * time.Millisecond, 3 * time.Second, nil},
	{PauseLeader, 4, 700 * time.Millisecond, 5 * time.Second, nil},
	{Partition, 4, 700 * time.Millisecond, 5 * time.Second, nil},
	{KillFollower, 2, 300 * time.Millisecond, 4 * time.Second, nil},
	{KillDatabase, 5, 100 * time.Millisecond, 3 * time.Second, []string{ledgerA, ledgerB, cards, savings}},
	{HangDatabase, 3, 300 * time.Millisecond, 17 * time.Second, []string{ledgerA, ledgerB, cards, savings}},
	{KillService, 3, 100 * time.Millisecond, 3 * time.Second, []string{vault, wallet}},
	{CutLink, 5, 300 * time.Millisecond, 17 * time.Second, []string{ledgerA, ledgerB, cards, savings, vault, wallet}},
}

// ParseFaults reads kinds separated by commas, or "all".
func ParseFaults(text string) ([]Kind, error) {
	if text == "" {
		return nil, nil
	}
	var kinds []Kind
	for name := range strings.SplitSeq(text, ",") {
		name = strings.TrimSpace(name)
		switch {
		case name == All:
			kinds = append(kinds, AllKinds()...)
		case slices.Contains(AllKinds(), Kind(name)):
			kinds = append(kinds, Kind(name))
		default:
			return nil, fmt.Errorf("unknown fault %q: expected %s, or %v", name, All, AllKinds())
		}
	}
	return slices.DeleteFunc(AllKinds(), func(k Kind) bool { return !slices.Contains(kinds, k) }), nil
}

// faultsText is the inverse of ParseFaults.
func faultsText(kinds []Kind) string {
	if slices.Equal(kinds, AllKinds()) {
		return All
	}
	var names []string
	for _, k := range kinds {
		names = append(names, string(k))
	}
	return strings.Join(names, ",")
}

// AllKinds returns every kind, in the order of profiles.
func AllKinds() []Kind {
	var kinds []Kind
	for _, t := range profiles {
		kinds = append(kinds, t.kind)
	}
	return kinds
}

// way selects the links and directions that a fault cuts.
type way uint8

const (
	bothWays way = iota // between the leader and the others
	outOnly             // what the leader sends
	inOnly              // what is sent to the leader
	everyone            // between all nodes and a participant, both ways
	ways
)

// fault is one fault of a plan.
type fault struct {
	number int           // from 1
	at     time.Duration // since the start
	kind   Kind
	victim string // a participant; empty for a cluster fault
	second bool   // selects the second of the two followers
	way    way    // for faults that cut links
	lasts  time.Duration
}

// clusterTarget is the target of faults that hit nodes.
const clusterTarget = "cluster"

// target returns the cluster or the participant that the fault hits. A target has only one fault at
// a time, because three nodes tolerate one failure and a participant that is down cannot also be
// partitioned.
func (f fault) target() string {
	if f.victim == "" {
		return clusterTarget
	}
	return f.victim
}

var targets = []string{clusterTarget, ledgerA, ledgerB, cards, savings, vault, wallet}

func (f fault) String() string {
	switch f.kind {
	case KillLeader:
		return "kill -9 of the leader"
	case KillFollower:
		return "kill -9 of a follower"
	case PauseLeader:
		return "SIGSTOP of the leader"
	case Partition:
		return [...]string{
			bothWays: "a partition between the leader and the others",
			outOnly:  "a one-way partition that drops traffic from the leader",
			inOnly:   "a one-way partition that drops traffic to the leader",
		}[f.way]
	case KillDatabase, KillService:
		return "kill -9 of " + f.victim
	case HangDatabase:
		return "SIGSTOP of " + f.victim
	case CutLink:
		return [...]string{
			bothWays: "a partition between the leader and " + f.victim,
			outOnly:  "a one-way partition from the leader to " + f.victim,
			inOnly:   "a one-way partition from " + f.victim + " to the leader",
			everyone: "a partition between all nodes and " + f.victim,
		}[f.way]
	default:
		return string(f.kind)
	}
}

// longest bounds a fault's duration, in fault intervals. Frequent faults must be short, or they
// would queue up at every target.
const longest = 4

// plan is an endless schedule of faults. It depends only on the seed, kinds, victims and interval,
// never on events in the test.
type plan struct {
	chance   *rand.Rand
	profiles []profile
	every    time.Duration
	last     int
}

func newPlan(cfg Config) *plan {
	p := &plan{chance: rand.New(rand.NewPCG(cfg.Seed, 0x6661756c74)), every: cfg.FaultEvery}
	for _, t := range profiles {
		if !slices.Contains(cfg.Faults, t.kind) {
			continue
		}
		if !cfg.MySQL {
			t.victims = slices.DeleteFunc(slices.Clone(t.victims), func(name string) bool { return name == savings })
		}
		p.profiles = append(p.profiles, t)
	}
	return p
}

// reached is the end of the interval of the last fault.
func (p *plan) reached() time.Duration { return time.Duration(p.last) * p.every }

// next returns the next fault. Each interval has one, at a random time.
func (p *plan) next() fault {
	t := p.draw()
	f := fault{
		number: p.last + 1,
		at:     p.reached() + time.Duration(p.chance.Int64N(int64(p.every))),
		kind:   t.kind,
		second: p.chance.IntN(2) == 1,
		way:    way(p.chance.IntN(int(ways))),
	}
	if len(t.victims) > 0 {
		f.victim = t.victims[p.chance.IntN(len(t.victims))]
	}
	if f.kind == Partition && f.way == everyone {
		f.way = bothWays // All the other nodes are everyone here.
	}
	long := p.chance.Float64()
	f.lasts = t.least + time.Duration(long*long*float64(min(t.most, longest*p.every)-t.least))
	p.last++
	return f
}

// draw picks a random kind according to the weights.
func (p *plan) draw() profile {
	sum := 0
	for _, t := range p.profiles {
		sum += t.weight
	}
	n := p.chance.IntN(sum)
	for _, t := range p.profiles {
		if n -= t.weight; n < 0 {
			return t
		}
	}
	panic("banktest: a draw past the sum of all weights")
}
