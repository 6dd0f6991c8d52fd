package drive_test

// A world of the failover simulator has one virtual clock, one event queue and one random source. Everything
// runs on one goroutine, in an order that depends only on the seed.

import (
	"container/heap"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/fsm/txn/txntest"
)

// Only the proportions of these durations matter. Messages and log entries take a few milliseconds and a
// transaction needs several of each, so a leader that fails about every 50 ms interrupts transactions.
const (
	thinkTime       = 40 * time.Millisecond // between a client's transactions
	requestTimeout  = 400 * time.Millisecond
	callTimeout     = 60 * time.Millisecond
	backoffCap      = 200 * time.Millisecond
	receiptDelay    = 20 * time.Millisecond
	partialAfter    = 200 * time.Millisecond
	orphanGrace     = 50 * time.Millisecond
	scanInterval    = 300 * time.Millisecond
	maxMessageDelay = 2 * time.Second
	clients         = 3
	resources       = 3

	// shortRetention lets finished transactions expire during a run, while late messages still find their
	// tombstones.
	shortRetention = maxMessageDelay + time.Second

	// settleTime is long enough for all work to finish once faults stop: the latest message plus several scans.
	settleTime = maxMessageDelay + 5*scanInterval + 5*backoffCap
)

// world is a cluster with its clients and participants. Raft is modelled as a single log. When a leader fails,
// a random prefix of its uncommitted entries turns out to be committed.
type world struct {
	rng    *rand.Rand
	now    txn.Time
	events events
	seq    uint64
	trace  io.Writer // nil for none
	names  map[txn.TxID]string

	// The replicated state, after every committed entry.
	cluster txn.Cluster
	index   uint64
	states  map[txn.TxID]*txn.Transaction
	open    []txn.TxID                    // unfinished, sorted
	last    map[txn.TxID]*txn.Transaction // includes expired transactions

	term      uint64
	opened    uint64    // the last term whose epoch was opened
	leader    *leader   // nil during an election
	deposed   []*leader // former leaders that still believe they lead
	inherited []*entry  // the failed leader's entries that commit before the next leader's

	resources     []*resource
	txClients     []*txClient
	keyedRequests []*keyedRequest

	// Backups, and the oracle's record of what restores have lost (R15).
	saved       []backup
	restored    txn.Time                      // the time of the last restore
	lost        map[txn.TxID]*txn.Transaction // last state of each transaction that a restore lost or left undecided
	reported    map[txn.TxID]txn.Decision     // the decisions that clients received
	reusedTxids map[txn.TxID]bool             // used with several contents
	runContents map[txn.TxID]txn.Fingerprint  // of the runs of keys

	// The features of this world, chosen at random.
	expiresHistory bool // finished transactions expire after shortRetention
	manualEnds     bool // administrators end prepared branches by hand
	hasRestores    bool // all nodes are sometimes lost, and a backup is restored
	// With reusesTxids, a txid is often submitted twice with different content. Read-only branches, late
	// messages and unwritten entries are more common too.
	reusesTxids bool

	// lockTimeout is how long a prepare waits for a hot row. It is zero in a world without locks.
	lockTimeout time.Duration
	waited      map[txn.TxID]bool // transactions that have waited for a lock

	hasBatches bool
	batches    uint32 // how many were started

	failAtStep string // the step at which the leader fails next; empty if a timer decides
	faultsOff  bool
	stats      stats
}

// stats are counted over many worlds.
type stats struct {
	failovers, transactions              int
	committed, aborted                   int
	answers, unknown, late, staleEntries int
	finalAnswers, runs                   int // final answers to requests with a key, and the runs started for them
	refused, forgotten, damaged          int
	unwritten                            int
	deadlocks, sequential, lockTimeouts  int
	restores, lost, arbitrations         int            // restores, the decisions that they lost, and operators' decisions
	leftPrepared                         int            // prepared branches that only an operator can end
	batches                              map[string]int // by batchEvents
	failuresByStep                       map[string]int
}

func newStats() stats { return stats{failuresByStep: map[string]int{}, batches: map[string]int{}} }

func (s *stats) add(o stats) {
	for event, n := range o.batches {
		s.batches[event] += n
	}
	s.failovers += o.failovers
	s.transactions += o.transactions
	s.committed += o.committed
	s.aborted += o.aborted
	s.answers += o.answers
	s.finalAnswers += o.finalAnswers
	s.runs += o.runs
	s.unknown += o.unknown
	s.late += o.late
	s.staleEntries += o.staleEntries
	s.refused += o.refused
	s.unwritten += o.unwritten
	s.deadlocks += o.deadlocks
	s.sequential += o.sequential
	s.lockTimeouts += o.lockTimeouts
	s.forgotten += o.forgotten
	s.damaged += o.damaged
	s.leftPrepared += o.leftPrepared
	s.restores += o.restores
	s.lost += o.lost
	s.arbitrations += o.arbitrations
	for k, n := range o.failuresByStep {
		s.failuresByStep[k] += n
	}
}

