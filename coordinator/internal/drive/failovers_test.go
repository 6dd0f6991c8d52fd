package drive_test

// This is the failover simulator (level 2 in docs/internals/verification.md). It runs the server's own Step,
// Pending, Drive and Orphan, and the participants' own record keeping. Leaders fail at any moment, entries in
// flight may or may not commit, and messages are lost, duplicated and delayed. It checks that:
//
//   - A decision never changes (R1). Participants and clients receive only applied decisions (R2, R5).
//   - A deposed leader that keeps running changes nothing (R3).
//   - No prepare is sent before staging to a participant that cannot list its prepared branches (R4).
//   - There is no damage without manual interference (R8, R9). Every decision reaches every branch (R10), no
//     branch takes effect twice (R11), and none stays prepared (R6, R13).
//   - At most one run of a key commits, and its results come from the branches that took effect (R11).
//   - Only a transaction that waited for a lock is aborted for a deadlock.
//   - All of that holds for batches and their members (R18).
//
// Each world runs from one seed on one goroutine, so a failure can be replayed exactly, with a trace:
//
//	go test ./coordinator/internal/drive -run TestFailovers -failovers.seed=N -v
//
// Raft is assumed to be correct here. Levels 3 and 4 run the real library.

import (
	"bytes"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants/participanttest/testseed"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

var (
	failovers = flag.Int("failovers", tier.Size(2000, 25_000, 100_000, 1_000_000), "how many failovers TestFailovers simulates")
	seedFlag  = flag.Uint64("failovers.seed", 0, "run only the world with this seed, and print its trace with -v")
)

// failoversPerWorld keeps a trace readable, but lets the effects of one failover overlap with later ones.
const failoversPerWorld = 50

// simulate runs one world. failure is empty if no invariant was violated.
func simulate(seed uint64, trace io.Writer) (s stats, failure string) {
	return simulateWith(seed, trace, func(w *world) { w.run(failoversPerWorld) })
}

func simulateWith(seed uint64, trace io.Writer, run func(*world)) (s stats, failure string) {
	w := newWorld(seed, trace)
	defer func() {
		if p := recover(); p != nil {
			v, ok := p.(violation)
			if !ok {
				panic(p)
			}
			w.logf("!!! %s", v.text)
			failure = v.text
		}
		s = w.stats
	}()
	run(w)
	return w.stats, ""
}

func TestFailovers(t *testing.T) {
	tier.From(t, tier.CI)
	if *seedFlag != 0 {
		var trace bytes.Buffer
		_, failure := simulate(*seedFlag, &trace)
		t.Logf("\n%s", &trace)
		if failure != "" {
			t.Error(failure)
		}
		return
	}
	first, count := testseed.Get(), *failovers
	t.Logf("seeds from %d", first)
	began := time.Now()
	total := newStats()
	var (
		mu   sync.Mutex
		next atomic.Uint64
		done sync.WaitGroup
	)
	worlds := uint64((count + failoversPerWorld - 1) / failoversPerWorld)
	for range runtime.GOMAXPROCS(0) {
		done.Go(func() {
			for n := next.Add(1) - 1; n < worlds && !t.Failed(); n = next.Add(1) - 1 {
				s, failure := simulate(first+n, nil)
				mu.Lock()
				total.add(s)
				if failure != "" {
					t.Errorf("world %d: %s\n%s", first+n, failure, saveTrace(first+n))
				}
				mu.Unlock()
			}
		})
	}
	done.Wait()
	total.report(t, time.Since(began))
}

// While nothing fails and all participants report their lock waits, the leader ends every deadlock
// before a lock timeout does.
func TestDeadlocksEndWithoutLockTimeouts(t *testing.T) {
	tier.From(t, tier.CI)
	first, worlds := testseed.Get(), uint64(*failovers/1000+1)
	var trace io.Writer
	if *seedFlag != 0 {
		first, worlds, trace = *seedFlag, 1, t.Output()
	}
	total := newStats()
	for n := range worlds {
		s, failure := simulateWith(first+n, trace, func(w *world) { w.runHot(30) })
		if failure != "" {
			t.Fatalf("%s\nto repeat: go test ./coordinator/internal/drive -run %s -failovers.seed=%d", failure, t.Name(), first+n)
		}
		total.add(s)
	}
	t.Logf("seeds from %d: of %d transactions %d committed, %d were prepared sequentially and %d were aborted for a deadlock",
		first, total.transactions, total.committed, total.sequential, total.deadlocks)
	if total.deadlocks == 0 || total.sequential == 0 {
		t.Error("no deadlock was broken, or nothing was prepared sequentially")
	}
}

// The test runs worlds with batches until each event has happened several times.
func TestBatchesMeetEveryFault(t *testing.T) {
	tier.From(t, tier.CI)
	const maxWorlds = 2000
	total, seed, worlds := newStats(), testseed.Get()/4*4+2, 0
	for _, event := range batchEvents {
		for ; total.batches[event] < 5 || total.failovers < *failovers/10; seed += 4 {
			if worlds++; worlds > maxWorlds && total.batches[event] < 5 {
				t.Fatalf("in %d worlds, it happened %d times that %s", worlds, total.batches[event], event)
			}
			s, failure := simulate(seed, nil)
			if failure != "" {
				t.Fatalf("world %d: %s\n%s", seed, failure, saveTrace(seed))
			}
			total.add(s)
		}
	}
	t.Logf("%d worlds: %v", worlds, total.batches)
}

// In this rare world, a client's abort reaches the log before the Stage of a run that has a key.
func TestKeyIsRetriedAfterAnAbortBeforeStaging(t *testing.T) {
	if _, failure := simulate(8382128359932927921, nil); failure != "" {
		t.Error(failure)
	}
}

// In this rare world, a restore keeps one content of a reused txid. A branch of the other content holds a hot row
// at a participant that cannot list its branches, and a client retries until an operator ends that branch.
func TestOperatorFreesARowHeldByAReusedTxid(t *testing.T) {
	s, failure := simulate(8332388737744079108, nil)
	if failure != "" || s.leftPrepared != 0 {
		t.Errorf("%d branches are left prepared; failure: %q", s.leftPrepared, failure)
	}
}

// saveTrace replays a failed world, writes its trace to a file and returns the last lines.
func saveTrace(seed uint64) string {
	var trace bytes.Buffer
	simulate(seed, &trace)
	path := filepath.Join(os.TempDir(), fmt.Sprintf("decree-world-%d.txt", seed))
	if err := os.WriteFile(path, trace.Bytes(), 0o644); err != nil {
		path = err.Error()
	}
	lines := strings.Split(strings.TrimSpace(trace.String()), "\n")
	return fmt.Sprintf("...\n%s\nfull trace: %s\nto repeat: go test ./coordinator/internal/drive -run TestFailovers -failovers.seed=%d -v",
		strings.Join(lines[max(0, len(lines)-40):], "\n"), path, seed)
}

func (s *stats) report(t *testing.T, took time.Duration) {
	t.Helper()
	t.Logf("%d failovers in %s (%.0f a second); %d transactions begun, %d committed and %d aborted; %d answers checked, %d unknown; "+
		"%d messages came late, %d entries of deposed leaders reached the log, %d were not written; %d stagings refused, %d transactions forgotten, "+
		"%d damaged, %d branches left to an operator; %d restores lost %d decisions, operators made %d; "+
		"%d runs for requests with a key, which got %d final answers",
		s.failovers, took.Round(time.Millisecond), float64(s.failovers)/took.Seconds(), s.transactions, s.committed, s.aborted,
		s.answers, s.unknown, s.late, s.staleEntries, s.unwritten, s.refused, s.forgotten, s.damaged, s.leftPrepared,
		s.restores, s.lost, s.arbitrations, s.runs, s.finalAnswers)
	t.Logf("%d transactions were prepared sequentially and %d were aborted for a deadlock; %d prepares ended in a lock timeout",
		s.sequential, s.deadlocks, s.lockTimeouts)
	if s.failovers >= 10_000 && (s.sequential == 0 || s.deadlocks == 0 || s.lockTimeouts == 0) {
		t.Error("nothing was prepared sequentially, no deadlock was broken, or no lock wait timed out")
	}
	for _, step := range append([]string{"any moment"}, steps...) {
		t.Logf("%8d leaders failed at: %s", s.failuresByStep[step], step)
		if s.failovers >= 1000 && s.failuresByStep[step] == 0 {
			t.Errorf("none of %d leaders failed at: %s", s.failovers, step)
		}
	}
	t.Logf("batches: %v", s.batches)
	if s.committed == 0 || s.aborted == 0 || s.staleEntries == 0 || s.late == 0 || s.finalAnswers == 0 {
		t.Error("the run had no commits, aborts, stale entries, late messages or final answers for keys")
	}
	if s.failovers >= 10_000 && (s.lost == 0 || s.arbitrations == 0) {
		t.Error("no restore has lost anything, or no operator decided what was lost")
	}
}

func TestSimulationIsDeterministic(t *testing.T) {
	for seed := range uint64(5) {
		var a, b bytes.Buffer
		simulate(seed+1, &a)
		simulate(seed+1, &b)
		if a.Len() == 0 || !bytes.Equal(a.Bytes(), b.Bytes()) {
			t.Errorf("world %d produced two different traces, of %d and %d bytes", seed+1, a.Len(), b.Len())
		}
	}
}
