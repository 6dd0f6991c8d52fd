//go:build unix

package manual

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/harness/clitest"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

var updateExamples = flag.Bool("update-examples", false, "rewrite the pages' example output where it differs from the real output")

var grpcExamples = flag.Bool("grpc-examples", false, "also run the gRPC examples, which need grpcurl and a python3 with grpcio-tools")

// TestExamples runs the examples of each page in order, as a reader would, and compares their exit
// codes and output with the documented ones. See [example] for the conventions.
func TestExamples(t *testing.T) {
	tier.From(t, tier.CI)
	for _, page := range []struct {
		path  string
		dev   bool   // The examples assume that "decree dev" is running.
		needs string // Programs that must be installed.
	}{
		{"docs/start/tutorial.md", false, "psql"},
		{"docs/start/concepts.md", true, ""},
		{"docs/build/http-api.md", true, "curl jq"},
		{grpcPage, true, "grpcurl python3"},
		{"docs/build/go-sdk.md", true, ""},
		{"docs/build/sql-databases.md", true, "psql"},
		{"docs/build/consistent-reads.md", true, "curl psql pg_dump"},
		{"docs/build/serializable.md", true, "psql"},
		{"docs/build/http-services.md", true, "curl python3"},
		{"docs/build/writing-a-participant.md", true, "curl node"},
		{"docs/build/testing.md", true, "curl python3"},
		{"transport/examples/README.md", true, "node python3"},
	} {
		if page.path == grpcPage && !*grpcExamples {
			continue
		}
		t.Run(strings.ReplaceAll(strings.TrimSuffix(page.path, ".md"), "/", "_"), func(t *testing.T) {
			for program := range strings.FieldsSeq(page.needs) {
				if _, err := exec.LookPath(program); err != nil {
					t.Skipf("%s is not installed", program)
				}
			}
			term := newTerminal(t)
			if page.dev {
				term.background("decree dev", "decree participant show courier")
			}
			term.runPage(page.path)
		})
	}
}

// A terminal imitates a reader's shell at the top of a clone after "make build". It has longer Raft
// timeouts and other ports, so that it can run beside other tests and a developer's own cluster. Only
// addresses in an example's text are translated, so an example must not rely on a program's default.
type terminal struct {
	t                *testing.T
	repository       string
	dir              string
	base             int // It replaces the base port 7100.
	env              []string
	toReal, fromReal *strings.Replacer // They translate the ports.
}

func newTerminal(t *testing.T) *terminal {
	repository, err := filepath.Abs(filepath.Join("..", "..", "..", ".."))
	if err != nil {
		t.Fatal(err)
	}
	term := &terminal{t: t, repository: repository, dir: t.TempDir()}
	base := clitest.FreeBasePort(t)
	term.base = base
	toReal := []string{
		"decree dev", fmt.Sprintf("decree dev --port %d", base),
		// The option -o keeps make from rebuilding the binaries.
		"make demo", fmt.Sprintf("make -s -o lab demo PORT=%d", base),
		"make tutorial", fmt.Sprintf("make -s -o build tutorial PORT=%d", base),
	}
	var fromReal []string
	for _, offset := range []int{1, 2, 3, 101, 102, 103} {
		shown, actual := fmt.Sprintf("127.0.0.1:%d", 7100+offset), fmt.Sprintf("127.0.0.1:%d", base+offset)
		toReal, fromReal = append(toReal, shown, actual), append(fromReal, actual, shown)
	}
	for _, shown := range []string{"7311", "8080"} { // The example participant and the payment provider.
		_, actual, _ := strings.Cut(ports.ForTest(t), ":")
		toReal = append(toReal, shown, actual)
	}
	const endpoints = "127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103"
	// cluster.sh prints this hint only for ports other than the default.
	hint := "set    export DECREE_ENDPOINTS=" + endpoints + "\n"
	term.toReal = strings.NewReplacer(toReal...)
	term.fromReal = strings.NewReplacer(append(fromReal, term.toReal.Replace(hint), "")...)

	term.env = append(slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "DECREE_") }),
		"DECREE_ENDPOINTS="+term.toReal.Replace(endpoints), "TMPDIR="+term.dir,
		"PATH="+filepath.Join(term.dir, "bin")+":"+os.Getenv("PATH"),
		// With the default timeouts, a short stall of the machine causes an election. That changes
		// the output, because a request that is retried across it is marked as replayed.
		"DECREE_HEARTBEAT_TIMEOUT=3s", "DECREE_ELECTION_TIMEOUT=3s", "DECREE_LEADER_LEASE=3s")
	// The scripts keep their state in the data directory beside the link to them.
	term.mustRun(fmt.Sprintf("mkdir bin data; echo %d >data/port; ln -s %q bin; ln -s %q/{Makefile,scripts,participants,transport} .",
		base, build(t), repository))
	t.Cleanup(func() {
		term.mustRun("scripts/tutorial.sh stop; scripts/cluster.sh stop; scripts/tutorial-databases.sh remove")
	})
	return term
}

