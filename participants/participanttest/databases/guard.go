package databases

import (
	"bufio"
	_ "embed"
	"fmt"
	"io"
	"os/exec"
	"strings"
)

//go:embed guard.sh
var guardScript string

// guard is a helper process that signals all of a server's processes on request. When its standard
// input closes, it kills them and removes the server's directory. Close and the death of this
// process therefore use the same cleanup path.
type guard struct {
	cmd      *exec.Cmd
	commands io.WriteCloser
	answers  *bufio.Reader
}

// startGuard starts the guard of a directory. It has a session of its own, so that
// neither a terminal's interrupt nor a kill of our process group ends it.
func startGuard(dir string) (*guard, error) {
	cmd := exec.Command("/bin/sh", "-c", guardScript, "guard.sh", dir)
	cmd.Dir, cmd.Env = "/", environment()
	cmd.SysProcAttr = ownSession()
	orders, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	answers, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("the server's guard: %w", err)
	}
	return &guard{cmd, orders, bufio.NewReader(answers)}, nil
}

// command sends the guard a command and waits for it to complete. It is not safe for concurrent
// use.
func (g *guard) command(order string) error {
	if _, err := fmt.Fprintln(g.commands, order); err != nil {
		return fmt.Errorf("the server's guard: %w", err)
	}
	answer, err := g.answers.ReadString('\n')
	if err != nil {
		return fmt.Errorf("the server's guard: %w", err)
	}
	if answer = strings.TrimSpace(answer); answer != "done" {
		return fmt.Errorf("the server's guard: %s", answer)
	}
	return nil
}

// stop closes the guard's input and waits until it has cleaned up.
func (g *guard) stop() error {
	if err := g.commands.Close(); err != nil {
		return fmt.Errorf("the server's guard: %w", err)
	}
	if err := g.cmd.Wait(); err != nil {
		return fmt.Errorf("the server's guard: %w", err)
	}
	return nil
}
