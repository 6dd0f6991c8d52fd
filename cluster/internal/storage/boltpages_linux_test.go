package storage

import (
	"runtime"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// A node checks its log from the disk at every start. Each major fault would be a wait for a single page.
func TestStartupCheckDoesNotReadTheLogPageByPage(t *testing.T) {
	tier.From(t, tier.CI)
	const count, digits, pagesPerEntry = 100, 4, 16
	dir := inBolt(t.TempDir())
	s, err := openBolt(dir.path(boltFile))
	must(t, err)
	// The pages of a compacted log are out of order too, so the kernel does not read ahead automatically.
	for _, l := range slices.Backward(entries(1001, 1000+count, pagesPerEntry*unix.Getpagesize()/digits)) {
		must(t, s.StoreLog(l))
	}
	must(t, s.Close())

	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var before, after unix.Rusage
	must(t, dropCache(dir.path(boltFile)), unix.Getrusage(unix.RUSAGE_THREAD, &before))
	found, _, err := inspectBolt(dir.path(boltFile))
	must(t, err, unix.Getrusage(unix.RUSAGE_THREAD, &after))
	if faults := after.Majflt - before.Majflt; found.index != 1000+count || faults > count*pagesPerEntry/4 {
		t.Errorf("the check reached entry %d, with %d major faults for %d pages", found.index, faults, count*pagesPerEntry)
	}
}
