//go:build failpoints

package failpoints

import (
	"os"
	"path/filepath"
	"strconv"
	"time"
)

// Hold blocks the caller at a step when a test has armed it: where
// DECREE_FAILPOINT_DIR contains a file of the step's name, the file is renamed to
// NAME.hit, which signals the test, and the caller waits until that is removed. A
// step fires once for each arming.
func Hold(name string) {
	dir := os.Getenv("DECREE_FAILPOINT_DIR")
	if dir == "" {
		return
	}
	armed := filepath.Join(dir, name)
	hit := armed + ".hit"
	if os.Rename(armed, hit) != nil {
		return
	}
	for {
		if _, err := os.Stat(hit); err != nil {
			return
		}
		time.Sleep(time.Millisecond)
	}
}

// Snapshots returns the number of log entries between snapshots that a test has set in
// DECREE_FAILPOINT_SNAPSHOT_ENTRIES, and how often to check for that. The same number of entries
// stays behind a snapshot. Zeros select the defaults.
func Snapshots() (entries uint64, interval time.Duration) {
	entries, err := strconv.ParseUint(os.Getenv("DECREE_FAILPOINT_SNAPSHOT_ENTRIES"), 10, 64)
	if err != nil {
		return 0, 0
	}
	return entries, 50 * time.Millisecond
}
