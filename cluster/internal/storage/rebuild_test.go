package storage

// A rebuild is atomic. After a crash at any call, with any loss of unsynced changes, no node starts in a
// partly rebuilt directory, the rebuild can be resumed, and the old content is kept (R10, R15).

import (
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// buildNew writes a term, a snapshot and an identity, as a restore does.
func buildNew(kind LogStore) Builder {
	return func(_ string, write WriteFunc) error {
		return write(kind, func(s Store) error {
			_, transport := raft.NewInmemTransport("")
			sink, err := s.Snapshots().Create(1, 40, 5000, raft.Configuration{}, 1, transport)
			if err != nil {
				return err
			}
			_, err = io.WriteString(sink, "the state")
			if err := errors.Join(err, sink.Close(), s.SetUint64(KeyCurrentTerm, 5000)); err != nil {
				return err
			}
			return s.PutIdentity([]byte("new"))
		})
	}
}

// requireNewContent fails the test unless the directory holds exactly what buildNew wrote.
func requireNewContent(t *testing.T, dir string, kind LogStore) {
	t.Helper()
	f := Dir{dir: dir, kind: kind, segment: smallSegment}
	found, err := f.Inspect()
	must(t, err)
	if string(found.Identity) != "new" || !found.Used {
		t.Fatalf("identity %q, used %t", found.Identity, found.Used)
	}
	s, closeStore := mustOpen(t, f)
	defer closeStore()
	term, err1 := s.GetUint64(KeyCurrentTerm)
	last, err2 := s.LastIndex()
	list, err3 := s.Snapshots().List()
	must(t, err1, err2, err3)
	if term != 5000 || last != 0 || len(list) != 1 || list[0].Index != 40 || list[0].Term != 5000 {
		t.Fatalf("term %d, last entry %d, snapshots %v", term, last, list)
	}
	_, from, err := s.Snapshots().Open(list[0].ID)
	must(t, err)
	raw, err := io.ReadAll(from)
	must(t, err, from.Close())
	if string(raw) != "the state" {
		t.Errorf("the state is %q", raw)
	}
}

// isOld reports whether a directory still holds the content from before the rebuild.
func isOld(t *testing.T, dir string, kind LogStore) bool {
	t.Helper()
	f := Dir{dir: dir, kind: kind, segment: smallSegment}
	found, err := f.Inspect()
	if err != nil || string(found.Identity) != "old" {
		return false
	}
	s, closeStore := mustOpen(t, f)
	defer closeStore()
	requireLog(t, s, 1, 40)
	return true
}

// replaced returns the subdirectories that keep old content.
func replaced(t *testing.T, dir string) []string {
	t.Helper()
	return slices.DeleteFunc(names(t, dir), func(name string) bool { return !strings.HasPrefix(name, replacedPrefix) })
}

func TestRebuildsInTheSameSecondEachKeepTheOldContent(t *testing.T) {
	dir := boltLog(t, 1, 40)
	must(t, os.WriteFile(filepath.Join(dir, IdentityFile), []byte("old"), 0o600))
	synctest.Test(t, func(t *testing.T) { // Its clock stands still.
		for range 3 {
			_, err := rebuild{dir: dir, log: hclog.NewNullLogger(), fs: osFileSystem}.replace(buildNew(BoltDB))
			must(t, err)
		}
	})
	kept := replaced(t, dir)
	if len(kept) != 3 || !isOld(t, filepath.Join(dir, kept[0]), BoltDB) {
		t.Fatalf("the directory keeps %v, and the first must be the original", kept)
	}
	for _, name := range []string{kept[1], kept[2], "."} {
		requireNewContent(t, filepath.Join(dir, name), BoltDB)
	}
}

// The test crashes at each call of a rebuild, and then at each call of the attempt to resume it.
func TestRebuildSurvivesCrash(t *testing.T) {
	tier.From(t, tier.CI)
	original := boltLog(t, 1, 40) // a WAL would be moved in the same way, and is slower to copy
	must(t, os.WriteFile(filepath.Join(original, IdentityFile), []byte("old"), 0o600))
	first, step := crashPoints()
	for _, l := range []loss{loseNothing, loseAll, loseSome} {
		for at, crashed := first, true; crashed; at += step {
			crashed = crashRebuildAt(t, original, BoltDB, l, at)
		}
	}
}

// crashRebuildAt crashes a rebuild at the given call. It returns false if the rebuild finished before that.
func crashRebuildAt(t *testing.T, original string, kind LogStore, l loss, at int) (crashed bool) {
	t.Helper()
	d := newCrashFS(t, at)
	onCopy(t, original, func(dir string) {
		crashed = crashRebuild(t, d, dir, l, uint64(at), func(r rebuild) error {
			_, err := r.replace(buildNew(kind))
			return err
		})
		if !crashed {
			if d.calls < 15 {
				t.Fatalf("the rebuild made only %d calls, so the test checked too little", d.calls)
			}
			requireNewContent(t, dir, kind)
			return
		}
		requireRebuildResumes(t, dir, kind)
		for again, more := 1, true; more; again++ {
			onCopy(t, dir, func(next string) {
				more = crashRebuild(t, newCrashFS(t, again), next, l, uint64(again), func(r rebuild) error {
					_, err := r.resume()
					return err
				})
				requireRebuildResumes(t, next, kind)
			})
		}
	})
	return crashed
}

// onCopy calls do with a temporary copy of dir.
func onCopy(t *testing.T, dir string, do func(string)) {
	t.Helper()
	root, err := os.MkdirTemp(memoryRoot(), "decree-test-")
	must(t, err)
	defer os.RemoveAll(root)
	to := filepath.Join(root, "copy")
	must(t, os.CopyFS(to, os.DirFS(dir)))
	do(to)
}

func crashRebuild(t *testing.T, d *crashFS, dir string, l loss, seed uint64, do func(rebuild) error) bool {
	t.Helper()
	err := do(rebuild{dir: dir, log: hclog.NewNullLogger(), fs: d.system(), segment: smallSegment})
	if !d.crashed {
		must(t, err)
		return false
	}
	if err != nil && !strings.Contains(err.Error(), errCrashed.Error()) {
		t.Fatalf("call %d: %v", d.at, err)
	}
	d.crash(l, rand.New(rand.NewPCG(seed, 1)))
	return true
}

// requireRebuildResumes checks that a node would not mistake dir for a new directory, and that resuming leaves
// either the old content, or the new content with a backup of the old.
func requireRebuildResumes(t *testing.T, dir string, kind LogStore) {
	t.Helper()
	onCopy(t, dir, func(dir string) {
		found, err := Dir{dir: dir, kind: kind}.Inspect()
		if err == nil && found.Identity == nil {
			t.Fatalf("a node would start without an identity in %v", names(t, dir))
		}
		done, err := rebuild{dir: dir, log: hclog.NewNullLogger(), fs: osFileSystem}.resume()
		must(t, err)
		old := isOld(t, dir, kind)
		if !old {
			requireNewContent(t, dir, kind)
		}
		if done && old {
			t.Error("resume reported a finished rebuild, but the old content is still active")
		}
		if !old && len(replaced(t, dir)) == 0 {
			t.Errorf("the old content is gone: %v", names(t, dir))
		}
	})
}
