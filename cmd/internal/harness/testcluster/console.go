package testcluster

import (
	"fmt"
	"io"
	"sync"
	"time"
)

// Console tells a person who watches how it goes, a line at a time. It is safe for
// concurrent use.
type Console struct {
	began time.Time
	width int // of the time in a line
	mu    sync.Mutex
	out   io.Writer // guarded by mu
}

// NewConsole begins to count the time, which has a column of a width.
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
