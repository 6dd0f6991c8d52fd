package main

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

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/input"
	"github.com/decree-tx/decree/participants/participanttest"
)

// counterPlace is where an author's payloads and commands have the name of a counter.
const counterPlace = "{{counter}}"

// testedFields are the flags that say what a participanttest.Service is.
var testedFields = map[string]string{
	"Effect":     "effect",
	"WithResult": "with-result",
	"Refused":    "refused",
	"ReadOnly":   "read-only",
	"Count":      "count",
	"Crash":      "crash",
	"Only":       "only",
}

// testFlags are what an author says of a service.
type testFlags struct {
	effect, withResult, refused, readOnly string // payloads
	count, crash                          string // commands
	config, only                          string
}

func (p *program) participantTestCommand() *cobra.Command {
	var f testFlags
	var file string
	cmd := &cobra.Command{
		Use:   "test URL",
		Short: "put a service of your own through the participant's contract",
		Long: `Calls a running service as a cluster would, failovers, late messages and crashes
included, and tells which promises of the contract it keeps. For each that is broken it
says what it would cost, what was sent, and what came back. No cluster is needed.

URL is http://HOST:PORT/PATH for the JSON contract, and HOST:PORT for gRPC.

Payloads are as --branch of decree tx submit has them, or @file. {{counter}} stands for a
name that the test makes up, of letters and digits: a row, an account, an article. It must
be possible to add to one that is not there yet.

--count is a shell command that prints one whole number, alone or in JSON; nothing printed
is 0. --crash should kill -9 the service and start it again in the background.

A file has the flags by their names, and payloads as they are:

  effect: {counter: "{{counter}}", add: 1}
  count: curl -s http://127.0.0.1:7311/counters/{{counter}}

Use a service with data for tests: counters and finished branches stay there.`,
		Example: `  decree participant test http://127.0.0.1:7311 --effect '{"counter": "{{counter}}", "add": 1}'
  decree participant test http://127.0.0.1:7311 --effect @effect.json \
    --count 'curl -s http://127.0.0.1:7311/counters/{{counter}}' \
    --refused '{"counter": "broke", "add": -1}' --crash ./restart.sh
  decree participant test http://127.0.0.1:7311 -f counter.yaml --only "commit twice"`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if file != "" {
				if err := p.fillFlags(cmd.LocalNonPersistentFlags(), file); err != nil {
					return err
				}
			}
			if f.effect == "" {
				return usagef(`--effect is missing: how the service adds one to a counter, such as '{"counter": "{{counter}}", "add": 1}'`)
			}
			service, err := p.testedService(args[0], f)
			if err != nil {
				return err
			}
			return p.testParticipant(cmd.Context(), args[0], service)
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&f.effect, "effect", "", "payload that adds one to {{counter}}, `JSON` or @file")
	flags.StringVar(&f.count, "count", "", "`command` that prints {{counter}}")
	flags.StringVar(&f.refused, "refused", "", "payload that the service never takes, `JSON` or @file")
	flags.StringVar(&f.readOnly, "read-only", "", "payload that changes nothing, `JSON` or @file")
	flags.StringVar(&f.withResult, "with-result", "", "payload that adds one to {{counter}} and is answered with a result, `JSON` or @file")
	flags.StringVar(&f.crash, "crash", "", "`command` that kills the service and starts it again")
	flags.StringVar(&f.config, "config", "", "more of the driver's configuration, such as a token, `JSON` or @file")
	flags.StringVar(&f.only, "only", "", "test only the promises with these `words` in them")
	flags.StringVarP(&file, "file", "f", "", "read these flags from a YAML or JSON `file`, or - for stdin")
	return cmd
}

// fillFlags sets the flags that a file has and the command line has not.
func (p *program) fillFlags(flags *pflag.FlagSet, path string) error {
	document, err := p.readYAML(path)
	if err != nil {
		return usagef("%s: %w", path, err)
	}
	said, ok := document.(map[string]any)
	if !ok && document != nil {
		return usagef("%s: want flags by their names, such as only: commit twice", path)
	}
	var errs []error
	for _, name := range slices.Sorted(maps.Keys(said)) {
		text, err := flagText(said[name])
		switch flag := flags.Lookup(name); {
		case flag == nil || name == "file":
			err = errors.New("there is no such flag")
		case err == nil && !flag.Changed:
			err = flags.Set(name, text)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %s: %w", path, name, err))
		}
	}
	if len(errs) > 0 {
		return &usageError{errors.Join(errs...)}
	}
	return nil
}

// flagText is a value of a file as the command line has it.
func flagText(value any) (string, error) {
	if text, ok := value.(string); ok {
		return text, nil
	}
	text, err := json.Marshal(value)
	return string(text), err
}

