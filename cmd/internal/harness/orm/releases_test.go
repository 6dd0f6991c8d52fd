//go:build orm

package orm

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// forEachRelease runs two subtests for each commit in scripts/releases.txt that has the library.
// Each gets its own copy of the release's library, whose tests stand for the programs that were
// written for it. They must pass against the current server, both with the released library and,
// if upgraded is set, with the current one.
func forEachRelease(t *testing.T, library string, test func(t *testing.T, released string, upgraded bool)) {
	t.Helper()
	list, err := os.ReadFile(filepath.Join(installed.checkout, "scripts", "releases.txt"))
	check(t, err)
	tested := false
	for commit := range strings.FieldsSeq(string(list)) {
		found, err := run(installed.checkout, nil, "git", "ls-tree", commit, library)
		if err != nil {
			t.Fatalf("this clone may lack a release, so run git fetch --unshallow: %v", err)
		}
		if found == "" {
			continue
		}
		tested = true
		for name, upgraded := range map[string]bool{"released library": false, "current library": true} {
			t.Run(commit[:7]+"/"+name, func(t *testing.T) {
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
