package timeline

import (
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
)

func TestArchiveIsBoundedAndKeepsFailuresLonger(t *testing.T) {
	var archive Archive
	id := func(n int) txn.TxID { return txn.TxID{byte(n >> 16), byte(n >> 8), byte(n)} }
	var failed Recording
	failed.Resize(1)
	failed.Branch(1).DeliveryFailed("down", 1)
	archive.Add(id(1<<20), &Clock{}, &failed)
	for n := range maxRecent + 10 {
		archive.Add(id(n), &Clock{}, &Recording{})
	}
	for n, want := range map[int]int{0: 0, 9: 0, 10: 1, maxRecent + 9: 1, 1 << 20: 1} {
		if got := len(archive.Find(id(n))); got != want {
			t.Errorf("transaction %d has %d timelines, want %d", n, got, want)
		}
	}
}
