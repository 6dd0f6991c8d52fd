package testcluster

import (
	"fmt"
	"io"
	"sync"
	"time"
)

// Console prints progress lines for a user. It is safe for concurrent use.
type Console struct {
	began time.Time
	width int // of the time in a line
	mu    sync.Mutex
	out   io.Writer // guarded by mu
}

// NewConsole returns a console whose clock starts at the call. width is the width of the time
// column.
func NewConsole(out io.Writer, width int) *Console {
	return &Console{began: time.Now(), width: width, out: out}
}

// Elapsed is the time since the beginning.
func (c *Console) Elapsed() time.Duration { return time.Since(c.began) }

// Say writes a line with the time since the beginning.
func (c *Console) Say(format string, args ...any) {
	c.Line("[%*.1fs] %s", c.width, c.Elapsed().Seconds(), fmt.Sprintf(format, args...))
}

// Line writes a line.
func (c *Console) Line(format string, args ...any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	fmt.Fprintf(c.out, format+"\n", args...)
}
