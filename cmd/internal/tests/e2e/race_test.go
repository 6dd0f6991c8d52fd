package e2e

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/harness/chaos"
	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/participants/participanttest/testseed"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// TestFailoverHasNoDataRace kills the leader just before and just after a decision, or at every
// step from the tier verify on. The nodes and participants are always built with the race detector.
func TestFailoverHasNoDataRace(t *testing.T) {
	tier.From(t, tier.CI)
	binary := testcluster.Binary(t, testcluster.Decree, testcluster.Failpoints|testcluster.Race)
	// Most processes are killed, so their exit codes say nothing. Each writes its reports to a file
	// in this directory as soon as it finds a race.
	reports := t.TempDir()
	t.Setenv("GORACE", "atexit_sleep_ms=0 log_path="+filepath.Join(reports, "race"))

	steps := "after-[vd]*" // after-votes and after-decision
	if tier.Current() >= tier.Verify {
		steps = "*"
	}
	var progress bytes.Buffer
	result, err := chaos.Run(t.Context(), chaos.Config{Binary: binary, Only: steps + "/kill/leader", Require: true, Seed: testseed.Get(), Out: &progress})
	if err != nil {
		t.Errorf("%v\n%s", err, &progress)
	} else if result.Failovers == 0 {
		t.Errorf("no leader failed:\n%s", &progress)
	}

	files, err := os.ReadDir(reports)
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range files {
		report, err := os.ReadFile(filepath.Join(reports, file.Name()))
		if err != nil {
			t.Fatal(err)
		}
		t.Errorf("a process reported a data race in %s:\n%s", file.Name(), report)
	}
}