// violation is the panic value for a broken invariant.
type violation struct{ text string }

func newWorld(seed uint64, trace io.Writer) *world {
	w := &world{
		rng:   rand.New(rand.NewPCG(seed, 1)),
		now:   txntest.Beginning,
		trace: trace,
		names: map[txn.TxID]string{}, runContents: map[txn.TxID]txn.Fingerprint{},
		states: map[txn.TxID]*txn.Transaction{},
		last:   map[txn.TxID]*txn.Transaction{},
		stats:  newStats(),

		lost: map[txn.TxID]*txn.Transaction{}, reported: map[txn.TxID]txn.Decision{}, reusedTxids: map[txn.TxID]bool{},
		waited: map[txn.TxID]bool{},
	}
	w.expiresHistory, w.manualEnds, w.reusesTxids = w.rng.IntN(4) == 0, w.rng.IntN(4) == 0, w.rng.IntN(4) == 0
	w.hasRestores = !w.manualEnds && w.rng.IntN(4) == 0
	for i := range resources {
		w.resources = append(w.resources, newResource(w, []string{"bank", "shop", "hotel"}[i]))
	}
	w.hasBatches = seed%4 == 2
	if seed%4 == 0 { // Other worlds draw no random numbers here, so regression seeds stay valid.
		w.lockTimeout = shortLockTimeout
		for _, r := range w.resources {
			r.reportsWaits = w.rng.IntN(5) > 0
		}
	}
	return w
}

// violate stops the world.
func (w *world) violate(format string, args ...any) {
	panic(violation{fmt.Sprintf(format, args...)})
}

// run simulates a number of failovers, lets the cluster settle, and audits it. It panics on a violation.
func (w *world) run(failovers int) {
	w.elect()
	for range clients {
		w.after(w.upTo(thinkTime), w.nextTxClient)
	}
	w.after(w.upTo(thinkTime), w.nextKeyedRequest)
	if w.hasRestores {
		w.save()
		w.after(w.upTo(maxClusterLifetime), w.loseCluster)
	}
	if w.hasRestores || w.manualEnds {
		w.after(operatorInterval, w.operate)
	}
	for w.stats.failovers < failovers {
		w.step()
	}
	w.stopFaults()
	for end := w.now.Add(settleTime); w.now < end && len(w.events) > 0; {
		w.step()
	}
	w.audit()
}

func (w *world) stopFaults() {
	w.faultsOff, w.failAtStep = true, ""
	w.logf("--- faults stop")
	for _, l := range slices.Clone(w.deposed) {
		l.stepDown()
	}
}

// step runs the next event.
func (w *world) step() {
	e := heap.Pop(&w.events).(event)
	w.now = e.at
	e.do()
}

// after schedules do to run after d.
func (w *world) after(d time.Duration, do func()) {
	w.seq++
	heap.Push(&w.events, event{w.now.Add(d), w.seq, do})
}

// chance returns true with the given probability in thousandths, and always false once faults are off.
func (w *world) chance(permille int) bool {
	return !w.faultsOff && w.rng.IntN(1000) < permille
}

// chanceEither is like chance, but uses the second probability in a world that reuses txids.
func (w *world) chanceEither(permille, ifReused int) bool {
	if w.reusesTxids {
		permille = ifReused
	}
	return w.chance(permille)
}

// upTo returns a random duration of at most d.
func (w *world) upTo(d time.Duration) time.Duration {
	return time.Duration(w.rng.Int64N(int64(d))) + 1
}

// latency returns the usual duration of a message or a log entry.
func (w *world) latency() time.Duration { return time.Millisecond + w.upTo(3*time.Millisecond) }

// longDelay returns a delay between milliseconds and seconds, with each order of magnitude about equally
// likely.
func (w *world) longDelay() time.Duration { return w.upTo(maxMessageDelay >> w.rng.IntN(9)) }

// logf adds a line to the trace.
func (w *world) logf(format string, args ...any) {
	if w.trace != nil {
		fmt.Fprintf(w.trace, "%9.3fs  %s\n", w.now.Sub(txntest.Beginning).Seconds(), fmt.Sprintf(format, args...))
	}
}

// name returns a transaction's name in the trace.
func (w *world) name(id txn.TxID) string { return w.names[id] }

type event struct {
	at  txn.Time
	seq uint64
	do  func()
}

// events is a priority queue, sorted by time and then by insertion.
type events []event

func (q events) Len() int { return len(q) }
func (q events) Less(i, j int) bool {
	return q[i].at < q[j].at || q[i].at == q[j].at && q[i].seq < q[j].seq
}
func (q events) Swap(i, j int) { q[i], q[j] = q[j], q[i] }
func (q *events) Push(x any)   { *q = append(*q, x.(event)) }
func (q *events) Pop() any {
	last := len(*q) - 1
	e := (*q)[last]
	(*q)[last] = event{}
	*q = (*q)[:last]
	return e
}