func (term *terminal) runPage(path string) {
	t := term.t
	file := filepath.Join(term.repository, path)
	page, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	compared, shift := 0, 0
	for _, e := range parseExamples(string(page)) {
		if until, ok := strings.CutPrefix(e.directive, "background until "); ok {
			term.background(e.code, until)
			continue
		}
		wantExit := 0
		if e.directive != "" {
			if wantExit, err = strconv.Atoi(strings.TrimPrefix(e.directive, "exit ")); err != nil {
				t.Fatalf("%s:%d: unknown directive %q", path, e.line, e.directive)
			}
		}
		script := e.code
		if e.language == "go" {
			script = fmt.Sprintf("cat >main.go <<'GO'\n%sGO\ngo run -C %q \"$PWD/main.go\"", e.code, term.repository)
		}
		got, exit := term.run(script)
		if exit != wantExit {
			t.Fatalf("%s:%d: exit code %d, want %d\n%s\n%s", path, e.line, exit, wantExit, e.code, got)
		}
		if e.output == "" {
			continue
		}
		compared++
		switch {
		case outputMatches(e.output, got):
		case *updateExamples:
			updated, at := updatedOutput(e.output, got), e.outputAt+shift
			page, shift = slices.Replace(page, at, at+len(e.output), []byte(updated)...), shift+len(updated)-len(e.output)
			if err := os.WriteFile(file, page, 0o644); err != nil {
				t.Fatal(err)
			}
			t.Logf("%s:%d: updated; replace any text that varies with …", path, e.line)
		default:
			t.Errorf("%s:%d: the output differs (-update-examples rewrites it)\n%s\ngot:\n%s\nwant:\n%s", path, e.line, e.code, got, e.output)
		}
	}
	if compared == 0 {
		t.Errorf("%s has no example with output", path)
	}
}

// command returns a shell that runs the script in a process group of its own, which is killed when
// ctx ends.
func (term *terminal) command(ctx context.Context, script string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "bash", "-euc", term.toReal.Replace(script))
	cmd.Dir, cmd.Env = term.dir, term.env
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	return cmd
}

// run returns a script's output and exit code. Shell functions and exported variables carry over to
// later scripts.
func (term *terminal) run(script string) (output string, exit int) {
	// Cleanups run scripts too, after the test's context has ended.
	ctx, cancel := context.WithTimeout(context.Background(), poll.Timeout)
	defer cancel()
	cmd := term.command(ctx, "[ ! -f .shell ] || . ./.shell; trap 'export -n PWD OLDPWD SHLVL; { declare -f; export -p; } >.shell' EXIT\n"+script)
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState == nil {
		term.t.Fatal(err)
	}
	return term.fromReal.Replace(clitest.StripProgress(string(out))), cmd.ProcessState.ExitCode()
}

func (term *terminal) mustRun(script string) {
	term.t.Helper()
	if output, exit := term.run(script); exit != 0 {
		term.t.Fatalf("%s: exit code %d\n%s", script, exit, output)
	}
}

// background runs a script until the test ends, and returns once the command until succeeds.
// That command can read the script's output in the file .background.
func (term *terminal) background(script, until string) *exec.Cmd {
	output, err := os.Create(filepath.Join(term.dir, ".background"))
	if err != nil {
		term.t.Fatal(err)
	}
	defer output.Close()
	cmd := term.command(term.t.Context(), script)
	cmd.Stdout, cmd.Stderr = output, output
	if err := cmd.Start(); err != nil {
		term.t.Fatal(err)
	}
	term.t.Cleanup(func() { _ = cmd.Wait() }) // It was killed, so it always reports an error.
	poll.NoError(term.t, strings.TrimSpace(script), func() error {
		if got, exit := term.run(until); exit != 0 {
			printed, _ := os.ReadFile(output.Name())
			return fmt.Errorf("%s failed: %s\nbackground output: %s", until, got, printed)
		}
		return nil
	})
	return cmd
}
