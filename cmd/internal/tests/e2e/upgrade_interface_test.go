package e2e

// Scripts and dashboards that were written for the newest release keep working. Each test describes
// what a binary offers as a set of facts, and every fact of the release must hold for the current code.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

type facts map[string]bool

func (f facts) mustInclude(t *testing.T, name string, release facts) {
	t.Helper()
	if len(release) == 0 {
		t.Fatalf("%s: nothing was found in the release", name)
	}
	for _, fact := range slices.Sorted(maps.Keys(release)) {
		if !f[fact] {
			t.Errorf("%s: the release had %q, which is gone", name, fact)
		}
	}
	t.Logf("%s: compared %d facts", name, len(release))
}

// addJSON records the path and type of every field, and the values of enumerations.
func (f facts) addJSON(path string, value any) {
	switch v := value.(type) {
	case nil:
		return
	case map[string]any:
		for key, field := range v {
			f.addJSON(path+"."+key, field)
		}
	case []any:
		for _, element := range v {
			f.addJSON(path+"[]", element)
		}
	case string:
		if enumValue.MatchString(v) {
			f[path+" = "+v] = true
		}
	}
	f[fmt.Sprintf("%s is a %T", path, value)] = true
}

var (
	enumValue   = regexp.MustCompile(`^[A-Z]+(_[A-Z]+)+$`)
	metricLabel = regexp.MustCompile(`(\w+)="`)
)

// output runs a binary and returns its standard output and exit code.
func output(t *testing.T, binary string, args ...string) (string, int) {
	t.Helper()
	cmd := exec.Command(binary, args...)
	out, err := cmd.Output()
	if _, exited := errors.AsType[*exec.ExitError](err); err != nil && !exited {
		t.Fatal(err)
	}
	return string(out), cmd.ProcessState.ExitCode()
}

func TestCommandsAndFlagsOfTheNewestReleaseRemain(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	release, current := newestRelease(t), build(t, "failpoints")
	changelog, err := os.ReadFile("../../../../CHANGELOG.md")
	if err != nil {
		t.Fatal(err)
	}
	// A flag may go if one line of the next release's section "Breaking" names it and its command.
	unreleased := regexp.MustCompile(`(?s)\n## Unreleased\n.*?\n## `).Find(changelog)
	breaking := regexp.MustCompile(`(?s)\n### Breaking\n.*?\n#`).Find(unreleased)
	isAnnounced := func(command, flag string) bool {
		return regexp.MustCompile("`" + command + "[ `].*" + flag + "`").Match(breaking)
	}
	commands := 0
	var walk func(path ...string)
	walk = func(path ...string) {
		commands++
		name := strings.Join(append([]string{"decree"}, path...), " ")
		usage := "Usage:\n  " + name
		before, _ := output(t, release, append(path, "--help")...)
		after, _ := output(t, current, append(path, "--help")...)
		if !strings.Contains(after, usage+" ") && !strings.Contains(after, usage+"\n") {
			t.Errorf("the command %q is gone", name)
			return
		}
		// A flag may be hidden from the help now, so the parser is asked about those not listed.
		listed := helpFlag.FindAllString(after, -1)
		for _, flag := range helpFlag.FindAllStringSubmatch(before, -1) {
			if slices.Contains(listed, flag[0]) {
				continue
			}
			for _, spelling := range flag[1:] {
				if spelling == "" {
					continue
				}
				said, _ := exec.Command(current, slices.Concat(path, []string{"--help", spelling + "=1"})...).CombinedOutput()
				if unknownFlag.Match(said) && !isAnnounced(name, spelling) {
					t.Errorf("%s: the flag %s is gone", name, spelling)
				}
			}
		}
		if strings.Contains(before, name+" [command]") {
			names, _ := output(t, release, slices.Concat([]string{"__complete"}, path, []string{""})...)
			for _, sub := range completedCommand.FindAllStringSubmatch(names, -1) {
				if sub[1] != "help" { // Its completions are the other commands again.
					walk(append(slices.Clip(path), sub[1])...)
				}
			}
		}
	}
	walk()
	if commands == 1 {
		t.Error("no subcommand was found in the release")
	}
	t.Logf("compared %d commands", commands)
}

var (
	helpFlag         = regexp.MustCompile(`(?m)^  (?:(-\w), |    )(--[\w-]+)`)
	completedCommand = regexp.MustCompile(`(?m)^([a-z][\w-]*)\t`)
	unknownFlag      = regexp.MustCompile(`unknown (shorthand )?flag`)
)

func TestAnswersAndMetricsOfTheNewestReleaseRemain(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	release, current := newestRelease(t), build(t, "")
	start := func(binary string) *testCluster {
		return startClusterFrom(t, binary, localcluster.Config{Binary: binary, Nodes: 1, Profiles: true, Args: []string{"--log-store", "boltdb"}})
	}
	before, after := start(release), start(current)
	want := before.commandAnswers(t, release)
	after.commandAnswers(t, current).mustInclude(t, "current command, current node", want)
	after.commandAnswers(t, release).mustInclude(t, "released command, current node", want)
	before.commandAnswers(t, current).mustInclude(t, "current command, released node", want)
	after.httpAnswers().mustInclude(t, "HTTP", before.httpAnswers())
	after.metrics().mustInclude(t, "metrics", before.metrics())
}

