package testcluster

import (
	"errors"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// linker imitates "go build" for one version of the source.
type linker struct {
	source string
	links  atomic.Int32
}

func (l *linker) build(next string) error {
	if old, _ := os.ReadFile(next); string(old) == l.source {
		return nil
	}
	l.links.Add(1)
	os.Remove(next)
	return os.WriteFile(next, []byte(l.source), 0o755)
}

func wantContent(t *testing.T, path, want string) {
	t.Helper()
	if got, err := os.ReadFile(path); string(got) != want {
		t.Errorf("%s has %q, %v, want %q", path, got, err, want)
	}
}

func TestConcurrentBuildsLinkEachVersionOnce(t *testing.T) {
	path := filepath.Join(t.TempDir(), "release", "decree")
	for _, source := range []string{"old", "new"} {
		l := &linker{source: source}
		var all sync.WaitGroup
		for range 16 {
			all.Go(func() {
				if err := update(path, "", l.build); err != nil {
					t.Error(err)
				}
				wantContent(t, path, source)
			})
		}
		all.Wait()
		if n := l.links.Load(); n != 1 {
			t.Errorf("the %s version was linked %d times", source, n)
		}
	}
}

func TestFailedBuildKeepsTheBinary(t *testing.T) {
	path := filepath.Join(t.TempDir(), "decree")
	must(t, update(path, "", (&linker{source: "old"}).build))
	failure := errors.New("the disk is full")
	err := update(path, "", func(next string) error { return errors.Join(os.Remove(next), failure) })
	if !errors.Is(err, failure) {
		t.Errorf("got %v, want the build's error", err)
	}
	wantContent(t, path, "old")
}

func TestBuildReusesTheOutputOfMakeWithoutChangingIt(t *testing.T) {
	path, made := filepath.Join(t.TempDir(), "decree"), filepath.Join(t.TempDir(), "decree")
	must(t, os.WriteFile(made, []byte("old"), 0o755))
	must(t, os.Chtimes(made, time.Time{}, time.Now().Add(-time.Hour)))
	for _, step := range []struct {
		source string
		links  int32
	}{{"old", 0}, {"new", 1}, {"new", 0}} {
		l := &linker{source: step.source}
		must(t, update(path, made, l.build))
		if n := l.links.Load(); n != step.links {
			t.Errorf("the %s version was linked %d times, want %d", step.source, n, step.links)
		}
		wantContent(t, path, step.source)
		wantContent(t, made, "old")
	}
}
