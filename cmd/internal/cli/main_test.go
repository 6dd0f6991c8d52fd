package cli

import (
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// A duplicate of the first signal must not force an exit, but a second Ctrl-C must.
func TestDuplicateSignalDoesNotForceExit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		signals := make(chan os.Signal, 2)
		start := time.Now()
		returned := make(chan time.Duration, 1)
		go func() {
			awaitSecond(signals)
			returned <- time.Since(start)
		}()
		for _, at := range []time.Duration{duplicateWindow / 10, duplicateWindow, 2 * time.Second} {
			timer := time.NewTimer(at - time.Since(start))
			<-timer.C
			signals <- syscall.SIGINT
		}
		if after := <-returned; after != 2*time.Second {
			t.Errorf("awaitSecond returned after %s, want 2s: the earlier signals are duplicates", after)
		}
	})
}
