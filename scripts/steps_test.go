// These tests run steps.sh with fake steps in a temporary repository.
package scripts_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// Each fake step logs its name, and then runs the shell code in the variable DURING_name.
const fakeSteps = `set -uo pipefail
. scripts/steps.sh
export RUNNER=$$
for name in a b c; do
  step $name "step $name" bash -c "echo $name >>\"\$RAN\"; eval \"\${DURING_$name-}\""
done
if [ -n "${AS_CI-}" ]; then run_steps ci 0 "$@"; else resume_steps verify "${FAKE_SEED-7}" "$@"; fi
`

type checkout struct {
	t          *testing.T
	dir, cache string
}

func newCheckout(t *testing.T) checkout {
	t.Parallel()
	c := checkout{t, t.TempDir(), t.TempDir()}
	c.must("git init -q; mkdir scripts docs; echo /bin/ >.gitignore; echo 1 >main.go; ln -s docs link; echo 1 >docs/page.md")
	for _, name := range []string{"steps.sh", "verify.sh"} {
		script, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		c.must(`printf %s "$SCRIPT" >scripts/`+name, "SCRIPT="+string(script))
	}
	c.must(`printf %s "$SCRIPT" >check; git add .; git commit -qm first`, "SCRIPT="+fakeSteps)
	return c
}

// run returns the output and exit code of a shell command, and the names of the steps that it ran.
func (c checkout) run(command string, env ...string) (output string, code int, ran string) {
	c.t.Helper()
	scratch := c.t.TempDir()
	log := filepath.Join(scratch, "ran")
	cmd := exec.Command("bash", "-ec", command)
	cmd.Dir = c.dir
	cmd.Env = append([]string{
		"PATH=" + os.Getenv("PATH"), "HOME=" + c.cache, "TMPDIR=" + scratch, "RAN=" + log,
		"GIT_AUTHOR_NAME=test", "GIT_COMMITTER_NAME=test", "EMAIL=test@example.com",
	}, env...)
	printed, err := cmd.CombinedOutput()
	if cmd.ProcessState == nil {
		c.t.Fatal(err)
	}
	names, err := os.ReadFile(log)
	if err != nil && !os.IsNotExist(err) {
		c.t.Fatal(err)
	}
	return string(printed), cmd.ProcessState.ExitCode(), strings.Join(strings.Fields(string(names)), " ")
}

func (c checkout) must(command string, env ...string) {
	c.t.Helper()
	if output, code, _ := c.run(command, env...); code != 0 {
		c.t.Fatalf("%s: exit code %d\n%s", command, code, output)
	}
}

// expect checks the exit code of a command, the steps that it ran, and that its output matches each pattern.
func (c checkout) expect(command string, wantCode int, wantRan string, patterns ...string) {
	c.t.Helper()
	output, code, ran := c.run(command)
	if code != wantCode || ran != wantRan {
		c.t.Fatalf("%s ran %q with exit code %d, want %q and %d\n%s", command, ran, code, wantRan, wantCode, output)
	}
	for _, pattern := range patterns {
		if !regexp.MustCompile("(?m)" + pattern).MatchString(output) {
			c.t.Errorf("the output of %s does not match %q:\n%s", command, pattern, output)
		}
	}
}

func TestLaterRunRunsOnlyTheStepsThatHaveNotPassed(t *testing.T) {
	c := newCheckout(t)
	c.expect("bash check --status", 1, "", `^a +NOT RUN`, "0 of 3")
	c.expect("DURING_b=false bash check", 1, "a b c", `^b +FAILED +\d+s  seed 7`, "NOT PASSED: b$")
	c.expect("bash check --status", 1, "", `^b +FAILED`, "2 of 3")
	c.expect("FAKE_SEED=8 bash check", 0, "b", `^a +ok +\d+s  seed 7`, `^b +ok +\d+s  seed 8`, "3 of 3")
	c.expect("bash check", 0, "")
	c.must(`sed -i.old -E 's/[0-9]+s/1234s/' ~/.cache/decree-verify/*/*`)
	c.expect("bash check --status", 0, "", `^c +ok +1234s`, "in 3702s")
}

