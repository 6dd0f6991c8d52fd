//go:build orm

package orm

import (
	"path/filepath"
	"slices"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/harness/releases"
)

// librarySources has the paths in each library that determine its behaviour, unlike its tests and documents.
var librarySources = map[string][]string{
	pythonLibrary: {"src"},
	nodeLibrary:   {"src", "tsconfig.json"},
	javaLibrary:   {"core/src/main", "spring-boot-starter/src/main"},
}

// forEachRelease runs two subtests for each release in scripts/releases.txt that has the library.
// Each gets its own copy of the release's library, whose tests stand for the programs that were
// written for it. They must pass against the current server, both with the released library and,
// if upgraded is set, with the current one.
//
// Two kinds of subtests repeat earlier work, and run only with DECREE_TEST_FULL=1: those of a release
// whose source equals the current one, and the upgrades to a library that has already been released.
// With -quick only the newest release is tested, and the callers run only a part of its tests.
func forEachRelease(t *testing.T, library string, test func(t *testing.T, released string, upgraded bool)) {
	t.Helper()
	unchangedSince := func(version string) bool {
		diff := []string{"diff", "--quiet", releases.Commit(t, installed.checkout, version), "--"}
		_, err := run(filepath.Join(installed.checkout, library), nil, "git", append(diff, librarySources[library]...)...)
		return err == nil
	}
	tested, versions := false, releases.Versions(t, installed.checkout)
	if *quick {
		versions = versions[len(versions)-1:]
	}
	for _, version := range versions {
		commit := releases.Commit(t, installed.checkout, version)
		found, err := run(installed.checkout, nil, "git", "ls-tree", commit, library)
		check(t, err)
		if found == "" {
			continue
		}
		tested = true
		if unchangedSince(version) && !full() {
			t.Logf("the source of %s has not changed since %s, so the current tests cover that release", library, version)
			continue
		}
		for name, upgraded := range map[string]bool{"released library": false, "current library": true} {
			if upgraded && !full() && slices.ContainsFunc(versions, unchangedSince) {
				continue
			}
			t.Run(version+"/"+name, func(t *testing.T) {
				dir := t.TempDir() // Some tests compare their fixture with the release's manual.
				const extract = `git archive "$1" "$2" docs/build $(git ls-tree --name-only "$1" transport/sdk/testdata) | tar -x -C "$3"`
				_, err := run(installed.checkout, nil, "sh", "-c", extract, "sh", commit, library, dir)
				check(t, err)
				test(t, filepath.Join(dir, library), upgraded)
			})
		}
	}
	if !tested {
		t.Errorf("no release has %s", library)
	}
}
