package threads

import (
	"os"
	"runtime"
	"syscall"
	"time"
)

// WakeFewer raises the timer slack, and runs the process on one processor while its load is low, unless GOMAXPROCS
// is set. Call it once, at the start of the program. It does not block.
func WakeFewer() {
	raiseTimerSlack()
	if _, own := os.LookupEnv("GOMAXPROCS"); !own {
		go followLoad()
	}
}

// The runtime's monitor thread sleeps for 20 µs at a time, plus the timer slack, while any other thread is busy.
const defaultSlack, timerSlack = 50 * time.Microsecond, time.Millisecond

// raiseTimerSlack keeps a slack that the operator has chosen. The monitor starts before main, so every thread needs
// the call. Go cannot do that in a build with cgo, which then keeps the default.
func raiseTimerSlack() {
	if slack, _, _ := syscall.RawSyscall(syscall.SYS_PRCTL, syscall.PR_GET_TIMERSLACK, 0, 0); time.Duration(slack) == defaultSlack {
		_, _, _ = syscall.AllThreadsSyscall(syscall.SYS_PRCTL, syscall.PR_SET_TIMERSLACK, uintptr(timerSlack), 0)
	}
}

// When a goroutine makes another one runnable, the runtime wakes the thread of an idle processor.
// If one processor is enough for the load, that thread only takes work that the first would have
// done next, and both compete with the machine's other processes.
const (
	// loadInterval is the interval between load measurements.
	loadInterval = 200 * time.Millisecond
	// The process switches to all processors when its load exceeds busy, and back to one when it
	// falls below quiet. Both are fractions of one processor. The same work costs more on several
	// processors, so a steady load cannot make it oscillate. They are far below one, because a processor
	// is also occupied while its thread waits for the disk or for a core, which takes no CPU time.
	busy, quiet = 0.25, 0.15
)

// followLoad switches between one processor and all of them as the load changes. It never returns.
func followLoad() {
	runtime.GOMAXPROCS(1)
	for all, used, at := false, processorTime(), time.Now(); ; {
		time.Sleep(loadInterval)
		nowUsed, now := processorTime(), time.Now()
		needed := needsAll(all, float64(nowUsed-used)/float64(now.Sub(at)))
		switch {
		case needed && !all:
			runtime.SetDefaultGOMAXPROCS() // Use the current limit of the machine or container.
		case !needed && all:
			runtime.GOMAXPROCS(1)
		}
		all, used, at = needed, nowUsed, now
	}
}

// needsAll reports whether to use all processors. has is the current choice, and load is the usage
// in the last interval, in processors.
func needsAll(has bool, load float64) bool {
	if has {
		return load >= quiet
	}
	return load > busy
}

// processorTime returns the CPU time that the process has used.
func processorTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u) // it can't fail
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
