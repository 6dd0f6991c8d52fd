package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/decree-tx/decree/cmd/internal/commands"
	"github.com/decree-tx/decree/cmd/internal/harness/clitest"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/participanttest/transcript"
	"github.com/decree-tx/decree/transport/client"
	"github.com/decree-tx/decree/transport/operatortoken"
)

// These tests run the real binary against a real cluster, and check each command's output, errors
// and exit code. The scripts are in testdata/script. -update rewrites their expected output, so
// review the difference afterwards.
//
// Scripts can use these commands in addition to those of testscript:
//
//	cluster         start decree dev: three nodes with bank-a, bank-b and courier
//	node            start one node with a participant named dice; its endpoint is the default
//	txid NAME       store a new transaction ID in $NAME
//	decree ARGS     run the program and expect exit code 0
//	exits N ARGS    run the program and expect exit code N
//	terminal ARGS   run the program on a terminal and copy its output to stdout. ARGS may
//	                start with exit=N, and end with for=RE to interrupt it when RE appears,
//	                or with for=RE then ARGS to run a second command at that point
//	fold            collapse runs of spaces in stdout, for columns whose widths vary
//	until RE ARGS   run the program until its output matches
//
// Values that differ between runs are replaced with placeholders; see normalizer.

const endpointsEnv = "DECREE_ENDPOINTS"

// scriptTB lets package poll fail a script.
type scriptTB struct{ *testscript.TestScript }

func (scriptTB) Helper() {}

var updateScripts = flag.Bool("update", false, "rewrite the expected output in testdata/script")

func TestScripts(t *testing.T) {
	tier.From(t, tier.CI)
	// The nodes run in this process, but each script's commands have a home of their own.
	file, err := operatortoken.Open(t.TempDir())
	token, errToken := file.Token()
	if err != nil || errToken != nil {
		t.Fatal(err, errToken)
	}
	testscript.Run(t, testscript.Params{
		Dir:           "testdata/script",
		UpdateScripts: *updateScripts,
		Setup: func(e *testscript.Env) error {
			e.Values[normalizerKey{}] = &normalizer{names: map[string]string{}}
			e.Setenv(endpointsEnv, "127.0.0.1:1") // a closed port
			e.Setenv("TZ", "UTC")
			e.Setenv(operatortoken.Env, token)
			return nil
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"cluster":  scriptCluster,
			"node":     scriptNode,
			"txid":     scriptTxID,
			"decree":   func(ts *testscript.TestScript, _ bool, args []string) { scriptRun(ts, 0, args) },
			"exits":    scriptExits,
			"terminal": scriptTerminal,
			"fold":     scriptFold,
			"until":    scriptUntil,
		},
	})
}

// scriptRun runs the program and passes its normalized output to commands such as cmp. It removes
// progress messages, so a script that checks those must use exec.
func scriptRun(ts *testscript.TestScript, want int, args []string) {
	err := ts.Exec(programName, args...)
	stdout, stderr := ts.ReadFile("stdout"), ts.ReadFile("stderr")
	s := normalizerOf(ts)
	fmt.Fprint(ts.Stdout(), s.text(stdout))
	fmt.Fprint(ts.Stderr(), s.text(clitest.StripProgress(stderr)))
	if got := exitOf(err); got != want {
		ts.Fatalf("decree %s: exit %d, want %d", strings.Join(args, " "), got, want)
	}
}

func exitOf(err error) int {
	var exit *exec.ExitError
	switch {
	case err == nil:
		return 0
	case errors.As(err, &exit):
		return exit.ExitCode()
	default:
		return -1
	}
}

func scriptExits(ts *testscript.TestScript, _ bool, args []string) {
	if len(args) < 1 {
		ts.Fatalf("usage: exits N ARGS")
	}
	want, err := strconv.Atoi(args[0])
	ts.Check(err)
	scriptRun(ts, want, args[1:])
}

