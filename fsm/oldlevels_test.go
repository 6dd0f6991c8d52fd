package fsm

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

var (
	// oldLevel matches the constants of oldlevels.go, also if they were exported.
	oldLevel = regexp.MustCompile(`\b(level|fsm\.Level)(` + oldLevelNames() + `)\b`)
	// numberedLevel matches the ways around those names: a level as a number, or as a distance below the baseline.
	numberedLevel = regexp.MustCompile(`fsm\.Level(\(| *= *)[1-9]|fsm\.Baseline *-|\b(Get|Newest|GetNewest|Min)?Level(\(\))?\)? *(<|>|[<>=!]=) *[1-9]`)
)

func oldLevelNames() string {
	source, _ := os.ReadFile("oldlevels.go") // TestOldLevelsAreRecognized fails if this does.
	var names []string
	for _, m := range regexp.MustCompile(`(?m)^\tlevel(\w+) +Level = `).FindAllStringSubmatch(string(source), -1) {
		names = append(names, m[1])
	}
	return strings.Join(names, "|")
}

// Features do not ask which format is in use, because every cluster that serves requests is at Baseline or above.
func TestOnlyOneFileNamesOldLevels(t *testing.T) {
	tier.From(t, tier.CI)
	repository, checked := os.DirFS(".."), 0
	err := fs.WalkDir(repository, ".", func(name string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && (d.Name() == "node_modules" || name == ".git" || name == "bin") {
			return fs.SkipDir
		}
		testsFSM := path.Dir(name) == "fsm" && strings.HasSuffix(name, "_test.go")
		if err != nil || path.Ext(name) != ".go" || name == "fsm/oldlevels.go" || testsFSM {
			return err
		}
		source, err := fs.ReadFile(repository, name)
		if checked++; oldLevel.Match(source) || numberedLevel.Match(source) {
			t.Errorf("%s has %s%s: move that condition to fsm/oldlevels.go, or delete it", name, oldLevel.Find(source), numberedLevel.Find(source))
		}
		return err
	})
	if err != nil || checked == 0 {
		t.Fatalf("checked %d files: %v", checked, err)
	}
}

func TestOldLevelsAreRecognized(t *testing.T) {
	for source, want := range map[string]bool{
		"s.level >= levelHistory":        true,
		"fsm.LevelLabels":                true,
		"fsm.LevelMaintenance":           true,
		"fsm.Level(18)":                  true,
		"const xa fsm.Level = 22":        true,
		"m.Level() < 28":                 true,
		"int(status.GetLevel()) >= 9":    true,
		"m.Level() > fsm.Baseline-1":     true,
		"m.Level() < fsm.Baseline":       false,
		"c.Cluster.Level == 0":           false,
		"hclog.LevelFromString(setting)": false,
	} {
		if got := oldLevel.MatchString(source) || numberedLevel.MatchString(source); got != want {
			t.Errorf("%s: got %t", source, got)
		}
	}
}
