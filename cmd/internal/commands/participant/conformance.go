package participant

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/cmd/internal/drivers"
	"github.com/decree-tx/decree/cmd/internal/registrations"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/input"
	"github.com/decree-tx/decree/participants/participanttest"
)

// counterPlaceholder is the placeholder for a counter's name in the user's payloads and commands.
const counterPlaceholder = "{{counter}}"

// testedFields maps the fields of participanttest.Service to their flags.
var testedFields = map[string]string{
	"Effect":     "effect",
	"WithResult": "with-result",
	"Refused":    "refused",
	"ReadOnly":   "read-only",
	"Count":      "count",
	"Crash":      "crash",
	"Only":       "only",
}

// testFlags holds the flags that describe the service under test.
type testFlags struct {
	effect, withResult, refused, readOnly string // payloads
	count, crash                          string // commands
	config, only                          string
}

func participantTestCommand(env *cli.Env) *cobra.Command {
	var f testFlags
	var file string
	cmd := &cobra.Command{
		Use:   "test URL",
		Short: "test your service against the participant contract",
		Long: `Calls a running service the way a cluster would, including failovers, late messages and
crashes, and reports which promises of the participant contract it keeps. For each broken
promise it shows the consequence, the requests and the responses. No cluster is needed.

URL is http://HOST:PORT/PATH for the JSON contract, and HOST:PORT for gRPC.

Payloads are JSON, as for decree tx submit --branch, or @file. The test replaces {{counter}}
with a generated name of letters and digits, which can identify a row, an account or an item.
The service must be able to increment a counter that does not exist yet.

--count is a shell command that prints one integer, alone or in JSON. Empty output means 0.
--crash should kill -9 the service and restart it in the background.

With --file, the keys are flag names and payloads are written inline:

  effect: {counter: "{{counter}}", add: 1}
  count: curl -s http://127.0.0.1:7311/counters/{{counter}}

Run it against a test instance, because it leaves counters and finished branches behind.`,
		Example: `  decree participant test http://127.0.0.1:7311 --effect '{"counter": "{{counter}}", "add": 1}'
  decree participant test http://127.0.0.1:7311 --effect @effect.json \
    --count 'curl -s http://127.0.0.1:7311/counters/{{counter}}' \
    --refused '{"counter": "broke", "add": -1}' --crash ./restart.sh
  decree participant test http://127.0.0.1:7311 -f counter.yaml --only "commit twice"`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if file != "" {
				if err := fillFlags(env, cmd.LocalNonPersistentFlags(), file); err != nil {
					return err
				}
			}
			if f.effect == "" {
				return cli.Usagef(`--effect is required: give the payload that adds one to a counter, such as '{"counter": "{{counter}}", "add": 1}'`)
			}
			service, err := testedService(env, args[0], f)
			if err != nil {
				return err
			}
			return testParticipant(cmd.Context(), env, args[0], service)
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&f.effect, "effect", "", "payload that adds one to {{counter}}, `JSON` or @file")
	flags.StringVar(&f.count, "count", "", "`command` that prints the value of {{counter}}")
	flags.StringVar(&f.refused, "refused", "", "payload that the service always rejects, `JSON` or @file")
	flags.StringVar(&f.readOnly, "read-only", "", "payload that changes nothing, `JSON` or @file")
	flags.StringVar(&f.withResult, "with-result", "", "payload that adds one to {{counter}} and returns a result, `JSON` or @file")
	flags.StringVar(&f.crash, "crash", "", "`command` that kills the service and starts it again")
	flags.StringVar(&f.config, "config", "", "additional driver configuration, such as a token, `JSON` or @file")
	flags.StringVar(&f.only, "only", "", "test only the promises whose names contain these `words`")
	flags.StringVarP(&file, "file", "f", "", "read these flags from a YAML or JSON `file`, or - for stdin")
	return cmd
}

// fillFlags sets flags from a file, except those given on the command line.
func fillFlags(env *cli.Env, flags *pflag.FlagSet, path string) error {
	var document any
	content, err := env.ReadFile(path)
	if err == nil {
		document, err = registrations.Decode(content)
	}
	if err != nil {
		return cli.Usagef("%s: %w", path, err)
	}
	said, ok := document.(map[string]any)
	if !ok && document != nil {
		return cli.Usagef("%s: expected a map from flag names to values, such as only: commit twice", path)
	}
	var errs []error
	for _, name := range slices.Sorted(maps.Keys(said)) {
		text, err := flagText(said[name])
		switch flag := flags.Lookup(name); {
		case flag == nil || name == "file":
			err = errors.New("unknown flag")
		case err == nil && !flag.Changed:
			err = flags.Set(name, text)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %s: %w", path, name, err))
		}
	}
	if len(errs) > 0 {
		return cli.UsageError(errors.Join(errs...))
	}
	return nil
}

