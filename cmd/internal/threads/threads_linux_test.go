package threads

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// A high load gets all processors and a low load gets one. Between the thresholds nothing changes.
func TestNeedsAll(t *testing.T) {
	for _, story := range []struct {
		has  bool
		load float64
		want bool
	}{
		{false, 0, false}, {false, 0.2, false}, {false, 0.35, true},
		{true, 8, true}, {true, 0.2, true}, {true, 0.1, false},
	} {
		if got := needsAll(story.has, story.load); got != story.want {
			t.Errorf("with all %v, at a load of %g: %v", story.has, story.load, got)
		}
	}
}

func TestProcessorTimeMeasuresCPUUsage(t *testing.T) {
	before := processorTime()
	poll.Until(t, "the processor time to advance", func() bool { return processorTime() > before })

	// A busy machine makes the sleep longer, but does not make it use the processor.
	before, began := processorTime(), time.Now()
	time.Sleep(100 * time.Millisecond)
	if slept, used := time.Since(began), processorTime()-before; used > slept/2 {
		t.Errorf("a sleep of %s used %s of processor time", slept, used)
	}
}

// A process that executes its binary again loses the name that it was started under.
func TestWakeFewerKeepsProcessName(t *testing.T) {
	const name, inChild = "linked-name", "THREADS_TEST_CHILD"
	if os.Getenv(inChild) != "" {
		WakeFewer()
		if got, err := os.ReadFile("/proc/self/comm"); err != nil || string(got) != name+"\n" {
			t.Fatalf("the process is named %q (%v), want %q", got, err, name)
		}
		return
	}
	self, err := os.Executable()
	link := filepath.Join(t.TempDir(), name)
	if err := errors.Join(err, os.Symlink(self, link)); err != nil {
		t.Fatal(err)
	}
	child := exec.CommandContext(t.Context(), link, "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), inChild+"=1")
	if out, err := child.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

func TestTimerSlackIsRaisedUnlessItWasChosen(t *testing.T) {
	const inChild = "THREADS_TEST_SLACK"
	if want := os.Getenv(inChild); want != "" {
		if _, _, err := syscall.AllThreadsSyscall(syscall.SYS_GETPID, 0, 0, 0); err == syscall.ENOTSUP {
			return // a build with cgo
		}
		raiseTimerSlack()
		if got, err := os.ReadFile("/proc/self/timerslack_ns"); err != nil || string(got) != want+"\n" {
			t.Fatalf("the slack is %q (%v), want %s", got, err, want)
		}
		return
	}
	for inherited, want := range map[string]string{"50000": "1000000", "7000": "7000"} {
		child := exec.CommandContext(t.Context(), "sh", "-c", `echo $1 > /proc/$$/timerslack_ns && exec "$0" -test.run $2`, os.Args[0], inherited, t.Name())
		child.Env = append(os.Environ(), inChild+"="+want)
		if out, err := child.CombinedOutput(); err != nil {
			t.Errorf("%v\n%s", err, out)
		}
	}
}
