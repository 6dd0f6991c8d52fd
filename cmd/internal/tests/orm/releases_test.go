package orm

import (
	"path/filepath"
	"sync"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/harness/releases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// librarySources has the paths in each library that determine its behaviour, unlike its tests and documents.
var librarySources = map[string][]string{
	pythonLibrary: {"src"},
	nodeLibrary:   {"src", "tsconfig.json"},
	javaLibrary:   {"core/src/main", "spring-boot-starter/src/main"},
}

func lastRelease(t testing.TB) string {
	versions := releases.Versions(t, installed.checkout)
	return versions[len(versions)-1]
}

// withReleasedLibrary runs a subtest with a copy of the last release's library, whose own tests must pass against the
// current server. If the library's source has not changed since then, the subtest runs only in the tier soak.
func withReleasedLibrary(t *testing.T, library string, test func(t *testing.T, released string)) {
	t.Helper()
	version := lastRelease(t)
	commit := releases.Commit(t, installed.checkout, version)
	diff := append([]string{"diff", "--quiet", commit, "--"}, librarySources[library]...)
	if _, err := run(filepath.Join(installed.checkout, library), nil, "git", diff...); err == nil && tier.Current() < tier.Soak {
		t.Logf("the source of %s has not changed since %s, so the current tests cover that release", library, version)
		return
	}
	t.Run("library of "+version, func(t *testing.T) {
		tier.From(t, tier.Verify)
		dir := t.TempDir() // Some tests compare their fixture with the release's manual.
		const extract = `git archive "$1" "$2" docs/build $(git ls-tree --name-only "$1" transport/sdk/testdata) | tar -x -C "$3"`
		_, err := run(installed.checkout, nil, "sh", "-c", extract, "sh", commit, library, dir)
		check(t, err)
		test(t, filepath.Join(dir, library))
	})
}

// buildingRelease lets parallel tests find the release in Go's build cache, instead of compiling it side by side.
var buildingRelease sync.Mutex

// withReleasedServer runs a subtest with the last release's decree binary, against which the current libraries must work.
func withReleasedServer(t *testing.T, test func(t *testing.T, decree string)) {
	t.Helper()
	version := lastRelease(t)
	t.Run("server of "+version, func(t *testing.T) {
		tier.From(t, tier.Verify)
		build := func() string {
			buildingRelease.Lock()
			defer buildingRelease.Unlock()
			return releases.Build(t, installed.checkout, version, t.TempDir(), "")
		}
		test(t, build())
	})
}