// commandAnswers returns the exit codes and the JSON fields of common commands.
func (c *testCluster) commandAnswers(t *testing.T, binary string) facts {
	committed, aborted, interactive := mustTxID(t), mustTxID(t), mustTxID(t)
	const deposit, overdraft = `{"ops":[{"op":"add","key":"a","amount":1}]}`, `{"ops":[{"op":"add","key":"b","amount":-1,"min":0}]}`
	found := facts{}
	for _, command := range [][2]string{
		{"commit", "tx submit --txid " + committed + " -b bank-a=" + deposit},
		{"abort", "tx submit --txid " + aborted + " -b bank-a=" + overdraft},
		{"txid reused", "tx submit --txid " + committed + " -b bank-b=" + deposit},
		{"unknown participant", "tx submit -b nobody={}"},
		{"no branches", "tx submit"},
		{"begin", "tx begin --txid " + interactive},
		{"enlist", "tx enlist " + interactive + " -b bank-a=" + deposit},
		{"interactive commit", "tx commit " + interactive},
		{"inquire", "tx inquire " + committed},
		{"unknown txid", "tx show " + mustTxID(t)},
		{"participant", "participant show bank-a"},
		{"no such participant", "participant show nobody"},
		{"audit", "audit"},
	} {
		out, exit := output(t, binary, append(strings.Fields(command[1]), "-o", "json", "--endpoints", c.Nodes[0].Endpoint)...)
		found[fmt.Sprintf("%s exits with %d", command[0], exit)] = true
		for line := range strings.Lines(out) {
			var value any
			c.must(json.Unmarshal([]byte(line), &value))
			found.addJSON(command[0], value)
		}
	}
	return found
}

// httpAnswers returns the status codes and the JSON fields of common requests.
func (c *testCluster) httpAnswers() facts {
	committed, aborted := mustTxID(c.t), mustTxID(c.t)
	submit := func(txid, participant string, amount int) string {
		body, err := json.Marshal(map[string]any{"txid": txid, "branches": []any{map[string]any{"participant": participant, "json": add("http", amount)}}})
		c.must(err)
		return string(body)
	}
	found := facts{}
	ask := func(name, method, path, body string) {
		status, text := c.fetch(method, c.Nodes[0].HTTP+path, body)
		var value any
		c.must(json.Unmarshal([]byte(text), &value))
		found[fmt.Sprintf("%s has status %d", name, status)] = true
		found.addJSON(name, value)
	}
	ask("commit", "POST", "/v1/transactions", submit(committed, "bank-a", 1))
	ask("abort", "POST", "/v1/transactions", submit(aborted, "bank-a", -5))
	ask("txid reused", "POST", "/v1/transactions", submit(committed, "bank-a", 2))
	ask("invalid txid", "POST", "/v1/transactions", submit("x", "bank-a", 1))
	ask("unknown participant", "POST", "/v1/transactions", submit(mustTxID(c.t), "nobody", 1))
	ask("invalid JSON", "POST", "/v1/transactions", "{")
	for _, txid := range []string{committed, aborted} {
		c.await(txid+" to finish", func(ctx context.Context) bool {
			tx, _ := c.Client.Get(ctx, txid)
			// For a moment after the last receipt, the leader still adds its delivery attempts to the answer.
			return tx.GetFinished() != nil && tx.GetBranches()[0].GetAttempts() == 0
		})
	}
	ask("committed", "GET", "/v1/transactions/"+committed, "")
	ask("aborted", "GET", "/v1/transactions/"+aborted, "")
	ask("unknown txid", "GET", "/v1/transactions/"+mustTxID(c.t), "")
	for _, path := range []string{"/v1/transactions?states=STATE_ABORTED", "/v1/participants", "/v1/cluster", "/v1/audit", "/v1/nothing"} {
		ask(path, "GET", path, "")
	}
	return found
}

// metrics returns the names, types and label names of decree's metrics.
func (c *testCluster) metrics() facts {
	_, text := c.fetch("GET", c.Nodes[0].Profiles()+"/metrics", "")
	found := facts{}
	for line := range strings.Lines(text) {
		if strings.HasPrefix(line, "# TYPE decree_") {
			found[strings.TrimSpace(line)] = true
		} else if name, labels, ok := strings.Cut(line, "{"); ok && strings.HasPrefix(name, "decree_") {
			for _, label := range metricLabel.FindAllStringSubmatch(labels, -1) {
				found[name+" has the label "+label[1]] = true
			}
		}
	}
	return found
}

func (c *testCluster) fetch(method, address, body string) (status int, text string) {
	c.t.Helper()
	request, err := http.NewRequestWithContext(c.t.Context(), method, "http://"+address, strings.NewReader(body))
	c.must(err)
	response, err := (&http.Client{Timeout: hangTimeout}).Do(request)
	c.must(err)
	defer response.Body.Close()
	data, err := io.ReadAll(response.Body)
	c.must(err)
	return response.StatusCode, string(data)
}
