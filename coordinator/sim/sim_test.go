package sim

// These tests are level 3 in docs/internals/verification.md. They check that no decision is lost or changed
// across failovers (R1 to R8, R10, R13), and that the simulator itself works: the leader is stable without
// faults, failovers hit every protocol step, and the audit detects violations.

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/coordinator/linearizability"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/testseed"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

var (
	failovers  = flag.Int("sim.failovers", tier.Size(100, 300, 4000, 50_000), "how many failovers TestFailovers goes through")
	seed       = flag.Uint64("sim.seed", testseed.Get(), "seed of the first world")
	perWorld   = flag.Int("sim.world", defaultFailovers, "failovers of one world")
	printStory = flag.Bool("sim.story", false, "print every world's event log")
)

func TestFailovers(t *testing.T) {
	tier.From(t, tier.CI)
	first := *seed
	var (
		mu      sync.Mutex
		total   Tally
		virtual time.Duration
		began   = time.Now()
	)
	t.Cleanup(func() {
		report(total, virtual, time.Since(began), first)
		total.check(t)
	})
	worlds := (*failovers + *perWorld - 1) / *perWorld
	fmt.Printf("level 3: %d worlds, seeds from %d\n", worlds, first) // printed first, in case of a panic
	for n := range worlds {
		p := Plan{Seed: first + uint64(n), Failovers: min(*perWorld, *failovers-n**perWorld)}
		p.HotRows, p.Databases, p.XA = p.Seed%5 < 2, p.Seed%5 == 2, p.Seed%5 > 2
		p.LostDisks = p.Seed%11%3 == 0
		if p.Seed%7 == 0 {
			p = Plan{Seed: p.Seed, Failovers: p.Failovers, Batches: true}
		}
		t.Run(fmt.Sprint(p.Seed), func(world *testing.T) {
			world.Parallel()
			if t.Failed() { // One seed is enough to reproduce a failure.
				return
			}
			tally, took := runWorld(world, p)
			mu.Lock()
			defer mu.Unlock()
			total.Add(tally)
			virtual += took
		})
	}
}

// Without cluster faults there is only one term, however clients and participants behave. Any term that the
// other tests count is therefore caused by a fault.
func TestLeaderIsStableWithoutFaults(t *testing.T) {
	tier.From(t, tier.CI)
	p := Plan{Seed: *seed, Failovers: 50, Calm: true}
	tally, _ := runWorld(t, p)
	if tally.Failovers+tally.Spontaneous > 0 {
		t.Errorf("seed %d: %d terms began without a fault", p.Seed, tally.Failovers+tally.Spontaneous)
	}
	if tally.Committed == 0 || tally.Aborted == 0 {
		t.Errorf("seed %d: %d committed, %d aborted", p.Seed, tally.Committed, tally.Aborted)
	}
}

// While nothing fails and all participants report their lock waits, the leader ends every deadlock
// before a lock timeout does. Every consistent read succeeds in such a world.
func TestDeadlocksEndWithoutLockTimeouts(t *testing.T) {
	tier.From(t, tier.CI)
	p := Plan{Seed: *seed, Failovers: 60, Calm: true, HotRows: true}
	tally, _ := runWorld(t, p)
	t.Logf("seed %d: %d committed, %d had sequential prepares, %d were aborted for a deadlock", p.Seed, tally.Committed, tally.InOrder, tally.Deadlocks)
	if tally.LockTimeouts > 0 {
		t.Errorf("%d prepares waited until their lock timeout", tally.LockTimeouts)
	}
	if tally.Deadlocks == 0 || tally.InOrder == 0 || tally.Committed == 0 {
		t.Error("want some deadlocks, some sequential prepares and some commits")
	}
}

// One leader finds every loss, without the full check that each new leader begins with.
func TestDamageMatchesLostCommitsWithoutFailovers(t *testing.T) {
	tier.From(t, tier.CI)
	p := Plan{Seed: *seed, Failovers: 60, Calm: true, Databases: true}
	if tally, _ := runWorld(t, p); tally.LostCommits == 0 {
		t.Errorf("seed %d: no commit was lost", p.Seed)
	}
}