// scriptTerminal runs the program on a terminal. If the last argument is for=RE, it interrupts the
// program once the output matches RE.
func scriptTerminal(ts *testscript.TestScript, _ bool, args []string) {
	master, tty, err := openTerminal(100, 30)
	if errors.Is(err, errors.ErrUnsupported) {
		return
	}
	ts.Check(err)
	defer master.Close()
	want, react := 0, []string(nil)
	if code, ok := strings.CutPrefix(args[0], "exit="); ok {
		want, err = strconv.Atoi(code)
		ts.Check(err)
		args = args[1:]
	}
	// The words after "then" are a command to run, instead of the interrupt, when the pattern appears.
	if i := slices.Index(args, "then"); i >= 0 {
		args, react = args[:i], args[i+1:]
	}
	var until *regexp.Regexp
	if pattern, ok := strings.CutPrefix(args[len(args)-1], "for="); ok {
		until, args = regexp.MustCompile(pattern), args[:len(args)-1]
	}
	program, err := exec.LookPath(programName)
	ts.Check(err)
	cmd := exec.Command(program, args...)
	cmd.Dir = ts.MkAbs(".")
	for _, name := range []string{endpointsEnv, operatortoken.Env, "HOME", "PATH", "TERM", "NO_COLOR", "TZ"} {
		cmd.Env = append(cmd.Env, name+"="+ts.Getenv(name))
	}
	cmd.Stdin, cmd.Stdout, cmd.Stderr = tty, tty, tty
	ts.Check(cmd.Start())
	tty.Close()
	var seen strings.Builder
	for buffer := make([]byte, 4096); ; {
		n, err := master.Read(buffer) // fails once the program has ended
		seen.Write(buffer[:n])
		if until != nil && until.MatchString(seen.String()) {
			until = nil
			if react != nil {
				ts.Check(ts.Exec(programName, react...))
			} else {
				ts.Check(cmd.Process.Signal(os.Interrupt))
			}
		}
		if err != nil {
			break
		}
	}
	err = cmd.Wait()
	fmt.Fprint(ts.Stdout(), normalizerOf(ts).text(strings.ReplaceAll(seen.String(), "\r\n", "\n")))
	if got := exitOf(err); got != want {
		ts.Fatalf("decree %s: exit %d, want %d", strings.Join(args, " "), got, want)
	}
}

var spaces = regexp.MustCompile(`  +`)

func scriptFold(ts *testscript.TestScript, _ bool, _ []string) {
	fmt.Fprint(ts.Stdout(), spaces.ReplaceAllString(ts.ReadFile("stdout"), " "))
}

func scriptUntil(ts *testscript.TestScript, _ bool, args []string) {
	pattern := regexp.MustCompile(`(?m)` + args[0])
	var stdout string
	poll.NoError(scriptTB{ts}, fmt.Sprintf("%q in the output of decree %s", args[0], strings.Join(args[1:], " ")), func() error {
		err := ts.Exec(programName, args[1:]...)
		if stdout = normalizerOf(ts).text(ts.ReadFile("stdout")); err == nil && !pattern.MatchString(stdout) {
			return fmt.Errorf("it printed:\n%s", stdout)
		}
		return err
	})
	fmt.Fprint(ts.Stdout(), stdout)
}

func scriptTxID(ts *testscript.TestScript, _ bool, args []string) {
	id, err := client.NewTxID()
	ts.Check(err)
	ts.Setenv(args[0], id)
	normalizerOf(ts).names[id] = args[0]
}

// scriptStart runs a decree command inside the test process until the script ends.
func scriptStart(ts *testscript.TestScript, args ...string) (stdout *transcript.Buffer, ended <-chan int) {
	ctx, stop := context.WithCancel(context.Background())
	var out, stderr transcript.Buffer
	end := make(chan int, 1)
	go func() { end <- commands.Run(ctx, args, strings.NewReader(""), &out, &stderr) }()
	ts.Defer(func() {
		stop()
		end <- <-end
	})
	return &out, end
}

