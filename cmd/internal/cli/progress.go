package cli

import (
	"fmt"
	"io"
	"strings"
	"sync"
	"time"
)

const (
	// progressAfter is how long a command runs before it shows progress.
	progressAfter = time.Second
	// progressEvery is the interval at which a terminal's progress line is redrawn.
	progressEvery = 250 * time.Millisecond
)

// Progress reports on standard error what the command is doing, starting after a second, until done
// is called or a result is written. A terminal gets one line that is redrawn. Other outputs get an
// occasional line, or nothing in JSON mode.
func (e *Env) Progress(what string) (done func()) {
	terminal := IsTerminal(e.Stderr)
	if e.Out.IsJSON() && !terminal {
		return func() {}
	}
	done = sync.OnceFunc(startProgress(e.Stderr, terminal, what))
	e.Out.first = done // Clear the progress line before writing a result.
	return done
}

func startProgress(w io.Writer, terminal bool, what string) (done func()) {
	ended := make(chan struct{})
	var telling sync.WaitGroup
	telling.Go(func() {
		if terminal {
			redrawProgress(w, what, ended)
		} else {
			logProgress(w, what, ended)
		}
	})
	return func() {
		close(ended)
		telling.Wait()
	}
}

// redrawProgress keeps one line of a terminal up to date.
func redrawProgress(w io.Writer, what string, ended <-chan struct{}) {
	start, wait := time.Now(), progressAfter
	drawn := false
	for {
		select {
		case <-ended:
			if drawn {
				fmt.Fprint(w, clearLine)
			}
			return
		case <-time.After(wait):
			so := time.Since(start)
			dots := strings.Repeat(".", int(so/progressEvery)%4)
			fmt.Fprintf(w, "%s%s (%s)%s", clearLine, what, so.Truncate(time.Second), dots)
			drawn, wait = true, progressEvery
		}
	}
}

// clearLine moves the cursor to the start of the line and clears the line.
const clearLine = "\r\x1b[K"

func logProgress(w io.Writer, what string, ended <-chan struct{}) {
	start, wait := time.Now(), progressAfter
	for {
		select {
		case <-ended:
			return
		case <-time.After(wait):
			fmt.Fprintf(w, "decree: %s (%s so far)\n", what, time.Since(start).Truncate(time.Second))
			wait = time.Since(start) // The elapsed time doubles between lines.
		}
	}
}
