package bench

import (
	"os"
	"testing"
	"time"
)

// These tests check the parsing of resource usage from /proc.

func TestParseStat(t *testing.T) {
	// A command may be called anything, a closing parenthesis included.
	const stat = "71 (a) b (c) S 1 71 71 0 -1 4194560 900 0 0 0 150 50 7 8 20 0 9 0 300 1234567 10 18446744073709551615 1 1 0"
	cpu, rss, err := parseStat([]byte(stat))
	if err != nil || cpu != 2*time.Second || rss != 10*int64(os.Getpagesize()) {
		t.Errorf("cpu %s, rss %d, %v; want 2s and ten pages", cpu, rss, err)
	}
	for _, bad := range []string{"", "71 (decree", "71 (decree) S 1 2", "71 (decree) S 1 71 71 0 -1 0 0 0 0 0 x 50 7 8 20 0 9 0 300 1 10"} {
		if _, _, err := parseStat([]byte(bad)); err == nil {
			t.Errorf("%q is a stat", bad)
		}
	}
}

func TestParseCount(t *testing.T) {
	if got := parseCount([]byte("rchar: 5\nwrite_bytes: 4096\ncancelled_write_bytes: 7\n"), "write_bytes:"); got != 4096 {
		t.Errorf("%d", got)
	}
	if got := parseCount(nil, "write_bytes:"); got != 0 {
		t.Errorf("got %d for empty input, want 0", got)
	}
}

func TestOwnUsage(t *testing.T) {
	u, err := usageOf(os.Getpid())
	if err != nil || u.rss < 1<<20 {
		t.Errorf("%+v, %v: a Go process takes more than a megabyte", u, err)
	}
}
