//go:build orm

package orm

import (
	"path/filepath"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/harness/releases"
)

// forEachRelease runs two subtests for each release in scripts/releases.txt that has the library.
// Each gets its own copy of the release's library, whose tests stand for the programs that were
// written for it. They must pass against the current server, both with the released library and,
// if upgraded is set, with the current one. A release whose library equals the current one runs only
// with DECREE_TEST_FULL=1.
func forEachRelease(t *testing.T, library string, test func(t *testing.T, released string, upgraded bool)) {
	t.Helper()
	tested := false
	for _, version := range releases.Versions(t, installed.checkout) {
		commit := releases.Commit(t, installed.checkout, version)
		found, err := run(installed.checkout, nil, "git", "ls-tree", commit, library)
		check(t, err)
		if found == "" {
			continue
		}
		tested = true
		if _, err := run(installed.checkout, nil, "git", "diff", "--quiet", commit, "--", library); err == nil && !full() {
			t.Logf("%s has not changed since %s, so its current tests are those of the release", library, version)
			continue
		}
		for name, upgraded := range map[string]bool{"released library": false, "current library": true} {
			t.Run(version+"/"+name, func(t *testing.T) {
				dir := t.TempDir() // Some tests compare their fixture with the release's manual.
				_, err := run(installed.checkout, nil, "sh", "-c", `git archive "$1" "$2" docs/build | tar -x -C "$3"`, "sh", commit, library, dir)
				check(t, err)
				test(t, filepath.Join(dir, library), upgraded)
			})
		}
	}
	if !tested {
		t.Errorf("no release has %s", library)
	}
}