func TestOtherInstancesRecoverXABranches(t *testing.T) {
	tier.From(t, tier.CI)
	p := Plan{Seed: *seed, Failovers: 150, Calm: true, XA: true}
	if tally, _ := runWorld(t, p); tally.RecoveredXA == 0 || tally.RecoveredXA == tally.BranchesXA {
		t.Errorf("seed %d: recovery committed %d of %d branches", p.Seed, tally.RecoveredXA, tally.BranchesXA)
	}
}

// The audit detects each kind of corruption, and Save writes the event log, the history and the replay command.
func TestAuditDetectsAndSavesViolations(t *testing.T) {
	tier.From(t, tier.CI)
	for name, tt := range map[string]struct {
		corrupt func(*World, txn.TxID, *txn.Transaction)
		want    string
	}{
		"a client received the opposite outcome": {func(w *World, id txn.TxID, _ *txn.Transaction) {
			w.recorder.Begin(9999, linearizability.Run, id.String())(linearizability.Aborted, "n1", "")
		}, "are not linearizable"},
		"an effect is missing": {func(w *World, id txn.TxID, tx *txn.Transaction) {
			w.fakes[tx.Branches[0].Participant].Lose(w.branch(id, 1))
		}, "is unknown at"},
		"a branch stays prepared": {func(w *World, id txn.TxID, tx *txn.Transaction) {
			w.fakes[tx.Branches[0].Participant].Stage(w.branch(id, 1))
		}, "still holds 1 branches"},
		"different content ran": {func(w *World, id txn.TxID, _ *txn.Transaction) {
			w.contents[id] = []content{w.newContent("z")}
		}, "content that no client submitted"},
		"a read missed a commit": {func(w *World, _ txn.TxID, tx *txn.Transaction) {
			w.reads = append(w.reads, consistentRead{position: tx.Decided.Index, saw: map[string]int{tx.Branches[0].Participant: 0}})
		}, " lacks "},
		"a read saw a later commit": {func(w *World, _ txn.TxID, tx *txn.Transaction) {
			name := tx.Branches[0].Participant
			w.reads = append(w.reads, consistentRead{saw: map[string]int{name: len(w.commits[name])}})
		}, " contains "},
		"a read was stale": {func(w *World, id txn.TxID, tx *txn.Transaction) {
			w.noteReported(id)
			w.reads = append(w.reads, consistentRead{position: tx.Decided.Index - 1, reported: len(w.reported)})
		}, "it began after a client had learned of the commit"},
		"no client requested the commit": {func(w *World, id txn.TxID, _ *txn.Transaction) { w.neverSealed[id] = true }, "no client requested the commit"},
	} {
		t.Run(name, func(t *testing.T) {
			corrupted := false
			p := Plan{Seed: *seed, Failovers: 3, beforeAudit: func(w *World) {
				if id, tx := w.anyCommitted(); tx != nil {
					tt.corrupt(w, id, tx)
					corrupted = true
				}
			}}
			var w *World
			for ; !corrupted; p.Seed++ { // such a short world may commit nothing
				synctest.Test(t, func(t *testing.T) { w = Run(p) })
			}
			if found := strings.Join(w.Violations(), "\n"); !strings.Contains(found, tt.want) {
				t.Fatalf("seed %d: found %q, want %q in it", p.Seed-1, found, tt.want)
			}
			dir := filepath.Join(t.TempDir(), "found")
			if err := w.Save(dir, "go test -sim.seed=7"); err != nil {
				t.Fatal(err)
			}
			for file, want := range map[string]string{"replay.txt": "-sim.seed=7", "story.txt": "WRONG", "history.jsonl": `"answer":"committed"`} {
				if text, err := os.ReadFile(filepath.Join(dir, file)); err != nil || !strings.Contains(string(text), want) {
					t.Errorf("%s: %v, and %q is not in it", file, err, want)
				}
			}
		})
	}
}

