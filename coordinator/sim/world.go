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

// Plan configures a world. Zero values select the defaults.
type Plan struct {
	Seed      uint64
	Failovers int // the world ends after this many; default 100
	Nodes     int // initial cluster size; by default 3, or 5 in one of five worlds
	// Calm disables cluster faults. The world then ends after Failovers rounds.
	Calm bool
	// HotRows makes participants lock rows, and clients compete for a few of them. If the world is also calm,
	// participants may be slow but never fail, and clients wait for their outcomes.
	HotRows bool
	// Databases makes the two participants that are databases lose commits. It cannot be combined with HotRows.
	Databases bool
	// XA adds an application with two XA resources.
	XA bool
	// Batches replaces the usual clients with a bank whose transfers run in batches.
	Batches bool
	// LostDisks makes nodes lose their disks and rejoin automatically. No operator adds, removes or moves nodes.
	LostDisks bool
	// RestoreIn is a directory. If it is set, a world with Batches ends with two restores from a backup.
	RestoreIn string
	// Disasters is how often a cluster of three has its disks rolled back or loses them all. It requires RestoreIn,
	// and replaces the other faults and clients.
	Disasters int
	// Without leaves out the circumstances of disasters whose descriptions contain one of these texts.
	Without []string

	beforeAudit func(*World) // lets a test corrupt the world to check that the audit notices
}

// defaultFailovers keeps a world small, because every decision adds to the cost of snapshots and restarts.
const defaultFailovers = 100

// Limits of a world. The durations are in virtual time.
const (
	// finishTimeout limits each wait for progress while no fault is active.
	finishTimeout = 2 * time.Minute
	// leaderTimeout is how long the world waits for a new leader after a fault.
	leaderTimeout = 2 * time.Second
	// maxMessageDelay exceeds the longest delay of a call to a participant.
	maxMessageDelay = 2 * time.Second
	// goroutineTimeout exceeds the time for which Raft's goroutines outlive their node.
	goroutineTimeout = time.Minute
	// maxClients limits the number of concurrent clients.
	maxClients = 48
)

// The participants. noRecover cannot list its prepared branches, so the prepares of its transactions must wait
// until the staging is applied (R4).
var (
	participantNames = []string{"accounts", "booking", "cargo", "dispatch"}
	noRecover        = "cargo"
)

// World is one simulated cluster with its clients and participants.
type World struct {
	plan       Plan
	began      time.Time
	rng        *rand.Rand // owned by the goroutine that calls Run; see round
	network    *clustertest.Network
	fakes      participanttest.Fakes
	databases  map[string]*database // set once
	bank       *bank                // set once; nil without Plan.Batches
	recorder   *linearizability.Recorder
	clients    sync.WaitGroup
	exits      sync.WaitGroup // goroutines that wait for processes to exit
	routes     cutRoutes
	sequential atomic.Int64 // transactions with sequential prepares
	cluster    string       // the cluster ID; set once by bootstrap

	adminCalls  atomic.Int64 // calls of runAdminCall that have not returned
	rolledBack  atomic.Bool  // from a rollback of disks until its repair
	abandoned   atomic.Bool  // an operator has dismissed a real loss of the log
	settled     atomic.Int64 // the number of payments before the present disaster, which no dismissal excuses
	openReaders atomic.Int64 // read-only transactions at participants

	mu             sync.Mutex
	members        map[string]*member         // guarded by mu
	violations     []string                   // guarded by mu
	events         []string                   // guarded by mu
	contents       map[txn.TxID][]content     // guarded by mu: every content that was submitted under each txid
	neverSealed    map[txn.TxID]bool          // guarded by mu: transactions whose clients never requested a commit
	waitingClients map[txn.TxID]int           // guarded by mu: the number of clients that wait for each txid
	keyedRequests  []*keyedRequest            // guarded by mu
	scripted       map[effect]bool            // guarded by mu: keyed branches whose responses are already scripted
	effects        map[effect]string          // guarded by mu: payloads of commits that took effect
	commits        map[string][]txn.TxID      // guarded by mu: at each participant, in the order that they took effect
	reported       []txn.TxID                 // guarded by mu: commits, in the order that clients learned of them
	reads          []consistentRead           // guarded by mu
	xa             map[txn.TxID]xaTransaction // guarded by mu
	outcomes       map[txn.TxID]txn.Decision  // guarded by mu: what the clients of payments received
	forced         map[txn.TxID]bool          // guarded by mu: commits whose abort an operator has forced
	hurried        map[txn.TxID]bool          // guarded by mu: commits that an operator has tried to abort
	clientCount    int                        // guarded by mu: running clients
	Tally                                     // guarded by mu

	// Owned by the goroutine that calls Run.
	payments   []*payment
	backups    [][]byte
	liveCopy   *site           // nil until a disaster starts one
	everPaused map[string]bool // the participants that an operator has paused
	nextNode   int
	epoch      uint64   // the newest term in which a leader has coordinated
	leaderID   string   // the leader of that term
	disturbed  bool     // a fault or repair has occurred since that term began
	repairs    []repair // one for each active fault
	nextClient int
	nextKey    int
	rounds     uint64 // rounds so far
	moves      int    // how often the initial members got new addresses
	leaderless int    // consecutive waits for a leader that failed with no fault active
	stuck      bool   // leaderless has reached maxLeaderless
}

