package branch

// These tests check that sharing a commit is invisible to callers. Each unit takes effect once or
// not at all, one unit's failure does not affect the others, and nothing is written after a failed
// commit.

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/decree-tx/decree/participants/participanttest/poll"
)

func openDB(t *testing.T, o *bbolt.Options) *bbolt.DB {
	t.Helper()
	db, err := bbolt.Open(filepath.Join(t.TempDir(), "group.db"), 0o600, o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { db.Close() })
	return db
}

// commits returns the ID of the file's last committed transaction. A rollback does not advance it.
func commits(t *testing.T, db *bbolt.DB) (n int) {
	t.Helper()
	if err := db.View(func(tx *bbolt.Tx) error { n = tx.ID(); return nil }); err != nil {
		t.Fatal(err)
	}
	return n
}

func put(tx *bbolt.Tx, key string) error {
	b, err := tx.CreateBucketIfNotExists([]byte("b"))
	if err != nil {
		return err
	}
	return b.Put([]byte(key), []byte(key))
}

func has(t *testing.T, db *bbolt.DB, key string) (found bool) {
	t.Helper()
	err := db.View(func(tx *bbolt.Tx) error {
		b := tx.Bucket([]byte("b"))
		found = b != nil && b.Get([]byte(key)) != nil
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return found
}

func writes(key string) work {
	return func(tx *bbolt.Tx) (bool, error) { return true, put(tx, key) }
}

// runBatch blocks the writer until all units are queued, so that they form one batch in the given
// order. It returns their errors.
func runBatch(t *testing.T, g *groupCommit, units ...work) []error {
	t.Helper()
	writing, release := make(chan struct{}), make(chan struct{})
	var all sync.WaitGroup
	all.Go(func() {
		err := g.do(t.Context(), func(*bbolt.Tx) (bool, error) {
			close(writing)
			<-release
			return false, nil
		})
		if err != nil {
			t.Errorf("the holder of the pen: %v", err)
		}
	})
	<-writing
	errs := make([]error, len(units))
	for i, u := range units {
		all.Go(func() { errs[i] = g.do(t.Context(), u) })
		waitQueued(t, g, i+1)
	}
	close(release)
	all.Wait()
	return errs
}

func waitQueued(t *testing.T, g *groupCommit, n int) {
	t.Helper()
	poll.Until(t, fmt.Sprintf("%d queued units", n), func() bool {
		g.mu.Lock()
		defer g.mu.Unlock()
		return len(g.queue) == n
	})
}

// Units that are queued during a commit share the next one.
func TestWaitersShareOneCommit(t *testing.T) {
	db := openDB(t, nil)
	g := newGroupCommit(db)
	before := commits(t, db)
	var units []work
	for i := range maxGroup {
		units = append(units, writes(fmt.Sprint(i)))
	}
	for i, err := range runBatch(t, g, units...) {
		if err != nil || !has(t, db, fmt.Sprint(i)) {
			t.Errorf("unit %d: %v, written %v", i, err, has(t, db, fmt.Sprint(i)))
		}
	}
	if n := commits(t, db) - before; n != 1 {
		t.Errorf("%d units took %d commits, want 1", maxGroup, n)
	}
}

func TestNothingChangedIsNotCommitted(t *testing.T) {
	db := openDB(t, nil)
	g := newGroupCommit(db)
	before := commits(t, db)
	refused := errors.New("refused")
	if err := g.do(t.Context(), func(*bbolt.Tx) (bool, error) { return false, refused }); !errors.Is(err, refused) {
		t.Errorf("%v; want its own error", err)
	}
	if n := commits(t, db) - before; n != 0 {
		t.Errorf("%d commits", n)
	}
}

// A unit that fails after writing is rolled back. The other units commit, and their last run does
// not see its writes.
func TestFailedUnitDoesNotAffectOthers(t *testing.T) {
	db := openDB(t, nil)
	g := newGroupCommit(db)
	before := commits(t, db)
	bad := errors.New("bad")
	sawTraces := false
	errs := runBatch(t, g,
		writes("first"),
		func(tx *bbolt.Tx) (bool, error) { return true, errors.Join(put(tx, "spoilt"), bad) },
		func(tx *bbolt.Tx) (bool, error) {
			sawTraces = tx.Bucket([]byte("b")).Get([]byte("spoilt")) != nil
			return true, put(tx, "last")
		},
	)
	if errs[0] != nil || !errors.Is(errs[1], bad) || errs[2] != nil {
		t.Errorf("errors %v", errs)
	}
	if !has(t, db, "first") || has(t, db, "spoilt") || !has(t, db, "last") || sawTraces {
		t.Errorf("first %v, spoilt %v, last %v, traces %v",
			has(t, db, "first"), has(t, db, "spoilt"), has(t, db, "last"), sawTraces)
	}
	if n := commits(t, db) - before; n != 1 {
		t.Errorf("%d commits, want 1", n)
	}
}

func TestUndoAndRunReplacesWrites(t *testing.T) {
	db := openDB(t, nil)
	g := newGroupCommit(db)
	errs := runBatch(t, g,
		func(tx *bbolt.Tx) (bool, error) {
			return true, errors.Join(put(tx, "spoilt"), &undoAndRun{writes("instead")})
		},
		writes("neighbour"),
	)
	if errs[0] != nil || errs[1] != nil {
		t.Errorf("errors %v", errs)
	}
	if has(t, db, "spoilt") || !has(t, db, "instead") || !has(t, db, "neighbour") {
		t.Errorf("spoilt %v, instead %v, neighbour %v", has(t, db, "spoilt"), has(t, db, "instead"), has(t, db, "neighbour"))
	}
}

// A canceled caller returns immediately, and its queued work never runs.
func TestCanceledUnitDoesNotRun(t *testing.T) {
	db := openDB(t, nil)
	g := newGroupCommit(db)
	writing, release, held := make(chan struct{}), make(chan struct{}), make(chan error, 1)
	go func() {
		held <- g.do(t.Context(), func(*bbolt.Tx) (bool, error) {
			close(writing)
			<-release
			return false, nil
		})
	}()
	<-writing
	ctx, leave := context.WithCancel(t.Context())
	left := make(chan error, 1)
	go func() { left <- g.do(ctx, writes("ghost")) }()
	waitQueued(t, g, 1)
	leave()
	if err := <-left; !errors.Is(err, context.Canceled) {
		t.Errorf("%v; want the context's end", err)
	}
	close(release)
	if err := errors.Join(<-held, g.do(t.Context(), writes("next"))); err != nil {
		t.Fatal(err)
	}
	if has(t, db, "ghost") {
		t.Error("the work of a caller who had left was begun")
	}
}

// After a failed commit, the file's contents are unknown. Every unit gets the error, and nothing
// more is written.
func TestFailedCommitStopsFurtherWrites(t *testing.T) {
	db := openDB(t, &bbolt.Options{MaxSize: 64 << 10})
	g := newGroupCommit(db)
	errs := runBatch(t, g,
		writes("neighbour"),
		func(tx *bbolt.Tx) (bool, error) {
			b, err := tx.CreateBucketIfNotExists([]byte("b"))
			return true, errors.Join(err, b.Put([]byte("large"), make([]byte, 1<<20)))
		},
		func(*bbolt.Tx) (bool, error) { return false, nil },
	)
	for i, err := range errs {
		if err == nil {
			t.Errorf("unit %d was reported as durable", i)
		}
	}
	select {
	case <-g.broken:
	default:
		t.Error("broken is open")
	}
	before := commits(t, db)
	if err := g.do(t.Context(), writes("later")); err == nil || commits(t, db) != before {
		t.Errorf("after the failure: %v, %d commits", err, commits(t, db)-before)
	}
}

// Calls for one branch are serialized, and do not block calls for other branches.
func TestBranchLocksSerializeCalls(t *testing.T) {
	turns := branchLocks{locked: map[string]chan struct{}{}}
	leave, err := turns.lock(t.Context(), "a")
	if err != nil {
		t.Fatal(err)
	}
	other, err := turns.lock(t.Context(), "b")
	if err != nil {
		t.Fatal(err)
	}
	other()
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := turns.lock(ended, "a"); !errors.Is(err, context.Canceled) {
		t.Errorf("a taken turn: %v; want the context's end", err)
	}
	inside := 0
	var all sync.WaitGroup
	for range 16 {
		all.Go(func() {
			leave, err := turns.lock(t.Context(), "a")
			if err != nil {
				t.Error(err)
				return
			}
			inside++ // The race detector reports any concurrent access.
			leave()
		})
	}
	leave()
	all.Wait()
	if inside != 16 || len(turns.locked) != 0 {
		t.Errorf("%d turns were taken, %d are left", inside, len(turns.locked))
	}
}

func TestUnknownStateIsAnError(t *testing.T) {
	for _, raw := range []string{`{"state":"paused"}`, `{"state":"unknown"}`, `{`, ``} {
		if r, err := unmarshalRecord([]byte(raw)); err == nil {
			t.Errorf("%q was read as %v", raw, r)
		}
	}
	for s := stateIntent; int(s) < len(stateNames); s++ {
		raw, err := Record{State: s, Reason: "why"}.marshal()
		if err != nil {
			t.Fatal(err)
		}
		if r, err := unmarshalRecord(raw); err != nil || r.State != s || r.Reason != "why" {
			t.Errorf("%s came back as %v, %v", s, r, err)
		}
	}
}
