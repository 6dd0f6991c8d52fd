package databases

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// ProcessorTime returns the CPU time that the server's processes have used. It reads /proc, and
// returns 0 on systems other than Linux.
func (s *Server) ProcessorTime() time.Duration {
	var ticks time.Duration
	links, _ := filepath.Glob("/proc/[0-9]*/cwd") // The pattern is valid.
	for _, link := range links {
		if at, err := os.Readlink(link); err != nil || at != s.data() {
			continue
		}
		stat, err := os.ReadFile(filepath.Join(filepath.Dir(link), "stat"))
		if err != nil {
			continue // The process has exited, and its time counts towards its parent.
		}
		_, after, _ := strings.Cut(string(stat), ") ")
		for _, field := range strings.Fields(after)[11:15] { // utime, stime, cutime, cstime
			n, _ := strconv.ParseInt(field, 10, 64) // These fields are always numeric.
			ticks += time.Duration(n)
		}
	}
	const ticksPerSecond = 100 // for every program on Linux
	return ticks * time.Second / ticksPerSecond
}