// effect identifies a branch at a participant.
type effect struct {
	participant string
	txid        txn.TxID
	number      int
}

// Run simulates a world to its end and returns it. Call it inside a synctest bubble. It leaves no goroutine
// running.
func Run(p Plan) *World {
	w := newWorld(p)
	w.bootstrap()
	if p.Disasters > 0 {
		w.runDisasters()
		w.stopAll()
		return w
	}
	for wanted := w.plan.Failovers; w.Failovers < wanted && !w.shouldStop(); { // Count in a copy, because clients read the plan.
		w.round()
		if w.plan.Calm {
			wanted--
		}
	}
	if p.LostDisks {
		w.awaitReplacements()
	}
	w.finish()
	if p.beforeAudit != nil {
		p.beforeAudit(w)
	}
	w.audit()
	for n := 0; n < 2 && p.Batches && p.RestoreIn != "" && len(w.Violations()) == 0; n++ {
		if err := w.restoreBank(); err != nil {
			w.violation("restore: %v", err)
		}
	}
	w.stopAll()
	return w
}

func newWorld(p Plan) *World {
	rng := rand.New(rand.NewPCG(p.Seed, 1))
	if p.Failovers == 0 {
		p.Failovers = defaultFailovers
	}
	if p.Disasters > 0 {
		p.Nodes, p.Batches, p.LostDisks = 3, true, true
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
		commits: map[string][]txn.TxID{}, xa: map[txn.TxID]xaTransaction{}, outcomes: map[txn.TxID]txn.Decision{},
		forced: map[txn.TxID]bool{}, hurried: map[txn.TxID]bool{}, everPaused: map[string]bool{},
	}
	w.Tally.init()
	w.databases = newDatabases()
	if p.Batches {
		w.bank = newBank(w)
	}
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

// delays returns the link latencies. Most are short, and a few simulate a retransmitted packet. Even those,
// added to the heartbeat interval, stay below the leader lease, so that no leader steps down without a fault.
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

// between returns a random duration from lo to hi, inclusive.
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
	if w.plan.Batches {
		w.openBank()
	}
}

// register registers a participant, and retries until the result is definite.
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
	_, err := at.node.PutParticipant(ctx, fsm.Operator{Who: "sim"}, participants.Registration{Name: name, Driver: driverOf(name), Config: []byte("{}")})
	return err
}

// observeTerms looks for a leader that coordinates in a new term. That counts as a failover if a fault or
// repair has occurred since the previous term began.
func (w *World) observeTerms() {
	for _, proc := range w.running() {
		w.checkNoAlarm(proc)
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
		w.disturbed = len(w.repairs) > 0 // an active fault may end the next term too
	}
}

// sleep advances virtual time while observing terms.
func (w *World) sleep(d time.Duration) {
	const interval = 5 * time.Millisecond
	for ; d > 0; d -= interval {
		time.Sleep(min(d, interval))
		w.observeTerms()
	}
}

// await advances virtual time until cond is true. It returns false if that takes longer than d.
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

// round starts some clients, injects a fault while their requests are in progress, and waits for a new term.
func (w *World) round() {
	const window = 40 * time.Millisecond
	// Each round has its own random source, so that a different interleaving in one round does not change the
	// next.
	w.rounds++
	w.rng = rand.New(rand.NewPCG(w.plan.Seed, w.rounds<<16))
	if w.plan.Batches {
		w.bankRound()
		return
	}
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
		w.startClients(between(w.rng, 0, 2*window)) // some start after the fault
	}
	if w.rng.IntN(2) == 0 {
		w.startKeyedRequest(between(w.rng, 0, 2*window))
	}
	if w.rng.IntN(2) == 0 { // The second read often shares the hold of the first, or waits for it.
		in := between(w.rng, 0, window)
		w.startRead(in, nil)
		w.startRead(in+between(w.rng, 0, 4*time.Millisecond), nil)
	}
	if w.plan.XA {
		w.startXA(between(w.rng, 0, window))
	}
	w.sleep(between(w.rng, 0, window))
	if w.rng.IntN(2) == 0 {
		w.awaitStep(Step(w.rng.IntN(int(steps))), window)
	}
	if w.plan.Databases && w.rng.IntN(4) == 0 {
		w.disturbDatabase()
	}
	if !w.plan.Calm {
		w.injectFault()
	}
	w.sleep(between(w.rng, 0, window))
}

// log adds a line to the event log.
func (w *World) log(format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.logLocked(format, args...)
}

func (w *World) logLocked(format string, args ...any) {
	line := fmt.Sprintf("%10.3fs  ", time.Since(w.began).Seconds()) + fmt.Sprintf(format, args...)
	w.events = append(w.events, line)
}

// violation records a failed check.
func (w *World) violation(format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	line := fmt.Sprintf(format, args...)
	w.violations = append(w.violations, line)
	w.events = append(w.events, fmt.Sprintf("%10.3fs  WRONG: ", time.Since(w.began).Seconds())+line)
}

// Violations returns the failed checks in the order that they occurred.
func (w *World) Violations() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.violations)
}

// Story returns the event log: the faults, repairs and leader changes, with their virtual times.
func (w *World) Story() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return strings.Join(w.events, "\n") + "\n"
}

// shouldStop reports whether the world is stuck or has enough violations to end early.
func (w *World) shouldStop() bool { return w.stuck || len(w.Violations()) > 20 }
