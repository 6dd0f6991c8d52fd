package threads

import (
	"os"
	"runtime"
	"syscall"
	"time"
)

// WakeFewer runs the process on one processor while its load is low, unless GOMAXPROCS is set.
// Call it once, at the start of the program. It does not block.
func WakeFewer() {
	if _, own := os.LookupEnv("GOMAXPROCS"); !own {
		go followLoad()
	}
}

// A goroutine that makes another one ready wakes an idle processor's thread for it. Where
// one processor does, that thread only takes over what the first would have done next, and
// both compete for the machine with the other processes.
const (
	// loadInterval is how often the load is looked at.
	loadInterval = 200 * time.Millisecond
	// busy is the share of one processor past which a process gets all of them, and quiet
	// the one below which it has one again. The same work takes more on all of them, so
	// that no load has the process change back and forth.
	busy, quiet = 0.7, 0.4
)

// followLoad gives the process one processor, or all while one would not do. It ends with the
// process.
func followLoad() {
	runtime.GOMAXPROCS(1)
	for all, used, at := false, processorTime(), time.Now(); ; {
		time.Sleep(loadInterval)
		nowUsed, now := processorTime(), time.Now()
		needed := needsAll(all, float64(nowUsed-used)/float64(now.Sub(at)))
		switch {
		case needed && !all:
			runtime.SetDefaultGOMAXPROCS() // what the machine, or the container, has by now
		case !needed && all:
			runtime.GOMAXPROCS(1)
		}
		all, used, at = needed, nowUsed, now
	}
}

// needsAll decides for a process that has all processors or one, by the load of the last
// interval in processors.
func needsAll(has bool, load float64) bool {
	if has {
		return load >= quiet
	}
	return load > busy
}

// processorTime is what the process has used.
func processorTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u) // it can't fail
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
