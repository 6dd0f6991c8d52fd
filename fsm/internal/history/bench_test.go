package history

import (
	"crypto/rand"
	"errors"
	"fmt"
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

// BenchmarkChecks measures the check at the start, which must not grow with the history, and one
// pass of the scrub without its rests, which must grow no faster than the history.
func BenchmarkChecks(b *testing.B) {
	for _, size := range []int{1_000_000, 10_000_000} {
		b.Run(fmt.Sprint(size), func(b *testing.B) {
			o := Options{FS: vfs.Default, Dir: b.TempDir(), Logger: hclog.NewNullLogger(), Fail: func(err error) { b.Error(err) }}
			want := fillForBenchmark(b, o, size)
			var starting, verifying time.Duration
			for b.Loop() {
				began := time.Now()
				s, err := Open(o)
				if err != nil {
					b.Fatal(err)
				}
				starting, began = starting+time.Since(began), time.Now()
				counts, err := s.Verify(want)
				verifying += time.Since(began)
				if err := errors.Join(err, s.Close()); err != nil || counts.Verified != uint64(size) {
					b.Fatal(counts, err)
				}
			}
			b.ReportMetric(starting.Seconds()*1000/float64(b.N), "ms/start")
			b.ReportMetric(float64(verifying.Microseconds())/float64(b.N*size), "µs/record")
		})
	}
}

// fillForBenchmark stores a day of keyed transactions.
func fillForBenchmark(b *testing.B, o Options, size int) Contents {
	const perEntry = 50
	s, err := Open(o)
	sums := NewChecksums(View{})
	var records []Record
	for n := 1; n <= size && err == nil; n++ {
		r := record(n, noon.Add(24*time.Hour/time.Duration(size)*time.Duration(n)))
		r.Index, r.Data = uint64(n/perEntry+1), make([]byte, 300)
		rand.Read(r.Data[:130])
		sums.Add(r)
		if records = append(records, r); len(records) == perEntry {
			err, records = s.Put(records, r.Index), records[:0]
		}
	}
	if err == nil {
		err = errors.Join(s.Sync(), s.Close())
	}
	if err != nil {
		b.Fatal(err)
	}
	return ContentsOf(View{Index: s.Index()}, sums)
}
