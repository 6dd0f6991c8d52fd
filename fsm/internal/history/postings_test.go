package history

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// lastDigit is the term of the fixture's records.
func lastDigit(terms []Term, data []byte) []Term { return append(terms, Term(data[len(data)-1])) }

// updatePostings indexes all records, and waits until the postings are on the disk.
func (f *fixture) updatePostings() {
	f.UpdatePostings(f.contents().Index)
	time.Sleep(time.Minute)
	must(f.t, f.postings.db.Flush())
}

// checkSevens lists the records that end in 7, and compares them with those that were stored.
func (f *fixture) checkSevens() error {
	var got, want []uint64
	v := f.contents().View
	matches := func(r Record) bool { return v.shows(r) && bytes.HasSuffix(r.Data, []byte("7")) }
	for _, r := range slices.Backward(f.records) {
		if matches(r) {
			want = append(want, r.Index)
		}
	}
	err := f.Descend(v, txn.TxID{0xff}, [][]Term{{'7'}}, func(r Record) bool {
		if matches(r) {
			got = append(got, r.Index)
		}
		return true
	})
	if err == nil && !slices.Equal(got, want) {
		f.t.Errorf("found the records of entries %v, want %v", got, want)
	}
	return err
}

func TestPostingsSurviveARestartAndCatchUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, vfs.NewMem())
		f.fill(106)
		f.updatePostings()
		f.fill(1) // A release that ignores the postings stores a match.
		must(t, errors.Join(f.Close(), f.open()))
		defer f.Close()
		for _, want := range []uint64{106, 107} {
			if covered := f.PostingsIndex(); covered != want {
				t.Errorf("the postings cover entry %d, want %d", covered, want)
			}
			must(t, f.checkSevens())
			f.updatePostings()
		}
	})
}

func TestExpiredPostingsFreeTheirSpace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, vfs.NewMem())
		defer f.Close()
		f.fill(8000)
		late := record(8007, noon.Add(5500*time.Second)) // Its txid expires long before its record.
		late.Index, late.Expires = 8001, noon.Add(8001*time.Second)
		f.store(late)
		slices.SortFunc(f.records, func(a, b Record) int { return bytes.Compare(a.ID[:], b.ID[:]) })
		f.updatePostings()
		f.Bytes()
		before := f.postings.bytes.Load()
		f.expire(noon.Add(6000 * time.Second))
		if f.Bytes(); f.postings.bytes.Load() > before/3 {
			t.Errorf("after three quarters have expired, the postings have %d of %d bytes", f.postings.bytes.Load(), before)
		}
		must(t, f.checkSevens())
	})
}

// Damage is either found at the start, or stops the node when it is read. The next start then
// rebuilds the postings, and the history itself is never marked as damaged.
func TestDamagedPostingsAreRebuilt(t *testing.T) {
	tier.From(t, tier.CI)
	synctest.Test(t, func(t *testing.T) {
		const dir = "history/" + postingsDir
		disk := vfs.NewCrashableMem()
		f := newFixture(t, disk)
		f.fill(3000) // The start reads only the first and last blocks of a table.
		f.updatePostings()
		must(t, f.Close())
		names, err := disk.List(dir)
		must(t, err)
		stops := 0
		for _, name := range names {
			file, err := disk.Open(dir + "/" + name)
			must(t, err)
			good, err := io.ReadAll(file)
			must(t, errors.Join(err, file.Close()))
			for at := 0; at < len(good); at += len(good)/6 + 1 {
				flipped := bytes.Clone(good)
				flipped[at] ^= 1
				for _, content := range [][]byte{flipped, good[:at]} {
					f.fs = disk.CrashClone(vfs.CrashCloneCfg{})
					tree{dir + "/" + name: content}.write(t, f.fs, "")
					must(t, f.open())
					if err := f.checkSevens(); err != nil {
						if stops++; errors.Is(err, ErrDamaged) {
							t.Errorf("%s at byte %d: %v", name, at, err)
						}
						_ = f.Close() // It may repeat the error.
						must(t, f.open())
					}
					f.updatePostings()
					if err := errors.Join(f.checkSevens(), f.Close()); err != nil {
						t.Errorf("%s at byte %d: %v", name, at, err)
					}
				}
			}
		}
		if stops == 0 {
			t.Error("no damage was found by a list")
		}
	})
}

func TestListsWorkWhileThePostingsHaveNoSpace(t *testing.T) {
	for _, upgraded := range []bool{false, true} {
		t.Run(fmt.Sprint("first start after an upgrade=", upgraded), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var full atomic.Bool
				f := newFixture(t, errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
					if full.Load() && op.Kind == errorfs.OpFileWrite && strings.Contains(op.Path, postingsDir) {
						return syscall.ENOSPC
					}
					return nil
				})))
				must(t, f.Close())
				if upgraded {
					must(t, f.fs.RemoveAll("history/"+postingsDir))
				}
				full.Store(true)
				must(t, f.open())
				defer f.Close()
				for range 3 {
					f.fill(100)
					f.UpdatePostings(f.Index())
					time.Sleep(time.Minute)
					_, err := f.postings.db.AsyncFlush()
					must(t, errors.Join(err, f.checkSevens()))
					time.Sleep(time.Minute)
				}
				full.Store(false)
				time.Sleep(time.Minute)
				if covered := f.PostingsIndex(); covered != 300 || f.failure.Load() != nil {
					t.Errorf("the postings cover entry %d of 300: %v", covered, f.failure.Load())
				}
				must(t, f.checkSevens())
			})
		})
	}
}
