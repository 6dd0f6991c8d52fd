package manual

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// This test follows the Go guide in a module outside the checkout, and runs the README's program and the
// guide's test there.
func TestEmbeddedExamplesRunInANewModule(t *testing.T) {
	tier.From(t, tier.CI)
	blockWith := func(page, text string) string {
		for _, m := range exampleBlock.FindAllStringSubmatch(readRepositoryFile(t, page), -1) {
			if strings.Contains(m[3], text) {
				return m[3]
			}
		}
		t.Fatalf("%s has no code block with %q", page, text)
		return ""
	}
	const guide = "docs/build/go-sdk.md"
	dir := t.TempDir()
	for name, content := range map[string]string{
		"main.go":      blockWith("README.md", "embedded.Start"),
		"main_test.go": blockWith(guide, "embedded.Start"),
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	run := func(script string) string {
		cmd := exec.CommandContext(t.Context(), "sh", "-ec", script)
		cmd.Dir = dir
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", script, err, out)
		}
		return string(out)
	}
	clone, err := filepath.Abs(repository)
	if err != nil {
		t.Fatal(err)
	}
	run(strings.ReplaceAll(blockWith(guide, "go mod edit"), "/path/to/decree", "'"+clone+"'"))

	// The services vote at random, and a busy machine can miss the timeout.
	if got := run("go run ."); !regexp.MustCompile(`\A(committed <nil>|aborted .*(out of luck|timeout|deadline).*)\n\z`).MatchString(got) {
		t.Errorf("the README's program printed:\n%s", got)
	}
	if got := run("go test -vet=off -count=1 -v ."); !strings.Contains(got, "--- PASS") {
		t.Errorf("the guide's test printed:\n%s", got)
	}
}
