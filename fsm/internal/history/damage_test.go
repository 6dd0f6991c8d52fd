package history

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/testseed"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

var (
	seed = flag.Uint64("history.seed", testseed.Get(), "seed of the damage test")
	noon = txn.Time(time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC).UnixNano())
)

// record is stored by entry n.
func record(n int, at txn.Time) Record {
	return Record{ID: txn.KeyedID(txn.Owner{}, strconv.Itoa(n), at), Index: uint64(n), Expires: at, Keyed: true, Data: fmt.Appendf(nil, "order %d", n)}
}

// fixture is a store together with what the replicated state would know about it.
type fixture struct {
	*Store
	t       *testing.T
	fs      vfs.FS
	records []Record
	sums    *Checksums
	failure atomic.Pointer[error]
}

func newFixture(t *testing.T, fs vfs.FS) *fixture {
	f := &fixture{t: t, fs: fs, sums: NewChecksums(View{})}
	must(t, f.open())
	return f
}

func (f *fixture) open() (err error) {
	f.Store, err = Open(Options{FS: f.fs, Dir: "history", Logger: hclog.NewNullLogger(), Terms: lastDigit, Fail: func(err error) { f.failure.Store(&err) }})
	return err
}

func (f *fixture) store(r Record) {
	must(f.t, f.Put([]Record{r}, r.Index))
	f.records = append(f.records, r)
	f.sums.Add(r)
}

// fill stores records that expire a second apart, and syncs.
func (f *fixture) fill(n int) {
	for range n {
		next := len(f.records) + 1
		f.store(record(next, noon.Add(time.Duration(next)*time.Second)))
	}
	must(f.t, f.Sync())
}

func (f *fixture) contents() Contents {
	return ContentsOf(View{Index: uint64(len(f.records))}, f.sums.Clone())
}

// wrongAnswer describes a record or a key that the store denies or changes without an error.
func (f *fixture) wrongAnswer() string {
	for _, r := range f.records {
		if data, err := f.Get(f.contents().View, r.ID); err == nil && !bytes.Equal(data, r.Data) {
			return fmt.Sprintf("%q is read as %q", r.Data, data)
		}
		if runs, err := f.Runs(r.ID); err == nil && !slices.Contains(runs, r.ID) {
			return fmt.Sprintf("the key of %q is unknown", r.Data)
		}
	}
	return ""
}

// tree holds the content of a store's files by their paths.
type tree map[string][]byte

func readTree(t *testing.T, fs vfs.FS) tree {
	all := tree{}
	for _, dir := range []string{"history/records", "history/keys"} {
		names, err := fs.List(dir)
		must(t, err)
		for _, name := range names {
			f, err := fs.Open(dir + "/" + name)
			must(t, err)
			all[dir+"/"+name], err = io.ReadAll(f)
			must(t, errors.Join(err, f.Close()))
		}
	}
	return all
}

func (all tree) write(t *testing.T, fs vfs.FS, prefix string) {
	for path, content := range all {
		if strings.HasPrefix(path, prefix) {
			must(t, fs.MkdirAll(fs.PathDir(path), 0o700))
			f, err := fs.Create(path, vfs.WriteCategoryUnspecified)
			must(t, err)
			_, err = f.Write(bytes.Clone(content))
			must(t, errors.Join(err, f.Close()))
		}
	}
}

// TestADamagedStoreGivesNoWrongAnswer needs no scrub: the checks at the start and the checksums of
// the blocks that are read must be enough.
func TestADamagedStoreGivesNoWrongAnswer(t *testing.T) {
	t.Logf("-history.seed=%d", *seed)
	random := rand.New(rand.NewPCG(*seed, 0))
	f := newFixture(t, vfs.NewMem())
	f.fill(10)
	older := readTree(t, f.fs)
	f.fill(10)
	f.fill(10)
	must(t, f.Close())
	good := readTree(t, f.fs)

	refused := 0
	try := func(what string, damage func()) {
		f.fs = vfs.NewMem()
		good.write(t, f.fs, "")
		damage()
		if f.open() != nil {
			refused++
			return
		}
		defer f.Close()
		if f.Index() < f.contents().Index {
			refused++ // the state machine does not restore its snapshot
		} else if wrong := f.wrongAnswer(); wrong != "" {
			t.Errorf("%s: %s", what, wrong)
		}
	}
	if try("no damage", func() {}); refused > 0 {
		t.Fatal("an intact store is refused")
	}
	paths := []string{"history/", "history/records/", "history/keys/"}
	for path := range good {
		paths = append(paths, path)
	}
	slices.Sort(paths)
	for _, path := range paths {
		remove := func() { must(t, f.fs.RemoveAll(strings.TrimSuffix(path, "/"))) }
		try(path+" is deleted", remove)
		try(path+" is an older copy", func() { remove(); older.write(t, f.fs, path) })
		for _, other := range paths {
			if strings.HasSuffix(path, ".sst") && strings.HasSuffix(other, ".sst") {
				try(path+" is a copy of "+other, func() { tree{path: good[other]}.write(t, f.fs, "") })
			}
		}
		for n := 0; n < 8 && len(good[path]) > 0; n++ {
			at, flipped := random.IntN(len(good[path])), bytes.Clone(good[path])
			flipped[at] ^= 1 << random.IntN(8)
			try(fmt.Sprintf("%s has a flipped bit in byte %d", path, at), func() { tree{path: flipped}.write(t, f.fs, "") })
			try(fmt.Sprintf("%s is cut at byte %d", path, at), func() { tree{path: good[path][:at]}.write(t, f.fs, "") })
		}
	}
}

