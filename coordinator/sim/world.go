package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/coordinator/linearizability"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// Plan is what a world is made from. The zero value of a field means its default.
type Plan struct {
	Seed      uint64
	Failovers int // after which the world ends: 100
	Nodes     int // at the beginning; 3, or 5 in one world of five
	// Calm has nothing done to the cluster: the world ends after Failovers rounds.
	Calm bool
	// HotRows has participants lock rows, and clients compete for a few of them. If the world is
	// also calm, participants are at worst slow, and clients wait for their outcomes.
	HotRows bool

	beforeAudit func(*World) // what a test does before the audit, to see it found
}

// defaultFailovers keeps a world small: what it has decided is in every snapshot and
// in every restart.
const defaultFailovers = 100

// Bounds of a world. They are virtual: waiting costs nothing.
const (
	// finishTimeout bounds the wait for what must happen once everything is repaired.
	finishTimeout = 2 * time.Minute
	// leaderTimeout is how long a fault may keep the cluster without a leader before the
	// next thing is done to it.
	leaderTimeout = 2 * time.Second
	// maxMessageDelay is longer than the latest message of a participant's is on its way.
	maxMessageDelay = 2 * time.Second
	// goroutineTimeout is longer than a goroutine of a dead node's Raft lives.
	goroutineTimeout = time.Minute
	// maxClients bounds the clients at a time.
	maxClients = 48
)

// The participants. The mute one cannot list what it holds prepared, so that
// prepares wait for their staging wherever it takes part (rule R4).
var (
	participantNames = []string{"accounts", "booking", "cargo", "dispatch"}
	noRecover        = "cargo"
)

// World is one cluster, its clients and participants, and what becomes of them.
type World struct {
	plan       Plan
	began      time.Time
	rng        *rand.Rand // of the goroutine that runs the world; see round
	network    *clustertest.Network
	fakes      participanttest.Fakes
	recorder   *linearizability.Recorder
	clients    sync.WaitGroup
	exits      sync.WaitGroup // processes: each is waited for to its end
	routes     cutRoutes
	sequential atomic.Int64 // transactions that leaders prepared in order
	cluster    string       // its id; set once by bootstrap

	openReaders atomic.Int64 // read-only transactions at participants

	mu             sync.Mutex
	members        map[string]*member     // guarded by mu
	violations     []string               // guarded by mu
	events         []string               // guarded by mu
	contents       map[txn.TxID][]content // guarded by mu: of every transaction, all that were submitted
	neverSealed    map[txn.TxID]bool      // guarded by mu: their clients never asked for a commit
	waitingClients map[txn.TxID]int       // guarded by mu: clients that wait for it
	keyedRequests  []*keyedRequest        // guarded by mu
	scripted       map[effect]bool        // guarded by mu: branches of orders that their participants have heard of
	effects        map[effect]string      // guarded by mu: payloads of commits that took effect
	commits        map[string][]txn.TxID  // guarded by mu: at each participant, in the order that they took effect
	reported       []txn.TxID             // guarded by mu: commits, in the order that clients learned of them
	reads          []consistentRead       // guarded by mu
	clientCount    int                    // guarded by mu: clients at present
	Tally                                 // guarded by mu

	// Of the goroutine that runs the world.
	nextNode   int      // its number
	epoch      uint64   // the newest term that drives
	leaderID   string   // who drives in it
	disturbed  bool     // something was done since that term began
	repairs    []repair // what was done and is not undone yet
	nextClient int      // its number
	nextKey    int      // its number
	rounds     uint64   // rounds so far
	moves      int      // how often all first members got new addresses
	leaderless int      // how many times in a row nobody led after all was repaired
	stuck      bool     // and nobody will lead
}

// effect names a branch at a participant.
type effect struct {
	participant string
	txid        txn.TxID
	number      int
}

