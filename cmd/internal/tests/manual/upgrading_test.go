package manual

import (
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/harness/releases"
	"github.com/decree-tx/decree/cmd/internal/version"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

const upgradingPage = "docs/operate/upgrading.md"

func TestChangelogHasASectionForEveryRelease(t *testing.T) {
	tier.From(t, tier.CI)
	want := releases.Versions(t, repository)
	if !slices.Contains(want, version.Number) {
		want = append(want, version.Number)
	}
	want = append(want, "Unreleased")
	slices.Reverse(want)
	var got []string
	for line := range strings.Lines(readRepositoryFile(t, "CHANGELOG.md")) {
		if heading, ok := strings.CutPrefix(line, "## "); ok {
			got = append(got, strings.TrimSpace(heading))
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("CHANGELOG.md has the sections %q, want %q", got, want)
	}
}

func TestUpgradingPageListsEveryFormatLevel(t *testing.T) {
	tier.From(t, tier.CI)
	released := releases.Versions(t, repository)
	versions := slices.Clone(released)
	if !slices.Contains(released, version.Number) {
		versions = append(versions, version.Number)
	} else if int(fsm.Newest) > newestLevelOfRelease(t, version.Number) {
		versions = append(versions, "Unreleased") // The next version gets its number when it is released.
	}
	rows := sectionRows(t, upgradingPage, "Format levels")
	checkListed(t, upgradingPage, rows, versions)
	previous := 0
	for _, number := range versions {
		newest := int(fsm.Newest)
		if slices.Contains(released, number) {
			newest = newestLevelOfRelease(t, number)
		}
		want := fmt.Sprintf("%d to %d", previous+1, newest)
		if newest <= previous+1 {
			want = strconv.Itoa(newest)
		}
		if row := rows[number]; row != nil && row[1] != want {
			t.Errorf("%s gives version %s the levels %q, want %q", upgradingPage, number, row[1], want)
		}
		previous = newest
	}
}

// newestLevelOfRelease reads the value of fsm.Newest from a release's source.
func newestLevelOfRelease(t *testing.T, release string) int {
	t.Helper()
	source, err := exec.Command("git", "-C", repository, "show", releases.Commit(t, repository, release)+":fsm/level.go").Output()
	if err != nil {
		t.Fatalf("read fsm/level.go of release %s: %v", release, err)
	}
	valueOf := func(constant string) string {
		m := regexp.MustCompile(`\n\t` + constant + ` +(?:Level +)?= (\w+)`).FindSubmatch(source)
		if m == nil {
			t.Fatalf("fsm/level.go of release %s does not define %s", release, constant)
		}
		return string(m[1])
	}
	level, err := strconv.Atoi(valueOf(valueOf("Newest")))
	if err != nil {
		t.Fatal(err)
	}
	return level
}
