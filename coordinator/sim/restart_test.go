package sim

import (
	"testing"
	"testing/synctest"
)

func TestRestartLeavesAWaitingNodeAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(Plan{Seed: 1, Nodes: 3, LostDisks: true})
		w.bootstrap()
		defer w.stopAll()
		for _, proc := range w.running() {
			w.crash(proc) // Nobody can admit the empty node yet.
		}
		lost := w.all()[0]
		w.swapDisk(lost, w.newDisk(lost.id))
		w.restart(w.all()[0])
		if !w.awaitReplacements() || len(w.Violations()) > 0 {
			t.Error(w.Story())
		}
	})
}