// Run plays a world to its end and returns what it came to. Call it inside a
// bubble; when it returns nothing of the world is left running.
func Run(p Plan) *World {
	w := newWorld(p)
	w.bootstrap()
	for wanted := w.plan.Failovers; w.Failovers < wanted && !w.shouldStop(); { // Clients read the plan.
		w.round()
		if w.plan.Calm {
			wanted--
		}
	}
	w.finish()
	if p.beforeAudit != nil {
		p.beforeAudit(w)
	}
	w.audit()
	w.stopAll()
	return w
}

func newWorld(p Plan) *World {
	rng := rand.New(rand.NewPCG(p.Seed, 1))
	if p.Failovers == 0 {
		p.Failovers = defaultFailovers
	}
	if p.Nodes == 0 {
		p.Nodes = 3
		if rng.IntN(5) == 0 {
			p.Nodes = 5
		}
	}
	w := &World{
		plan: p, began: time.Now(), rng: rng, nextNode: 1,
		network: clustertest.NewNetwork(), fakes: participanttest.Fakes{}, recorder: linearizability.NewRecorder(),
		members: map[string]*member{}, contents: map[txn.TxID][]content{}, neverSealed: map[txn.TxID]bool{},
		waitingClients: map[txn.TxID]int{}, effects: map[effect]string{}, scripted: map[effect]bool{},
		commits: map[string][]txn.TxID{},
	}
	w.Tally.init()
	w.network.Delay(delays(p.Seed))
	for _, name := range participantNames {
		f := participanttest.NewFake()
		f.Mute(name == noRecover)
		if p.HotRows {
			f.UseLocks(p.locks(name))
		}
		f.OnCommit(func(b participants.Branch) {
			w.mu.Lock()
			defer w.mu.Unlock()
			w.effects[effect{name, b.TxID, b.Number}] = string(b.Payload)
			w.commits[name] = append(w.commits[name], b.TxID)
		})
		w.fakes[name] = f
	}
	return w
}

// delays are those of the links: mostly short, and now and then that of a packet
// which was lost and sent again; together with the pause between two heartbeats still
// less than a leader's lease, or leaders would fall without a fault.
func delays(seed uint64) func(from, to string) time.Duration {
	var mu sync.Mutex
	rng := rand.New(rand.NewPCG(seed, 2))
	return func(string, string) time.Duration {
		mu.Lock()
		defer mu.Unlock()
		if rng.IntN(200) == 0 {
			return between(rng, 10*time.Millisecond, 25*time.Millisecond)
		}
		return between(rng, 100*time.Microsecond, 1500*time.Microsecond)
	}
}

// between draws a duration.
func between(rng *rand.Rand, lo, hi time.Duration) time.Duration {
	return lo + time.Duration(rng.Int64N(int64(hi-lo)+1))
}

// bootstrap starts the first members and registers the participants.
func (w *World) bootstrap() {
	var starts sync.WaitGroup
	for range w.plan.Nodes {
		m := w.newMember()
		m.initial = true
	}
	for _, m := range w.all() {
		off := w.clockOffset()
		starts.Go(func() {
			ctx, cancel := context.WithTimeout(context.Background(), finishTimeout)
			defer cancel()
			if err := w.start(ctx, m, off); err != nil {
				w.violation("%s failed to start: %v", m.id, err)
			}
		})
	}
	starts.Wait()
	for _, name := range participantNames {
		w.register(name)
	}
	w.observeTerms()
	for _, proc := range w.running() {
		w.cluster = max(w.cluster, proc.node.Machine.ClusterID()) // a follower may not know it yet
	}
}

// register repeats until the answer is certain.
func (w *World) register(name string) {
	ctx, cancel := context.WithTimeout(context.Background(), finishTimeout)
	defer cancel()
	for ctx.Err() == nil {
		for _, proc := range w.running() {
			err := putParticipant(ctx, proc, name)
			switch {
			case err == nil:
				return
			case !errors.Is(err, coordinator.ErrNotLeader) && !errors.Is(err, coordinator.ErrOutcomeUnknown):
				w.violation("register %s: %v", name, err)
				return
			}
		}
		time.Sleep(10 * time.Millisecond)
	}
	w.violation("%s could not be registered", name)
}

