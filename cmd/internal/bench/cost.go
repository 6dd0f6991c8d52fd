package bench

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"time"
)

// tick is the unit of CPU time in /proc. On Linux it is 1/100 s, regardless of the kernel's tick
// rate.
const tick = 10 * time.Millisecond

// usage is what a process has used since it began.
type usage struct {
	cpu      time.Duration // in user and system mode
	switches int64         // voluntary context switches
	written  int64         // bytes that it caused to be written to disk
	rss      int64         // bytes resident now
}

// usageOf reads a process's usage from /proc.
func usageOf(pid int) (usage, error) {
	var u usage
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return u, err
	}
	if u.cpu, u.rss, err = parseStat(stat); err != nil {
		return u, fmt.Errorf("process %d: %w", pid, err)
	}
	// This misses threads that have exited, which is rare in Go.
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", pid)) // the pattern is well formed
	for _, path := range threads {
		if status, err := os.ReadFile(path); err == nil {
			u.switches += parseCount(status, "voluntary_ctxt_switches:")
		}
	}
	// Only the process's owner may read this file. Otherwise the count stays 0.
	if io, err := os.ReadFile(fmt.Sprintf("/proc/%d/io", pid)); err == nil {
		u.written = parseCount(io, "write_bytes:")
	}
	return u, nil
}

// parseStat extracts CPU time and resident memory from /proc/PID/stat. The command name in
// parentheses may contain any character, so fields are counted from its end (see proc(5)).
func parseStat(stat []byte) (cpu time.Duration, rss int64, err error) {
	const (
		utime = 14 - 3
		stime = 15 - 3
		pages = 24 - 3
	)
	end := bytes.LastIndexByte(stat, ')')
	fields := bytes.Fields(stat[end+1:])
	if end < 0 || len(fields) <= pages {
		return 0, 0, fmt.Errorf("cannot parse the process statistics %.64q", stat)
	}
	var n [pages + 1]int64
	for _, i := range []int{utime, stime, pages} {
		if n[i], err = strconv.ParseInt(string(fields[i]), 10, 64); err != nil {
			return 0, 0, fmt.Errorf("cannot parse the process statistics %.64q", stat)
		}
	}
	return time.Duration(n[utime]+n[stime]) * tick, n[pages] * int64(os.Getpagesize()), nil
}

// parseCount returns the number that follows name in a file such as /proc/PID/io, or 0 if it is
// absent.
func parseCount(lines []byte, name string) int64 {
	for line := range bytes.Lines(lines) {
		if digits, ok := bytes.CutPrefix(line, []byte(name)); ok {
			n, _ := strconv.ParseInt(string(bytes.TrimSpace(digits)), 10, 64)
			return n
		}
	}
	return 0
}

// role is the category to which a process's cost is attributed.
type role string

const (
	leading       role = "leader"
	following     role = "followers"
	participating role = "participants"
	asking        role = "clients" // this process
)
