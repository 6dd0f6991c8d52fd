package cli

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"
)

// interruptedStatus is the exit status that a shell reports for a process killed by SIGINT.
const interruptedStatus = 128 + int(syscall.SIGINT)

// duplicateWindow is the time after the first signal during which another one counts as a duplicate.
// timeout(1), and terminals with an intermediate process, deliver a signal twice.
const duplicateWindow = 250 * time.Millisecond

// awaitSecond is called after the first signal, and blocks until one arrives that is not a
// duplicate.
func awaitSecond(signals <-chan os.Signal) {
	first := time.Now()
	for range signals {
		if time.Since(first) > duplicateWindow {
			return
		}
	}
}

// Main runs the process's command line and exits with its code. The first SIGINT or SIGTERM cancels
// the context with the cause ErrStopped, and the second exits immediately.
func Main(run func(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int) {
	// A library below raft-wal (coreos/pkg/capnslog) takes over the standard logger when it
	// is loaded, and under an init system sends its lines to the journal.
	log.SetOutput(os.Stderr)
	log.SetFlags(log.LstdFlags)
	ctx, stop := context.WithCancelCause(context.Background())
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	go func() {
		<-signals
		stop(ErrStopped)
		awaitSecond(signals)
		fmt.Fprintln(os.Stderr, "decree: stopped immediately")
		os.Exit(interruptedStatus)
	}()
	os.Exit(run(ctx, os.Args[1:], os.Stdin, os.Stdout, os.Stderr))
}
