package history

import (
	"crypto/rand"
	"strconv"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
)

// BenchmarkKeyedTransaction measures what the store does for one new key: a lookup that finds
// nothing, and a record, with a flush as often as a busy node takes snapshots. Choose the size of
// the history with -benchtime, such as 10000000x.
func BenchmarkKeyedTransaction(b *testing.B) {
	const perEntry, perSnapshot = 50, 300_000
	s, err := Open(Options{FS: vfs.Default, Dir: b.TempDir(), Logger: hclog.NewNullLogger(), Fail: func(err error) { b.Error(err) }})
	if err != nil {
		b.Fatal(err)
	}
	defer s.Close()
	now := txn.Time(time.Now().UnixNano())
	var records []Record
	for n := 1; b.Loop(); n++ {
		now = now.Add(100 * time.Microsecond)
		r := Record{ID: txn.KeyedID(txn.Owner{}, strconv.Itoa(n), now), Index: uint64(n/perEntry + 1), Expires: now, Keyed: true, Data: make([]byte, 300)}
		rand.Read(r.Data[:130]) // three hashes and the key
		if runs, err := s.Runs(r.ID); err != nil || len(runs) > 0 {
			b.Fatal(runs, err)
		}
		if records = append(records, r); len(records) == perEntry {
			err, records = s.Put(records, r.Index), records[:0]
			s.Bytes()
		}
		if err == nil && n%perSnapshot == 0 {
			err = s.Sync()
		}
		if err != nil {
			b.Fatal(err)
		}
	}
}