// anyCommitted returns a committed transaction whose first branch was not read-only, or nil.
func (w *World) anyCommitted() (txn.TxID, *txn.Transaction) {
	for id := range w.contents {
		tx, ok := w.running()[0].node.Machine.Transaction(id)
		if ok && tx.Decision() == txn.Commit && tx.Branches[0].Vote != txn.VoteReadOnly {
			return id, tx
		}
	}
	return txn.TxID{}, nil
}

// runWorld runs a world in its own synctest bubble, and fails the test for each violation.
func runWorld(t *testing.T, p Plan) (tally Tally, virtual time.Duration) {
	t.Helper()
	var w *World
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		w = Run(p)
		virtual = time.Since(began)
	})
	if *printStory {
		t.Log("\n" + w.Story())
	}
	if found := w.Violations(); len(found) > 0 {
		for _, v := range found {
			t.Error(v)
		}
		replay := fmt.Sprintf("go test ./coordinator/sim -run TestFailovers -sim.seed=%d -sim.failovers=%d -sim.world=%d", p.Seed, p.Failovers, p.Failovers)
		if p.Calm || p.RestoreIn != "" {
			replay = fmt.Sprintf("go test ./coordinator/sim -run %s -sim.seed=%d", t.Name(), p.Seed)
		}
		if p.Disasters > 0 {
			replay = fmt.Sprintf("go test ./coordinator/sim -run TestCommitsSurviveDisasters -sim.seed=%d -sim.disasters=1 -sim.without=%q", p.Seed, strings.Join(p.Without, ","))
		}
		dir := artifactDir(t, p.Seed)
		if err := w.Save(dir, replay); err != nil {
			t.Error(err)
		}
		t.Errorf("the event log and the history are in %s; to reproduce, run this (it may take several tries):\n%s", dir, replay)
	}
	return w.Tally, virtual
}

// artifactDir returns the directory for a failed world's files: under DECREE_SIM_DIR, the test's artifact
// directory, or the temporary directory.
func artifactDir(t *testing.T, seed uint64) string {
	dir := os.Getenv("DECREE_SIM_DIR")
	if f := flag.Lookup("test.artifacts"); dir == "" && f != nil && f.Value.String() == "true" {
		return t.ArtifactDir()
	}
	if dir == "" {
		dir = filepath.Join(os.TempDir(), "decree-sim")
	}
	return filepath.Join(dir, fmt.Sprint(seed))
}

// check fails a long run in which some kind of fault never happened. The report has the rates.
func (t Tally) check(test *testing.T) {
	for _, f := range faults {
		if t.Failovers >= 2000 && t.Faults[f.name] == 0 {
			test.Errorf("in %d failovers it never happened that %s", t.Failovers, f.name)
		}
	}
	if t.Failovers >= 2000 && t.ReturnedDisks == 0 {
		test.Error("no lost disk ever came back")
	}
	if t.Failovers >= 2000 && t.CheckedRows == 0 {
		test.Error("no leader ever compared a marker row with its log")
	}
	if t.Failovers >= 2000 && t.Copies == 0 {
		test.Error("no process ever ran on a copy of a disk")
	}
	if t.Failovers >= 2000 && t.Restored == 0 {
		test.Error("no database ever lost a commit and got it back")
	}
	if t.Failovers >= 2000 && t.Halves == 0 {
		test.Error("no leader ever stopped in the middle of a snapshot")
	}
	if t.Failovers >= 2000 && (t.InFlush == 0 || t.InTransfer == 0) {
		test.Errorf("%d power cuts inside a flush of the history and %d inside a transfer; want some of each", t.InFlush, t.InTransfer)
	}
	if t.Failovers >= 2000 && t.Unsynced == 0 {
		test.Error("no follower ever restarted with an unsynced write")
	}
	if t.Failovers >= 2000 && (t.InOrder == 0 || t.Deadlocks == 0 || t.LockTimeouts == 0) {
		test.Error("no prepares were sequential, no deadlock was broken, or no lock wait timed out")
	}
	if t.Failovers >= 2000 && (t.OneEntryBlocks == 0 || t.OneEntryBlocks == t.Blocks) {
		test.Errorf("%d of %d blocks took one log entry; want some that did and some that did not", t.OneEntryBlocks, t.Blocks)
	}
	if t.Failovers >= 2000 && t.DeposedReads == 0 {
		test.Error("no consistent read ever began at a deposed leader")
	}
	// About half of the reads succeed, so chance does not take hundreds of them below a tenth.
	if t.Reads >= 100 && t.ReadsServed < t.Reads/10 {
		test.Errorf("only %d of %d consistent reads succeeded", t.ReadsServed, t.Reads)
	}
	for s := range steps {
		if t.Failovers >= 2000 && t.Struck[s] == 0 {
			test.Errorf("none of %d failovers interrupted a transaction that was %s", t.Failovers, s)
		}
	}
}

