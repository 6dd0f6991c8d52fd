//go:build !race

package fsm

// The race detector changes what the code allocates, so this file is not built with it.

import (
	"runtime"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// This test bounds the memory of a transaction with two branches of 100 bytes each (R14): while it
// is open, after it has finished below levelHistory, and the garbage that it creates. Each bound is
// about 20% above the measured value.
func TestMemoryOfATransaction(t *testing.T) {
	tier.From(t, tier.CI)
	const finished, open, batch = 64_000, 12_800, 64
	j := newJournal(t)
	bytes, objects := heap()
	perTransaction := func(n int) (int, float64) {
		b, o := heap()
		b, o, bytes, objects = b-bytes, o-objects, b, o
		return b / n, float64(o) / float64(n)
	}

	allocations := 0.0
	for n := 0; n < finished; n += batch {
		j.now = j.now.Add(time.Millisecond)
		logs := j.transactions(t, n, batch)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		j.m.ApplyBatch(logs)
		runtime.ReadMemStats(&after)
		allocations += float64(after.Mallocs - before.Mallocs)
	}
	if got := allocations / finished; got > 60 {
		t.Errorf("%.1f allocations for a transaction's three commands", got)
	}
	b, o := perTransaction(finished)
	t.Logf("finished: %d bytes, %.2f objects, %.1f allocations", b, o, allocations/finished)
	if b > 530 || o > 1.4 {
		t.Errorf("a finished transaction takes %d bytes in %.2f objects", b, o)
	}

	for n := 0; n < open; n += batch {
		j.now = j.now.Add(time.Millisecond)
		j.m.Apply(j.transactions(t, finished+n, batch)[0])
		j.index += 2 // the two that are left out
	}
	b, o = perTransaction(open)
	t.Logf("open: %d bytes, %.2f objects", b, o)
	if b > 950 || o > 5.5 {
		t.Errorf("an open transaction takes %d bytes in %.2f objects", b, o)
	}
	if s := j.m.Stats(); s.Finished != finished || s.Unfinished != open {
		t.Errorf("%+v", s)
	}
}
