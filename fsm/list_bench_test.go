package fsm

import (
	"encoding/binary"
	"flag"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/internal/history"
	"github.com/decree-tx/decree/fsm/txn"
)

var listSize = flag.Int("list.size", 10_000_000, "the number of `transactions` in BenchmarkList")

const benchPerEntry = 100

// BenchmarkList measures how long it takes to get the first 200 matches of a filter, or to learn
// that there are fewer. "decree tx list" asks for as many. The history begins without
// an index, as after an upgrade, and each rate of transactions gets a history of its own.
func BenchmarkList(b *testing.B) {
	aborted, committed := []txn.State{txn.Aborted}, []txn.State{txn.Committed}
	queries := []struct {
		name string
		Query
	}{
		{"all", Query{}},
		{"aborted", Query{States: aborted}},
		{"participant", Query{Participant: "hotel"}},
		{"owner", Query{Owner: txn.OwnerOf("client/rare")}},
		{"owner+aborted", Query{Owner: txn.OwnerOf("client/app0"), States: aborted}},
		{"common-but-never-together", Query{Owner: txn.OwnerOf("client/app0"), Participant: "shop1", States: committed}},
		{"one-in-1000", Query{Participant: "taxi"}},
		{"no-match", Query{Participant: "unknown"}},
		{"label", Query{Labels: txn.Labels(fmt.Sprint("order=", *listSize/10, txn.LabelEnd))}},
		{"label-no-match", Query{Labels: "order=none\xff"}},
		{"common-label", Query{Labels: "app=app0\xff"}},
		{"common-label+aborted", Query{Labels: "app=app0\xff", States: aborted}},
		{"common-label+label", Query{Labels: txn.Labels(fmt.Sprint("app=app0\xfforder=", *listSize/10, txn.LabelEnd))}},
		{"common-label+owner", Query{Labels: "app=app0\xff", Owner: txn.OwnerOf("client/rare")}},
		{"preparing", Query{States: []txn.State{txn.Preparing}}},
	}
	for _, perSecond := range []int{100, 10_000} {
		b.Run(fmt.Sprintf("rate=%d", perSecond), func(b *testing.B) {
			m := storeTransactions(b, *listSize, perSecond)
			store := m.store()
			records := store.Bytes()
			b.Run("aborted-without-index", func(b *testing.B) { benchmarkList(b, m, Query{States: aborted}) })
			began := time.Now()
			through := m.HistoryIndex() - min(m.HistoryIndex(), 8000/benchPerEntry) // A running node's index is up to this far behind.
			store.UpdatePostings(through)
			for store.PostingsIndex() < through {
				time.Sleep(10 * time.Millisecond)
			}
			b.Logf("indexing took %s; the history had %d bytes and now has %d", time.Since(began).Round(time.Millisecond), records, store.Bytes())
			for _, q := range queries {
				b.Run(q.name, func(b *testing.B) { benchmarkList(b, m, q.Query) })
			}
		})
	}
}

func benchmarkList(b *testing.B, m *Machine, first Query) {
	const wanted = 200
	var found, calls int
	var slowest time.Duration
	for b.Loop() {
		found, calls = 0, 0
		began := time.Now()
		for q, more := first, true; more && found < wanted; calls++ {
			var page []*txn.Transaction
			q.Limit = wanted - found
			page, q.Before, more = m.List(q)
			found += len(page)
		}
		slowest = max(slowest, time.Since(began))
	}
	b.ReportMetric(float64(found), "matches")
	b.ReportMetric(float64(calls), "calls")
	b.ReportMetric(slowest.Seconds()*1000, "slowest-ms")
}

// storeTransactions fills a history with the transactions of eight applications, each with a
// participant of its own and a shared one. Each transaction has a label for its application and a unique one.
// One in 100,000 has each of the rare properties.
func storeTransactions(b *testing.B, size, perSecond int) *Machine {
	const rare = 100_000
	m := newMachine(b)
	if err := m.OpenHistory(HistoryOptions{Dir: b.TempDir()}); err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = m.CloseHistory() })
	source := rand.NewChaCha8([32]byte{})
	random := rand.New(source)
	var records []history.Record
	for n := range size {
		at, app := beginning.Add(time.Second/time.Duration(perSecond)*time.Duration(n)), random.IntN(8)
		stamp := txn.Stamp{Index: uint64(n/benchPerEntry + 1), Epoch: 1, At: at}
		t := &txn.Transaction{
			ID: idAt(at, 0), State: txn.Committed, Owner: txn.OwnerOf(fmt.Sprint("client/app", app)), Timeout: time.Second,
			Branches: []txn.Branch{{Participant: "bank", Receipt: txn.Done}, {Participant: fmt.Sprint("shop", app), Receipt: txn.Done}},
			Staged:   stamp, Decided: stamp, Finished: stamp,
			Extra: &txn.Extra{Labels: txn.Labels(fmt.Sprintf("app=app%d\xfforder=%d\xff", app, n))},
		}
		binary.BigEndian.PutUint32(t.ID[12:], random.Uint32())
		for _, hash := range [][]byte{t.ID[9:12], t.Fingerprint[:], t.Branches[0].Digest[:], t.Branches[1].Digest[:]} {
			_, _ = source.Read(hash) // It never fails.
		}
		switch draw := random.IntN(rare); {
		case draw == 0:
			t.State, t.Reason = txn.Aborted, txn.TimeIsUp
		case draw == 1:
			t.Branches[0].Participant = "hotel"
		case draw == 2:
			t.Owner = txn.OwnerOf("client/rare")
		case draw%1000 == 3:
			t.Branches[0].Participant = "taxi"
		}
		data, err := marshal.Marshal(transactionRecord(t))
		if records = append(records, history.Record{ID: t.ID, Index: stamp.Index, Expires: at, Data: data}); err == nil && len(records) == benchPerEntry {
			err, records = m.store().Put(records, stamp.Index), records[:0]
		}
		if err != nil {
			b.Fatal(err)
		}
	}
	if err := m.store().Sync(); err != nil {
		b.Fatal(err)
	}
	m.state.stored.index = m.store().Index()
	return m
}