func TestNamedStepsRunAgainAndAFailureReplacesAPass(t *testing.T) {
	c := newCheckout(t)
	c.expect("bash check b", 0, "b", `^a +NOT RUN`, "1 of 3")
	c.expect("bash check", 0, "a c")
	c.expect("DURING_c=false bash check c a", 1, "c a")
	c.expect("bash check", 0, "c")
	c.expect("bash check a d", 2, "", "unknown step 'd'")
}

func TestRecordsSurviveAKilledRun(t *testing.T) {
	c := newCheckout(t)
	c.expect(`DURING_b='kill -KILL $RUNNER' bash check || exit`, 137, "a b")
	c.expect("bash check", 0, "b c")
}

func TestRecordsApplyToTheSameSourceAnywhere(t *testing.T) {
	c := newCheckout(t)
	c.expect("echo 1 >new.go; rm main.go; bash check", 0, "a b c")
	for _, change := range []string{
		"git add -A; git commit -qm second",
		"echo 2 >docs/page.md; echo 1 >docs/chart.svg; echo 1 >README.md; echo 1 >scripts/DESIGN.md",
		"mkdir bin; touch bin/decree new.go",
		`git clone -q . "$TMPDIR/clone"; cd "$TMPDIR/clone"`,
		`git worktree add -q "$TMPDIR/tree"; cd "$TMPDIR/tree"`,
	} {
		c.expect(change+"; bash check", 0, "")
	}
}

func TestRecordsDoNotApplyToOtherSource(t *testing.T) {
	c := newCheckout(t)
	c.expect("bash check", 0, "a b c")
	for _, change := range []string{
		"echo 2 >main.go", "echo 1 >'new file.go'", "rm main.go", "mv main.go other.go", "chmod +x main.go",
		"rm link; ln -s scripts link", "mkdir scripts/docs; echo 1 >scripts/docs/doc.go",
	} {
		c.expect(change+"; bash check --status", 1, "", "0 of 3")
		c.expect("git clean -qfd; git checkout -q .; bash check --status", 0, "")
	}
}

func TestStepIsNotRecordedIfTheSourceChanges(t *testing.T) {
	c := newCheckout(t)
	c.expect("DURING_b='echo 2 >main.go' bash check", 1, "a b c", `^b +ok.*NOT RECORDED`, `^c +ok.*NOT RECORDED`)
	c.expect("bash check --status", 1, "", "0 of 3")
	c.must("git checkout -q .; touch -t 200001010000 main.go")
	c.expect("DURING_b='echo 2 >main.go; echo 1 >main.go' DURING_c='echo 2 >docs/page.md' bash check", 1, "b c", "NOT PASSED: b$")
	c.expect("bash check", 0, "b")
}

func TestRunFailsIfItCannotRecord(t *testing.T) {
	newCheckout(t).expect("XDG_CACHE_HOME=$PWD/main.go bash check", 1, "a", "cannot record a")
}

func TestCIRunsEveryStepEveryTime(t *testing.T) {
	c := newCheckout(t)
	c.expect("AS_CI=1 bash check; test ! -e ~/.cache", 0, "a b c", `^a +ok +\d+s$`, "^ci: passed 3 of 3 steps")
	c.expect("bash check", 0, "a b c")
	c.expect("AS_CI=1 DURING_b=false bash check", 1, "a b c", `^ci: FAILED after \d+s: b$`)
}

func TestVerifyRecordsWholeStepsWithTheirSeed(t *testing.T) {
	c := newCheckout(t)
	c.must(`printf 'sim:\n\t@echo sim$(FAILOVERS) $$DECREE_TEST_SEED >>$$RAN\nverify:\n\t@bash scripts/verify.sh sim\n' >Makefile`)
	c.expect("DECREE_TEST_SEED=5 make verify FAILOVERS=10", 0, "sim 5")
	c.expect("bash scripts/verify.sh --status", 1, "", `^sim +ok +\d+s  seed 5 `)
}