// testedService reads what the flags say. The error has every mistake.
func (p *program) testedService(url string, f testFlags) (participanttest.Service, error) {
	s := participanttest.Service{Only: f.only}
	var errs []error
	note := func(field string, err error) {
		if err != nil {
			errs = append(errs, fmt.Errorf("--%s: %w", testedFields[field], err))
		}
	}
	var err error
	s.Open, err = p.openerOf(url, f.config)
	if err != nil {
		errs = append(errs, err)
	}
	s.Effect, err = p.payloadFor(f.effect)
	note("Effect", err)
	if f.withResult != "" {
		s.WithResult, err = p.payloadFor(f.withResult)
		note("WithResult", err)
	}
	if f.refused != "" {
		s.Refused, err = p.payload(f.refused)
		note("Refused", err)
	}
	if f.readOnly != "" {
		s.ReadOnly, err = p.payload(f.readOnly)
		note("ReadOnly", err)
	}
	if f.count != "" {
		if !strings.Contains(f.count, counterPlace) {
			note("Count", errNoPlace)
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
		return s, &usageError{errors.Join(errs...)}
	}
	return s, nil
}

// openerOf opens the service at a URL as a node would that has it registered.
func (p *program) openerOf(url, config string) (func(context.Context) (participants.Participant, error), error) {
	f := registrationFlags{config: config}
	if strings.HasPrefix(url, "http://") || strings.HasPrefix(url, "https://") {
		f.url = url
	} else {
		f.target = strings.TrimPrefix(url, "grpc://")
	}
	registered, err := p.registration("tested", f)
	if err != nil {
		return nil, err
	}
	text, err := json.Marshal(registered.GetConfig().AsMap())
	if err != nil {
		return nil, err
	}
	driver := drivers()[registered.GetDriver()]
	if err := driver.Check(text); err != nil {
		return nil, err
	}
	r := participants.Registration{Name: registered.GetName(), Driver: registered.GetDriver(), Config: text}
	return func(ctx context.Context) (participants.Participant, error) {
		return driver.Open(ctx, r, hclog.NewNullLogger())
	}, nil
}

var errNoPlace = errors.New("write " + counterPlace + " where it names what it counts: each test uses a counter of its own")

func (p *program) payload(flag string) ([]byte, error) {
	text, err := p.source(flag)
	if err != nil {
		return nil, err
	}
	return input.Canonical(text)
}

// payloadFor makes payloads for counters.
func (p *program) payloadFor(flag string) (func(counter string) []byte, error) {
	text, err := p.payload(flag)
	if err == nil && !bytes.Contains(text, []byte(counterPlace)) {
		err = errNoPlace
	}
	return func(counter string) []byte {
		return bytes.ReplaceAll(text, []byte(counterPlace), []byte(counter))
	}, err
}

// wholeNumber finds numbers that stand alone, and not those in a name.
var wholeNumber = regexp.MustCompile(`(?:^|[^\w.-])(-?\d+)(?:$|[^\w.])`)

// countBy has a command print a counter.
func countBy(ctx context.Context, command, counter string) (int, error) {
	command = strings.ReplaceAll(command, counterPlace, counter)
	out, err := shell(ctx, command)
	if err != nil {
		return 0, err
	}
	if out == "" {
		return 0, nil
	}
	numbers := wholeNumber.FindAllStringSubmatch(out, -1)
	if len(numbers) != 1 {
		return 0, fmt.Errorf("%s prints %q, want one whole number", command, shorten(out))
	}
	return strconv.Atoi(numbers[0][1])
}

// maxCommand bounds one command of the author's: a service has to start in it.
const maxCommand = time.Minute

// shell runs a command and returns what it prints. What it leaves running in the background
// keeps its output, so that a service that was started again does not end with a closed pipe.
func shell(ctx context.Context, command string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, maxCommand)
	defer cancel()
	var files [2]*os.File
	for i := range files {
		file, err := os.CreateTemp("", "decree-test-")
		if err != nil {
			return "", err
		}
		defer file.Close()           //nolint:errcheck // it was read
		defer os.Remove(file.Name()) //nolint:errcheck // a temporary file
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
		said[i] = strings.TrimSpace(string(text[:min(len(text), maxSaid)]))
	}
	if failed != nil {
		return "", fmt.Errorf("%s: %w: %s", command, failed, said[1])
	}
	return said[0], nil
}

// maxSaid is how much is read of what a command prints.
const maxSaid = 4 << 10

// errPromisesBroken is why the command fails.
var errPromisesBroken = errors.New("the service breaks promises")

// testReport is the result for programs.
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

func (p *program) testParticipant(ctx context.Context, url string, s participanttest.Service) error {
	report := testReport{}
	missing := false
	err := participanttest.Examine(ctx, s, func(f participanttest.Finding) {
		if f.Missing != "" {
			f.Missing = "--" + testedFields[f.Missing]
			missing = true
		}
		report.add(f)
		if p.out.format != formatJSON {
			p.showPromise(f)
		}
	})
	var mistake *participanttest.Mistake
	switch {
	case errors.As(err, &mistake):
		return usagef("--%s: %w", testedFields[mistake.Field], mistake.Err)
	case err != nil:
		if len(report.Promises) == 0 {
			p.advice = "does the service listen there? http://HOST:PORT/PATH is for the JSON contract, HOST:PORT for gRPC"
		}
		return fmt.Errorf("%s: %w", url, err)
	}
	if p.out.format == formatJSON {
		p.out.object(report)
	} else {
		p.out.linef("\n%d kept, %d kept in part, %d not tested, %d broken", report.Kept, report.InPart, report.NotTested, report.Broken)
		if missing {
			p.out.linef("The flags in brackets would test the rest: decree participant test --help")
		}
	}
	if report.Broken > 0 {
		return &shownError{errPromisesBroken}
	}
	return nil
}

// showPromise writes one line, and below it what explains a broken promise.
func (p *program) showPromise(f participanttest.Finding) {
	line := fmt.Sprintf("%-12s  %s", f.State, f.Promise)
	if why := f.Reason + f.Missing; why != "" { // there is one of them
		line += "  (" + why + ")"
	}
	p.out.linef("%s", line)
	if f.State != participanttest.Broken {
		return
	}
	p.out.linef("  cost      %s", f.Cost)
	for _, problem := range f.Problems {
		p.out.linef("  problem   %s", problem)
	}
	for _, e := range f.Last {
		p.out.linef("  %-8s  %s", e.Operation, about(e))
		p.out.linef("            -> %s", e.Answer)
	}
}

// about is what was sent, as far as a person needs it.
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
