package txn_test

// A million failovers (level 2 of the ladder in the design). What is proven, of the
// very Step, Pending, Drive and Orphan that the server runs, and of the records that
// its participants keep: whatever the moment at which leaders fall, whatever becomes
// of the entries that were on their way, and whatever the network does to messages,
//
//   - a decision is made once and stands (R1); nothing is told to a participant or
//     client that is not applied (R2), and what was told is what stands in the end
//     (R5);
//   - a leader that was deposed and goes on changes nothing (R3);
//   - no prepare leaves before staging to a participant that cannot list (R4);
//   - nothing that nobody tampered with ends in damage (R8, R9), every transaction is
//     delivered to every branch (R10), takes effect once at most (R11), and nothing
//     stays prepared (R6, R13);
//   - of all runs for one key at most one commits, and its results are those of the
//     branches that took effect (R11);
//   - only a transaction that waited for a lock is aborted for a deadlock.
//
// Each world plays some failovers from one seed on one goroutine, so that a seed that
// fails plays again exactly:
//
//	go test ./fsm/txn -run TestFailovers -failovers.seed=N -v
//
// tells its story, which reads like the transcripts under testdata. Raft itself is
// assumed here; levels 3 and 4 run the real one.

import (
	"bytes"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

var (
	failovers = flag.Int("failovers", defaultFailovers(), "how many failovers TestFailovers plays")
	seedFlag  = flag.Uint64("failovers.seed", 0, "play this world alone, and tell its story with -v")
)

// defaultFailovers are fewer under the race detector: a world is one goroutine, and two of
// them share nothing.
func defaultFailovers() int {
	if raceDetector {
		return 1_000
	}
	return 10_000
}

// quick reports whether to play only a small, fixed set of worlds.
func quick() bool { return testing.Short() && os.Getenv("DECREE_TEST_FULL") != "1" }

// firstSeed is fixed in a quick run, and random otherwise.
func firstSeed() uint64 {
	if quick() {
		return 1
	}
	return rand.Uint64()
}

// failoversPerWorld keeps a story short enough to be read, and a world long enough
// for what one failover leaves behind to meet the next ones.
const failoversPerWorld = 50

// simulate plays one world. What it was stopped by is empty where all is well.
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
	if *seedFlag != 0 {
		var trace bytes.Buffer
		_, failure := simulate(*seedFlag, &trace)
		t.Logf("\n%s", &trace)
		if failure != "" {
			t.Error(failure)
		}
		return
	}
	first, count := firstSeed(), *failovers
	if quick() {
		count = min(count, 2000)
	}
	t.Logf("worlds %d and on", first)
	began := time.Now()
	total := stats{failuresByStep: map[string]int{}}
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
	first, worlds := firstSeed(), uint64(*failovers/1000+1)
	var trace io.Writer
	if *seedFlag != 0 {
		first, worlds, trace = *seedFlag, 1, t.Output()
	}
	total := stats{failuresByStep: map[string]int{}}
	for n := range worlds {
		s, failure := simulateWith(first+n, trace, func(w *world) { w.runHot(30) })
		if failure != "" {
			t.Fatalf("%s\nagain: go test ./fsm/txn -run %s -failovers.seed=%d", failure, t.Name(), first+n)
		}
		total.add(s)
	}
	t.Logf("worlds %d and on: of %d transactions %d committed, %d were prepared in order and %d were aborted for a deadlock",
		first, total.transactions, total.committed, total.sequential, total.deadlocks)
	if total.deadlocks == 0 || total.sequential == 0 {
		t.Error("no deadlock was broken, or nothing was prepared in order")
	}
}

// A client's abort overtakes the staging of a run under a key, in one of very many worlds.
func TestKeyIsRetriedAfterAnAbortBeforeStaging(t *testing.T) {
	if _, failure := simulate(8382128359932927921, nil); failure != "" {
		t.Error(failure)
	}
}

// saveTrace plays a world that failed again, leaves its story in a file, and returns how
// it ends.
func saveTrace(seed uint64) string {
	var trace bytes.Buffer
	simulate(seed, &trace)
	path := filepath.Join(os.TempDir(), fmt.Sprintf("decree-world-%d.txt", seed))
	if err := os.WriteFile(path, trace.Bytes(), 0o644); err != nil {
		path = err.Error()
	}
	lines := strings.Split(strings.TrimSpace(trace.String()), "\n")
	return fmt.Sprintf("...\n%s\nthe whole story: %s\nagain: go test ./fsm/txn -run TestFailovers -failovers.seed=%d -v",
		strings.Join(lines[max(0, len(lines)-40):], "\n"), path, seed)
}

func (s *stats) report(t *testing.T, took time.Duration) {
	t.Helper()
	t.Logf("%d failovers in %s (%.0f a second); %d transactions begun, %d committed and %d aborted; %d answers checked, %d unknown; "+
		"%d messages came late, %d entries of deposed leaders reached the log, %d of leaders were not taken; %d stagings refused, %d transactions forgotten, "+
		"%d damaged, %d branches left to an operator; %d restores lost %d decisions, operators made %d; "+
		"%d runs for requests with a key, which were answered for good %d times",
		s.failovers, took.Round(time.Millisecond), float64(s.failovers)/took.Seconds(), s.transactions, s.committed, s.aborted,
		s.answers, s.unknown, s.late, s.staleEntries, s.unwritten, s.refused, s.forgotten, s.damaged, s.leftPrepared,
		s.restores, s.lost, s.arbitrations, s.runs, s.finalAnswers)
	t.Logf("%d transactions were prepared in order and %d were aborted for a deadlock; %d prepares ended in a lock timeout",
		s.sequential, s.deadlocks, s.lockTimeouts)
	if s.failovers >= 10_000 && (s.sequential == 0 || s.deadlocks == 0 || s.lockTimeouts == 0) {
		t.Error("nothing was prepared in order, no deadlock was broken, or no lock wait timed out")
	}
	for _, step := range append([]string{"any moment"}, steps...) {
		t.Logf("%8d leaders fell when %s", s.failuresByStep[step], step)
		if s.failovers >= 1000 && s.failuresByStep[step] == 0 {
			t.Errorf("none of %d leaders fell when %s", s.failovers, step)
		}
	}
	if s.committed == 0 || s.aborted == 0 || s.staleEntries == 0 || s.late == 0 || s.finalAnswers == 0 {
		t.Error("too little of one kind has happened to prove anything")
	}
	if s.failovers >= 10_000 && (s.lost == 0 || s.arbitrations == 0) {
		t.Error("no restore has lost anything, or no operator decided what was lost")
	}
}

// The same seed plays the same world, to the letter.
func TestSimulationIsDeterministic(t *testing.T) {
	for seed := range uint64(5) {
		var a, b bytes.Buffer
		simulate(seed+1, &a)
		simulate(seed+1, &b)
		if a.Len() == 0 || !bytes.Equal(a.Bytes(), b.Bytes()) {
			t.Errorf("world %d tells two stories, of %d and %d bytes", seed+1, a.Len(), b.Len())
		}
	}
}
