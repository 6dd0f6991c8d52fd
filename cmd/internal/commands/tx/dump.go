package tx

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os/exec"
	"regexp"
	"sync"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/transport/client"
)

// positionLine matches the binary log position in a dump. mysqldump and mariadb-dump write it after they
// have opened their snapshot.
var positionLine = regexp.MustCompile(`^(-- )?CHANGE (MASTER|REPLICATION SOURCE) TO (MASTER|SOURCE)_LOG_FILE=`)

// maxLineStart is how much of each line is kept for positionLine.
const maxLineStart = 64

var (
	errNoPosition = errors.New("the program wrote no binary log position to its standard output")
	errSecondDump = errors.New("the program wrote a second binary log position, but the pause covers only one dump")
)

const noPositionAdvice = "discard the output, and run the command again; the program must start mysqldump at once, with --single-transaction and " +
	"--master-data or --source-data, and must not redirect or compress its output; if the pause reached its limit, you can raise --max-pause"

// runDump runs a program while writers are paused, and ends the pause when its output shows that the dump
// has a snapshot. It stops the program if the pause is not confirmed.
func runDump(ctx context.Context, env *cli.Env, c *client.Client, program *exec.Cmd, snapshots *client.Snapshots) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	out := &dumpOutput{to: program.Stdout, stop: stop, endPause: func() error {
		ctx, cancel := context.WithTimeout(ctx, env.Conn.RequestTimeout)
		defer cancel()
		return c.EndPause(ctx, snapshots.PauseID)
	}}
	program.Stdout = out
	err := runProgram(ctx, env, program, snapshots, func(loss error) bool {
		// After the pause, only PostgreSQL's snapshots depend on the leader.
		return out.requirePosition(loss) == nil && len(snapshots.IDs) > 0
	})
	if err == nil {
		err = out.requirePosition(errNoPosition)
	}
	if out.err == nil {
		return err
	}
	env.Advice = noPositionAdvice
	if out.sawPosition {
		env.Advice = "discard the output, and run the command again"
	}
	return out.err
}

// dumpOutput passes a dump on, and calls endPause before it passes on the position. A dump whose pause was
// not confirmed therefore has neither a position nor rows, even if a pipeline hides the exit code.
type dumpOutput struct {
	// set once by runDump
	to       io.Writer
	endPause func() error
	stop     func() // terminates the program

	mu          sync.Mutex // guards the fields below while the program runs
	lineStart   []byte
	sawPosition bool
	err         error // why the dump must not be used
}

func (o *dumpOutput) Write(p []byte) (int, error) {
	if err := o.scan(p); err != nil {
		return 0, err
	}
	return o.to.Write(p)
}

func (o *dumpOutput) scan(p []byte) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	for line := range bytes.Lines(p) {
		o.lineStart = append(o.lineStart, line[:min(len(line), maxLineStart-len(o.lineStart))]...)
		if o.err != nil || line[len(line)-1] != '\n' {
			break
		}
		switch {
		case !positionLine.Match(o.lineStart):
		case o.sawPosition:
			o.err = errSecondDump
		default:
			o.sawPosition, o.err = true, o.endPause()
		}
		o.lineStart = o.lineStart[:0]
	}
	if o.err != nil {
		o.stop()
	}
	return o.err
}

// requirePosition fails the dump with the given error unless its position has appeared. It returns the
// dump's error.
func (o *dumpOutput) requirePosition(otherwise error) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.sawPosition && o.err == nil {
		o.err = otherwise
		o.stop()
	}
	return o.err
}