// flagText converts a value from the file to its command-line form.
func flagText(value any) (string, error) {
	if text, ok := value.(string); ok {
		return text, nil
	}
	text, err := json.Marshal(value)
	return string(text), err
}

// testedService builds the service description from the flags. The error lists every problem.
func testedService(env *cli.Env, url string, f testFlags) (participanttest.Service, error) {
	s := participanttest.Service{Only: f.only}
	var errs []error
	note := func(field string, err error) {
		if err != nil {
			errs = append(errs, fmt.Errorf("--%s: %w", testedFields[field], err))
		}
	}
	var err error
	s.Open, err = openerOf(env, url, f.config)
	if err != nil {
		errs = append(errs, err)
	}
	s.Effect, err = payloadFor(env, f.effect)
	note("Effect", err)
	if f.withResult != "" {
		s.WithResult, err = payloadFor(env, f.withResult)
		note("WithResult", err)
	}
	if f.refused != "" {
		s.Refused, err = payload(env, f.refused)
		note("Refused", err)
	}
	if f.readOnly != "" {
		s.ReadOnly, err = payload(env, f.readOnly)
		note("ReadOnly", err)
	}
	if f.count != "" {
		if !strings.Contains(f.count, counterPlaceholder) {
			note("Count", errNoPlaceholder)
		}
		s.Count = func(ctx context.Context, counter string) (int, error) { return countBy(ctx, f.count, counter) }
	}
	if f.crash != "" {
		s.Crash = func(ctx context.Context) error {
			_, err := shell(ctx, f.crash)
			return err
		}
	}
	if len(errs) > 0 {
		return s, cli.UsageError(errors.Join(errs...))
	}
	return s, nil
}

// openerOf returns a function that opens the service at url in the same way as a node does.
func openerOf(env *cli.Env, url, config string) (func(context.Context) (participants.Participant, error), error) {
	f := registrationFlags{config: config}
	if strings.HasPrefix(url, "http://") || strings.HasPrefix(url, "https://") {
		f.url = url
	} else {
		f.target = strings.TrimPrefix(url, "grpc://")
	}
	registered, err := buildRegistration(env, "tested", f)
	if err != nil {
		return nil, err
	}
	text, err := json.Marshal(registered.GetConfig().AsMap())
	if err != nil {
		return nil, err
	}
	driver := drivers.All()[registered.GetDriver()]
	if err := driver.Check(text); err != nil {
		return nil, err
	}
	r := participants.Registration{Name: registered.GetName(), Driver: registered.GetDriver(), Config: text}
	return func(ctx context.Context) (participants.Participant, error) {
		return driver.Open(ctx, r, hclog.NewNullLogger())
	}, nil
}

var errNoPlaceholder = errors.New("write " + counterPlaceholder + " in place of the counter's name, because each test uses its own counter")

func payload(env *cli.Env, flag string) ([]byte, error) {
	text, err := env.ReadArgument(flag)
	if err != nil {
		return nil, err
	}
	return input.Canonical(text)
}

// payloadFor returns a function that substitutes a counter's name into a payload template.
func payloadFor(env *cli.Env, flag string) (func(counter string) []byte, error) {
	text, err := payload(env, flag)
	if err == nil && !bytes.Contains(text, []byte(counterPlaceholder)) {
		err = errNoPlaceholder
	}
	return func(counter string) []byte {
		return bytes.ReplaceAll(text, []byte(counterPlaceholder), []byte(counter))
	}, err
}

// wholeNumber matches an integer that is not part of a name.
var wholeNumber = regexp.MustCompile(`(?:^|[^\w.-])(-?\d+)(?:$|[^\w.])`)

// countBy runs the user's command to read a counter.
func countBy(ctx context.Context, command, counter string) (int, error) {
	command = strings.ReplaceAll(command, counterPlaceholder, counter)
	out, err := shell(ctx, command)
	if err != nil {
		return 0, err
	}
	if out == "" {
		return 0, nil
	}
	numbers := wholeNumber.FindAllStringSubmatch(out, -1)
	if len(numbers) != 1 {
		return 0, fmt.Errorf("%s printed %q, expected one integer", command, shorten(out))
	}
	return strconv.Atoi(numbers[0][1])
}