func scriptCluster(ts *testscript.TestScript, _ bool, _ []string) {
	out, ended := scriptStart(ts, "dev", "--port", "0", "--log-level", "off", "-o", "json")
	var dev struct {
		Nodes []struct{ ID, GRPC, HTTP string }
	}
	poll.NoError(scriptTB{ts}, "decree dev to start", func() error {
		if len(ended) > 0 {
			ts.Fatalf("decree dev exited:\n%s", out.String())
		}
		return json.Unmarshal([]byte(out.String()), &dev)
	})
	var endpoints []string
	for _, node := range dev.Nodes {
		endpoints = append(endpoints, node.GRPC)
		normalizerOf(ts).ports(node.ID[1:], "", node.GRPC, node.HTTP)
	}
	ts.Setenv(endpointsEnv, strings.Join(endpoints, ","))
}

func scriptNode(ts *testscript.TestScript, _ bool, more []string) {
	addresses, err := ports.Free(3)
	ts.Check(err)
	dir, raft, grpc, http := ts.MkAbs("n1"), addresses[0], addresses[1], addresses[2]
	normalizerOf(ts).ports("1", raft, grpc, http)
	scriptStart(ts, append([]string{
		"server", "--node-id", "n1", "--data-dir", dir, "--peers", "n1=" + raft, "--log-level", "off",
		"--raft-addr", raft, "--grpc-addr", grpc, "--http-addr", http,
	}, more...)...)
	ts.Setenv(endpointsEnv, grpc)
	ts.Setenv("DATA", dir)
	ts.Setenv("RAFT", raft)
	ts.Check(ts.Exec(programName, "participant", "put", "dice", "--driver", "sim"))
}

// normalizer replaces values that differ between runs with placeholders. A placeholder keeps the
// value's width where column alignment depends on it.
type normalizer struct {
	names map[string]string // the script's name for each txid
	addrs []string          // pairs of an address and its placeholder
}

type normalizerKey struct{}

func normalizerOf(ts *testscript.TestScript) *normalizer {
	return ts.Value(normalizerKey{}).(*normalizer)
}

func (s *normalizer) ports(node, raft, grpc, http string) {
	for _, a := range [][2]string{{raft, "raft"}, {grpc, "grpc"}, {http, "http"}} {
		if a[0] != "" {
			s.addrs = append(s.addrs, a[0], "127.0.0.1:"+a[1]+node)
		}
	}
}

var (
	anyTxID      = regexp.MustCompile(`[0-9a-f]{8}-[0-9a-f]{4}-7[0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}`)
	placeholders = []struct{ varies, shown string }{
		{`\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z`, "YYYY-MM-DDThh:mm:ssZ"},
		{`\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}`, "YYYY-MM-DDThh:mm:ss.mmm"},
		{`entry \d+, epoch \d+`, "entry N, epoch N"},
		{`(epoch|revision)( +)\d+`, "$1${2}N"},
		{`[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}`, "CLUSTER"},
		{`"(index|epoch|applied_index|commit_index|last_index|entries|entry_bytes|disk_free|revision)":"?\d+"?`, `"$1":N`},
		{`"digest":"[^"]*"`, `"digest":"DIGEST"`},
		{`/tmp/\S*decree-dev-\d+`, "/tmp/decree-dev-N"},
		{`\b[\d.]+(ms|µs)\b`, "N$1"},
	}
	placeholderPatterns = func() (all []*regexp.Regexp) {
		for _, u := range placeholders {
			all = append(all, regexp.MustCompile(u.varies))
		}
		return all
	}()
)

func (s *normalizer) text(text string) string {
	text = strings.NewReplacer(s.addrs...).Replace(text)
	text = anyTxID.ReplaceAllStringFunc(text, func(id string) string {
		name, known := s.names[id]
		if !known {
			name = strconv.Itoa(len(s.names) + 1)
			s.names[id] = name
		}
		shown := "txid-" + name + "-"
		return shown + strings.Repeat("x", max(0, len(id)-len(shown)))
	})
	for i, u := range placeholderPatterns {
		text = u.ReplaceAllString(text, placeholders[i].shown)
	}
	return text
}

// programName is the binary's name on the scripts' PATH, because "decree" is a script command.
const programName = "decree-program"

// TestMain makes the test binary act as decree when it is invoked as programName.
func TestMain(m *testing.M) {
	testscript.Main(clitest.Suite{M: m}, map[string]func(){programName: main})
}
