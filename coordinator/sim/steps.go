package sim

import (
	"fmt"
	"strings"
	"time"

	"github.com/decree-tx/decree/coordinator/linearizability"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// Step is the protocol step that a transaction had reached when a fault hit its leader.
type Step int

// The steps, in the order of the protocol.
const (
	Unstaged     Step = iota // prepares may have been sent, but the staging is not applied
	Enlisting                // interactive, and not sealed
	Preparing                // staged or sealed; votes are missing
	Deciding                 // all votes are in; the decision is not applied
	Decided                  // no branch has carried out the decision
	Delivering               // some branches have carried it out
	Acknowledged             // all have, but their receipts are not logged
	steps
)

var stepNames = [...]string{"unstaged", "enlisting", "preparing", "deciding", "decided", "delivering", "acknowledged"}

func (s Step) String() string { return stepNames[s] }

// stepCounts counts transactions by step.
type stepCounts [steps]int

func (c stepCounts) String() string {
	var parts []string
	for s, n := range c {
		if n > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", n, Step(s)))
		}
	}
	if parts == nil {
		return "idle"
	}
	return strings.Join(parts, ", ")
}

// Tally holds the statistics of one or more worlds.
type Tally struct {
	Failovers     int
	Spontaneous   int // terms that began without a fault
	Starts        int // node starts
	Copies        int // processes that ran on a copy of a disk
	LostDisks     int // members that restarted on an empty disk
	ReturnedDisks int // processes that started on a disk after it was lost
	Halves        int // snapshot transfers that were interrupted
	Unsynced      int // followers that restarted with an unsynced write before a power cut
	InFlush       int // power cuts inside a flush of the history
	InTransfer    int // power cuts while a follower stored a history that it was sent
	// For each step, Struck counts the failovers that interrupted a transaction there, and At counts those
	// transactions.
	Struck, At stepCounts
	// For each fault name, Faults counts the injections, and Ended counts those that ended a term.
	Faults, Ended map[string]int
	// Told counts the answers that clients received.
	Told map[linearizability.Answer]int
	// Transactions by outcome. Never counts those that never reached the log.
	Committed, Aborted, Never int
	Histories, Calls          int
	Orders, Runs              int // keyed requests, and their runs
	Blocks, OneEntryBlocks    int // committed blocks, and those that took one log entry
	// Transactions with sequential prepares, deadlock aborts, and prepares that timed out on a lock.
	InOrder, Deadlocks, LockTimeouts int
	// Consistent reads that were attempted, that succeeded, and that began at a deposed leader.
	Reads, ReadsServed, DeposedReads int
	// Commits that a database lost, and that it got back.
	LostCommits, Restored int
	// XA branches of committed transactions, and those that another instance committed.
	BranchesXA, RecoveredXA int
	// Batches counts how often batches met each of the events in bank.go.
	Batches map[string]int
	// Disasters counts the events in disasters.go.
	Disasters map[string]int
	// CheckedRows counts the fakes' marker rows that leaders compared with their logs.
	CheckedRows int
}

func (t *Tally) init() {
	t.Batches, t.Disasters = map[string]int{}, map[string]int{}
	t.Told, t.Faults, t.Ended = map[linearizability.Answer]int{}, map[string]int{}, map[string]int{}
}

// Add adds the counts of o to t.
func (t *Tally) Add(o Tally) {
	t.Failovers += o.Failovers
	t.Spontaneous += o.Spontaneous
	t.Starts += o.Starts
	t.Copies += o.Copies
	t.LostDisks += o.LostDisks
	t.ReturnedDisks += o.ReturnedDisks
	t.Halves += o.Halves
	t.Unsynced += o.Unsynced
	t.InFlush += o.InFlush
	t.InTransfer += o.InTransfer
	for s := range steps {
		t.Struck[s] += o.Struck[s]
		t.At[s] += o.At[s]
	}
	if t.Told == nil {
		t.init()
	}
	for a, n := range o.Told {
		t.Told[a] += n
	}
	for event, n := range o.Batches {
		t.Batches[event] += n
	}
	for event, n := range o.Disasters {
		t.Disasters[event] += n
	}
	t.CheckedRows += o.CheckedRows
	for f, n := range o.Faults {
		t.Faults[f] += n
		t.Ended[f] += o.Ended[f]
	}
	t.Committed += o.Committed
	t.Aborted += o.Aborted
	t.Never += o.Never
	t.BranchesXA += o.BranchesXA
	t.RecoveredXA += o.RecoveredXA
	t.Histories += o.Histories
	t.Calls += o.Calls
	t.Orders += o.Orders
	t.Runs += o.Runs
	t.Blocks += o.Blocks
	t.OneEntryBlocks += o.OneEntryBlocks
	t.InOrder += o.InOrder
	t.Deadlocks += o.Deadlocks
	t.LockTimeouts += o.LockTimeouts
	t.Reads += o.Reads
	t.ReadsServed += o.ReadsServed
	t.DeposedReads += o.DeposedReads
	t.LostCommits += o.LostCommits
	t.Restored += o.Restored
}

// countSteps counts a leader's transactions in progress by step.
func (w *World) countSteps(leader *process) stepCounts {
	var c stepCounts
	seen := map[txn.TxID]bool{}
	for tx := range leader.node.Machine.Open {
		seen[tx.ID] = true
		c[w.stepOf(leader, tx)]++
	}
	for _, id := range w.awaitedTxIDs() {
		if _, known := leader.node.Machine.Transaction(id); !known && !seen[id] && leader.node.Coordinator.Deliveries(id) != nil {
			c[Unstaged]++
		}
	}
	return c
}

// awaitStep waits up to timeout for a transaction to reach a step, so that the next fault hits it there.
func (w *World) awaitStep(at Step, timeout time.Duration) {
	const interval = 500 * time.Microsecond
	for end := time.Now().Add(timeout); time.Now().Before(end); time.Sleep(interval) {
		leader := w.leader()
		if leader == nil || w.countSteps(leader)[at] > 0 {
			return
		}
	}
}

func (w *World) awaitedTxIDs() []txn.TxID {
	w.mu.Lock()
	defer w.mu.Unlock()
	var ids []txn.TxID
	for id := range w.waitingClients {
		ids = append(ids, id)
	}
	return ids
}

func (w *World) stepOf(leader *process, tx *txn.Transaction) Step {
	switch tx.State {
	case txn.Active:
		return Enlisting
	case txn.Preparing:
		for i, d := range leader.node.Coordinator.Deliveries(tx.ID) {
			if d.Vote == txn.VoteNone && tx.Branches[i].Vote == txn.VoteNone {
				return Preparing
			}
		}
		return Deciding
	}
	ended, owed := 0, 0
	for i, b := range tx.Branches {
		if b.Vote == txn.VoteReadOnly || b.Mode == txn.Deferred {
			continue
		}
		owed++
		if s := w.stateOf(b.Participant, tx.ID, i+1); s == participants.StatusCommitted || s == participants.StatusAborted {
			ended++
		}
	}
	switch ended {
	case owed:
		return Acknowledged
	case 0:
		return Decided
	default:
		return Delivering
	}
}

// recordInterrupted counts the transactions that a failover interrupted.
func (w *World) recordInterrupted(c stepCounts) {
	for s, n := range c {
		w.At[s] += n
		if n > 0 {
			w.Struck[s]++
		}
	}
}

func (w *World) countAnswer(a linearizability.Answer) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.Told[a]++
}