// maxCommand bounds each of the user's commands. It must be long enough for a service to start.
const maxCommand = time.Minute

// shell runs a command and returns its output. The output goes to files instead of pipes, so that a
// service that the command restarts in the background does not die from a closed pipe.
func shell(ctx context.Context, command string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, maxCommand)
	defer cancel()
	var files [2]*os.File
	for i := range files {
		file, err := os.CreateTemp("", "decree-test-")
		if err != nil {
			return "", err
		}
		defer file.Close()
		defer os.Remove(file.Name())
		files[i] = file
	}
	cmd := exec.CommandContext(ctx, "sh", "-c", command)
	cmd.Stdout, cmd.Stderr = files[0], files[1]
	failed := cmd.Run()
	var said [2]string
	for i, file := range files {
		text, err := os.ReadFile(file.Name())
		if err != nil {
			return "", err
		}
		said[i] = strings.TrimSpace(string(text[:min(len(text), maxOutput)]))
	}
	if failed != nil {
		return "", fmt.Errorf("%s: %w: %s", command, failed, said[1])
	}
	return said[0], nil
}

// maxOutput bounds how many bytes of a command's output are read.
const maxOutput = 4 << 10

var errPromisesBroken = errors.New("the service violates the participant contract")

// testReport is the JSON form of the result.
type testReport struct {
	Kept      int                       `json:"kept"`
	InPart    int                       `json:"kept_in_part"`
	NotTested int                       `json:"not_tested"`
	Broken    int                       `json:"broken"`
	Promises  []participanttest.Finding `json:"promises"`
}

func (r *testReport) add(f participanttest.Finding) {
	r.Promises = append(r.Promises, f)
	switch f.State {
	case participanttest.Kept:
		r.Kept++
	case participanttest.InPart:
		r.InPart++
	case participanttest.NotTested:
		r.NotTested++
	case participanttest.Broken:
		r.Broken++
	}
}

func testParticipant(ctx context.Context, env *cli.Env, url string, s participanttest.Service) error {
	report := testReport{}
	missing := false
	err := participanttest.Examine(ctx, s, func(f participanttest.Finding) {
		if f.Missing != "" {
			f.Missing = "--" + testedFields[f.Missing]
			missing = true
		}
		report.add(f)
		if !env.Out.IsJSON() {
			showPromise(env, f)
		}
	})
	var mistake *participanttest.Mistake
	switch {
	case errors.As(err, &mistake):
		return cli.Usagef("--%s: %w", testedFields[mistake.Field], mistake.Err)
	case err != nil:
		if len(report.Promises) == 0 {
			env.Advice = "check that the service is listening there; use http://HOST:PORT/PATH for the JSON contract and HOST:PORT for gRPC"
		}
		return fmt.Errorf("%s: %w", url, err)
	}
	if env.Out.IsJSON() {
		env.Out.Object(report)
	} else {
		env.Out.Linef("\n%d kept, %d kept in part, %d not tested, %d broken", report.Kept, report.InPart, report.NotTested, report.Broken)
		if missing {
			env.Out.Linef("Add the flags in brackets to test the rest; see decree participant test --help")
		}
	}
	if report.Broken > 0 {
		return cli.AlreadyShown(errPromisesBroken)
	}
	return nil
}

// showPromise prints one line for a finding, followed by the details if the check failed.
func showPromise(env *cli.Env, f participanttest.Finding) {
	line := fmt.Sprintf("%-12s  %s", f.State, f.Promise)
	if why := f.Reason + f.Missing; why != "" { // At most one of them is set.
		line += "  (" + why + ")"
	}
	env.Out.Linef("%s", line)
	if f.State != participanttest.Broken {
		return
	}
	env.Out.Linef("  cost      %s", f.Cost)
	for _, problem := range f.Problems {
		env.Out.Linef("  problem   %s", problem)
	}
	for _, e := range f.Last {
		env.Out.Linef("  %-8s  %s", e.Operation, about(e))
		env.Out.Linef("            -> %s", e.Answer)
	}
}

// about summarizes the request of an exchange.
func about(e participanttest.Exchange) string {
	if e.TxID == "" {
		return e.Cluster + e.Payload
	}
	text := fmt.Sprintf("%s/%d  cluster %s  epoch %d", e.TxID, e.Branch, e.Cluster, e.Epoch)
	if e.HorizonMS > 0 {
		text += fmt.Sprintf("  horizon_ms %d", e.HorizonMS)
	}
	if e.Payload != "" {
		text += "  " + e.Payload
	}
	return text
}