func TestTheScrubFindsDamageAndTheStoreStaysClosed(t *testing.T) {
	tier.From(t, tier.CI)
	for want, damage := range map[string]func(*fixture) error{
		"59 transactions": func(f *fixture) error {
			return f.Store.records.Delete(recordKey(f.records[7].ID, 8), pebble.NoSync)
		},
		"has changed": func(f *fixture) error {
			r := f.records[7]
			r.Data = []byte("another outcome")
			return f.Put([]Record{r}, 0)
		},
		"unexpected transaction": func(f *fixture) error { return f.Put([]Record{record(8, noon.Add(time.Hour))}, 0) },
		"idempotency key": func(f *fixture) error {
			return errors.Join(f.keys.Delete(appendRunKey(nil, f.records[7].ID), pebble.NoSync), f.Sync())
		},
	} {
		t.Run(want, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t, vfs.NewMem())
				f.fill(200)
				var verified atomic.Uint64
				f.Scrub(func() (Contents, func(Counts)) { return f.contents(), func(c Counts) { verified.Add(c.Verified) } })
				time.Sleep(2 * scrubDelay)
				if err := f.failure.Load(); err != nil || verified.Load() != 200 {
					t.Errorf("the first pass verified %d of 200 records: %v", verified.Load(), err)
				}
				must(t, damage(f))
				time.Sleep(scrubInterval)
				must(t, f.Close())
				if err := f.failure.Load(); err == nil || !errors.Is(*err, ErrDamaged) || !strings.Contains((*err).Error(), want) {
					t.Fatalf("the second pass reported %v", err)
				}
				if err := f.open(); !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), want) {
					t.Errorf("the next start: %v", err)
				}
			})
		})
	}
}

func (f *fixture) expire(before txn.Time) {
	f.sums.Forget(before)
	f.Expire(f.contents().Forgotten)
	time.Sleep(time.Minute) // Pebble's background work ends
}

func TestASweepDuringAScrubIsNotDamage(t *testing.T) {
	tier.From(t, tier.CI)
	for sweepAt := range 4 { // both walks have two stretches
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t, vfs.NewMem())
			defer f.Close()
			f.fill(8000)
			rests := 0
			err := f.verify(newPass(f.contents()), func() error {
				if rests++; rests == sweepAt+1 {
					f.expire(noon.Add(7500 * time.Second))
				}
				return nil
			})
			if err != nil || rests <= sweepAt {
				t.Errorf("a sweep at rest %d of %d: %v", sweepAt+1, rests, err)
			}
		})
	}
}

func TestAKeyStaysWhileAVersionOfItsTransactionDoes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, vfs.NewMem())
		defer f.Close()
		f.fill(1)
		first := f.contents()
		second := f.records[0]
		second.Index, second.Expires = 2, noon.Add(time.Hour)
		f.store(second)

		must(t, f.Fork(first.View, "fork"))
		o := f.opts
		o.Dir = "fork"
		fork, err := Open(o)
		must(t, err)
		_, err = fork.Verify(first)
		must(t, errors.Join(err, fork.Close()))

		f.expire(noon.Add(time.Minute))
		_, err = f.Verify(f.contents())
		must(t, err)
	})
}

// A node whose newest snapshot is lost must not replay its log from one that needs deleted records.
func TestARestartRemembersWhatWasDeleted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, vfs.NewMem())
		f.fill(200)
		older := f.contents()
		f.expire(noon.Add(100 * time.Second))
		must(t, errors.Join(f.Close(), f.open()))
		defer f.Close()
		if _, err := f.Hold(older.View); err == nil {
			t.Error("the view of the older snapshot is accepted")
		}
		_, err := f.Hold(f.contents().View)
		must(t, err)
	})
}

func TestExpiredRecordsAndKeysFreeTheirSpace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, vfs.NewMem())
		defer func() { must(t, f.Close()) }()
		for range 4 {
			f.fill(2000)
		}
		f.Bytes()
		records, keys := f.recordBytes.Load(), f.keyBytes.Load()
		f.expire(noon.Add(6000 * time.Second))
		if f.Bytes(); f.recordBytes.Load() > records/3 || f.keyBytes.Load() > keys/2 {
			t.Errorf("after three quarters have expired, the records have %d of %d bytes and the keys %d of %d",
				f.recordBytes.Load(), records, f.keyBytes.Load(), keys)
		}
		must(t, errors.Join(f.Close(), f.open())) // the compacted tables must pass the checks at the start
		_, err := f.Verify(f.contents())
		must(t, err)
	})
}

func TestTheStoreOpensAndWaitsOnAFullDisk(t *testing.T) {
	for name, suffixWithRoom := range map[string]string{"for everything": "/", "for the manifest only": ".sst"} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var full atomic.Bool
				f := newFixture(t, errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
					if full.Load() && op.Kind == errorfs.OpFileWrite && !strings.HasSuffix(op.Path, suffixWithRoom) {
						return syscall.ENOSPC
					}
					return nil
				})))
				f.fill(10)
				full.Store(true)
				for range 3 {
					must(t, errors.Join(f.Close(), f.open()))
				}
				f.store(record(11, noon.Add(time.Hour)))
				if err := f.Sync(); !errors.Is(err, syscall.ENOSPC) || f.Bytes() == 0 || f.wrongAnswer() != "" {
					t.Errorf("on the full disk, Sync returns %v and the size is %d; %s", err, f.Bytes(), f.wrongAnswer())
				}
				full.Store(false)
				time.Sleep(time.Minute)
				must(t, errors.Join(f.Sync(), f.Close(), f.open()))
				defer f.Close()
				if _, err := f.Verify(f.contents()); err != nil || f.Index() != 11 || f.failure.Load() != nil {
					t.Errorf("the store has entry %d of 11: %v, %v", f.Index(), err, f.failure.Load())
				}
			})
		})
	}
}