func report(total Tally, virtual, wall time.Duration, first uint64) {
	var b strings.Builder
	fmt.Fprintf(&b, "level 3: %d failovers in %s of virtual time and %s of wall time, %.0f a second; seeds from %d\n",
		total.Failovers, virtual.Round(time.Second), wall.Round(time.Millisecond), float64(total.Failovers)/wall.Seconds(), first)
	fmt.Fprintf(&b, "%d histories of %d calls checked: %d committed, %d aborted, %d never known; clients received %v\n",
		total.Histories, total.Calls, total.Committed, total.Aborted, total.Never, total.Told)
	fmt.Fprintf(&b, "%d keyed requests took %d runs\n", total.Orders, total.Runs)
	fmt.Fprintf(&b, "%d blocks committed, %d of them in one log entry\n", total.Blocks, total.OneEntryBlocks)
	fmt.Fprintf(&b, "%d transactions had sequential prepares and %d were aborted for a deadlock; %d prepares ended in a lock timeout\n",
		total.InOrder, total.Deadlocks, total.LockTimeouts)
	fmt.Fprintf(&b, "%d of %d consistent reads succeeded; %d began at a deposed leader\n", total.ReadsServed, total.Reads, total.DeposedReads)
	fmt.Fprintf(&b, "%d node starts, %d terms without a fault, %d interrupted snapshot transfers, %d restarts with an unsynced write\n",
		total.Starts, total.Spontaneous, total.Halves, total.Unsynced)
	fmt.Fprintf(&b, "%d power cuts inside a flush of the history, %d inside a transfer of it\n", total.InFlush, total.InTransfer)
	fmt.Fprintf(&b, "%d XA branches were to commit, and recovery committed %d\n", total.BranchesXA, total.RecoveredXA)
	fmt.Fprintf(&b, "databases lost %d commits and got %d back\n", total.LostCommits, total.Restored)
	fmt.Fprintf(&b, "leaders compared %d marker rows with their logs\n", total.CheckedRows)
	fmt.Fprintf(&b, "batches: %v\n", total.Batches)
	fmt.Fprintf(&b, "%d processes ran on a copy of a disk\n", total.Copies)
	fmt.Fprintf(&b, "%d disks were lost, and %d came back\n", total.LostDisks, total.ReturnedDisks)
	fmt.Fprintf(&b, "failovers by the step that they interrupted (transactions at that step):")
	for s := range steps {
		fmt.Fprintf(&b, " %s %d (%d)", s, total.Struck[s], total.At[s])
	}
	fmt.Fprintf(&b, "\nfaults (terms that they ended):")
	for _, f := range faults {
		fmt.Fprintf(&b, " %s %d (%d);", f.name, total.Faults[f.name], total.Ended[f.name])
	}
	fmt.Println(b.String()) // visible without -v when go test runs in this directory
}
