// These tests run steps.sh with fake steps in a temporary repository.
package scripts_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// Each fake step logs its name, and then runs the shell code in the variable DURING_name.
const fakeSteps = `set -uo pipefail
. scripts/steps.sh
export RUNNER=$$
for name in a b c; do
  step $name "step $name" bash -c "echo $name >>\"\$RAN\"; eval \"\${DURING_$name-}\""
done
[ -z "${D_INPUTS-}" ] || step_on "$D_INPUTS" d 'step d' bash -c "echo d${D_FLAG-} >>\"\$RAN\""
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
	c.must("ln -s $(type -P true) scripts/goflags.sh")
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
	tier.From(t, tier.CI)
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
	tier.From(t, tier.CI)
	c := newCheckout(t)
	c.expect("bash check b", 0, "b", `^a +NOT RUN`, "1 of 3")
	c.expect("bash check", 0, "a c")
	c.expect("DURING_c=false bash check c a", 1, "c a")
	c.expect("bash check", 0, "c")
	c.expect("bash check a d", 2, "", "unknown step 'd'")
}

func TestRecordsSurviveAKilledRun(t *testing.T) {
	tier.From(t, tier.CI)
	c := newCheckout(t)
	c.expect(`DURING_b='kill -KILL $RUNNER' bash check || exit`, 137, "a b")
	c.expect("bash check", 0, "b c")
}

func TestRecordsApplyToTheSameSourceAnywhere(t *testing.T) {
	tier.From(t, tier.CI)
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
	tier.From(t, tier.CI)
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
	tier.From(t, tier.CI)
	c := newCheckout(t)
	c.expect("DURING_b='echo 2 >main.go' bash check", 1, "a b c", `^a +NOT RUN`, `^b +ok.*NOT RECORDED`)
	c.expect("bash check --status", 1, "", "NOT PASSED: a b$") // Only c ran on the changed source.
	c.must("git checkout -q .; touch -t 200001010000 main.go")
	c.expect("DURING_b='echo 2 >main.go; echo 1 >main.go' DURING_c='echo 2 >docs/page.md' bash check", 1, "b c", "NOT PASSED: b$")
	c.expect("bash check", 0, "b")
}

func TestStepWithItsOwnInputsRunsAgainOnlyWhenTheyChange(t *testing.T) {
	tier.From(t, tier.CI)
	c := newCheckout(t)
	const check = "D_INPUTS='model spin.sh' bash check"
	c.expect("mkdir model; echo 1 >model/a.pml; echo 1 >spin.sh; "+check, 0, "a b c d")
	c.expect("echo 2 >main.go; "+check, 0, "a b c", "4 of 4")
	c.expect("echo 1 >model/README.md; "+check, 0, "")
	for _, change := range []string{"echo 2 >model/a.pml", "echo 1 >model/b.pml", "echo 2 >spin.sh"} {
		c.expect(change+"; "+check, 0, "a b c d")
	}
	c.expect("D_FLAG=-full "+check, 0, "d-full")
	c.expect("mv spin.sh other.sh; "+check, 1, "", "spin.sh")
}

func TestRunFailsIfItCannotRecord(t *testing.T) {
	tier.From(t, tier.CI)
	newCheckout(t).expect("XDG_CACHE_HOME=$PWD/main.go bash check", 1, "a", "cannot record a")
}

func TestCIRunsEveryStepEveryTime(t *testing.T) {
	tier.From(t, tier.CI)
	c := newCheckout(t)
	c.expect("AS_CI=1 bash check; test ! -e ~/.cache", 0, "a b c", `^a +ok +\d+s$`, "^ci: passed 3 of 3 steps")
	c.expect("bash check", 0, "a b c")
	c.expect("AS_CI=1 DURING_b=false bash check", 1, "a b c", `^ci: FAILED after \d+s: b$`)
}

func TestVerifyRecordsWholeStepsWithTheirSeed(t *testing.T) {
	tier.From(t, tier.CI)
	c := newCheckout(t)
	c.must(`printf 'PART :=\ntest:\n\t@echo $${DECREE_TEST_TIER}$(PART) $$DECREE_TEST_SEED >>$$RAN\nverify:\n\t@bash scripts/verify.sh storage\n' >Makefile`)
	c.must(`sed -i.old "s/^step_on .*/step_on main.go \\\\/" scripts/verify.sh`)
	c.expect("DECREE_TEST_SEED=5 make verify PART=10", 0, "verify 5")
	c.expect("bash scripts/verify.sh --status", 1, "", `^storage +ok +\d+s  seed 5 `)
}

func TestSoakDrawsASeedForEachRoundAndRecordsNothing(t *testing.T) {
	c := newCheckout(t)
	c.must(`printf 'test:\n\t@echo $$DECREE_TEST_TIER $$DECREE_TEST_SEED >>$$RAN; $(DURING)\n' >Makefile`)
	output, code, ran := c.run("DECREE_TEST_SEED=1 bash scripts/verify.sh --soak 2 storage; test ! -e ~/.cache")
	if code != 0 || !regexp.MustCompile(`^soak 1 soak (\d\d+|[2-9])$`).MatchString(ran) {
		t.Errorf("two rounds ran %q with exit code %d, want the given seed and then another\n%s", ran, code, output)
	}
	c.expect("DURING=false DECREE_TEST_SEED=1 bash scripts/verify.sh --soak 2 storage", 1, "soak 1", "FAILED")
	c.expect("bash scripts/verify.sh --soak many", 2, "", "positive integer")
}
