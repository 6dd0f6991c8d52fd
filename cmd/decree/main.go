// Command decree is the single binary that contains the coordinator node, the sample participants
// and the operator's tools.
//
// This package handles signals and process-wide settings. The commands are in
// cmd/internal/commands.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/cmd/internal/commands"
	"github.com/decree-tx/decree/cmd/internal/threads"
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

// serving lists the long-running commands. It includes the Raft-only benchmark server, because
// nodes are compared with it.
var serving = []string{"server", "dev", "participant kv", "participant sim", "participant trivial", "bench bare"}

// serves reports whether args start with one of the commands in serving.
func serves(args []string) bool {
	line := strings.Join(args, " ") + " "
	return slices.ContainsFunc(serving, func(command string) bool { return strings.HasPrefix(line, command+" ") })
}

func main() {
	if serves(os.Args[1:]) {
		threads.WakeFewer()
	}
	// A library below raft-wal (coreos/pkg/capnslog) takes over the standard logger when it
	// is loaded, and under an init system sends its lines to the journal.
	log.SetOutput(os.Stderr)
	log.SetFlags(log.LstdFlags)
	ctx, stop := context.WithCancelCause(context.Background())
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	go func() {
		<-signals
		stop(cli.ErrStopped)
		awaitSecond(signals)
		fmt.Fprintln(os.Stderr, "decree: stopped immediately")
		os.Exit(interruptedStatus)
	}()
	os.Exit(commands.Run(ctx, os.Args[1:], os.Stdin, os.Stdout, os.Stderr))
}