func putParticipant(ctx context.Context, at *process, name string) error {
	_, err := at.node.PutParticipant(ctx, fsm.Operator{Who: "sim"}, participants.Registration{Name: name, Driver: driverName, Config: []byte("{}")})
	return err
}

// observeTerms looks for new terms. One that drives is a failover if something was done
// to the cluster since the last one.
func (w *World) observeTerms() {
	for _, proc := range w.running() {
		w.checkLevel(proc)
		epoch := proc.node.Machine.Cluster().Epoch
		if epoch <= w.epoch || !proc.node.Coordinator.Leads() {
			continue
		}
		first := w.epoch == 0
		w.epoch, w.leaderID = epoch, proc.member.id
		w.log("%s coordinates in term %d", w.leaderID, epoch)
		switch {
		case first:
		case w.disturbed:
			w.Failovers++
		default:
			w.Spontaneous++
		}
		w.disturbed = len(w.repairs) > 0 // what is still broken may cost the next term too
	}
}

// sleep lets time pass, and observes terms.
func (w *World) sleep(d time.Duration) {
	const interval = 5 * time.Millisecond
	for ; d > 0; d -= interval {
		time.Sleep(min(d, interval))
		w.observeTerms()
	}
}

// await lets time pass until something holds, false if it did not within d.
func (w *World) await(d time.Duration, cond func() bool) bool {
	const interval = 5 * time.Millisecond
	for end := time.Now().Add(d); !cond(); {
		if time.Now().After(end) {
			return false
		}
		time.Sleep(interval)
		w.observeTerms()
	}
	return true
}

// round has clients come, does something to the cluster in the middle of what they want,
// and waits for another term.
func (w *World) round() {
	const window = 40 * time.Millisecond
	// A source of its own: what came out otherwise in one round, because goroutines ran
	// in another order, shifts nothing in the next.
	w.rounds++
	w.rng = rand.New(rand.NewPCG(w.plan.Seed, w.rounds<<16))
	if w.plan.calmAndHot() {
		w.startHotClients(0)
		w.startRead(w.shortDelay(), nil)
		w.sleep(between(w.rng, 0, 10*window))
		if w.rng.IntN(10) == 0 {
			w.sleep(3 * time.Second) // Prepares return to parallel meanwhile.
		}
		return
	}
	clients := 1 + w.rng.IntN(4)
	if w.plan.HotRows && clients > 2 {
		w.startHotClients(between(w.rng, 0, 2*window))
		clients -= 3
	}
	for range clients {
		w.startClients(between(w.rng, 0, 2*window)) // some meet what the fault has left
	}
	if w.rng.IntN(2) == 0 {
		w.startKeyedRequest(between(w.rng, 0, 2*window))
	}
	if w.rng.IntN(2) == 0 { // The second read often shares the hold of the first, or waits for it.
		in := between(w.rng, 0, window)
		w.startRead(in, nil)
		w.startRead(in+between(w.rng, 0, 4*time.Millisecond), nil)
	}
	w.sleep(between(w.rng, 0, window))
	if w.rng.IntN(2) == 0 {
		w.awaitStep(Step(w.rng.IntN(int(steps))), window)
	}
	if !w.plan.Calm {
		w.injectFault()
	}
	w.sleep(between(w.rng, 0, window))
}

// log adds a line to the story.
func (w *World) log(format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	line := fmt.Sprintf("%10.3fs  ", time.Since(w.began).Seconds()) + fmt.Sprintf(format, args...)
	w.events = append(w.events, line)
}

// violation notes a violation.
func (w *World) violation(format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	line := fmt.Sprintf(format, args...)
	w.violations = append(w.violations, line)
	w.events = append(w.events, fmt.Sprintf("%10.3fs  WRONG: ", time.Since(w.began).Seconds())+line)
}

// Violations are what was found wrong, in order.
func (w *World) Violations() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.violations)
}

// Story tells what was done to the cluster, and who led, in virtual time.
func (w *World) Story() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return strings.Join(w.events, "\n") + "\n"
}

// shouldStop ends a world early that has shown enough.
func (w *World) shouldStop() bool { return w.stuck || len(w.Violations()) > 20 }
