package cli

import (
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/participants/input"
	"github.com/decree-tx/decree/transport/troubles"
)

// parseFlagsLikeConfig makes the flags of cmd and its subcommands parse durations and paths as the
// configuration does, and reject text that the cluster could not store unchanged.
func parseFlagsLikeConfig(cmd *cobra.Command) {
	for _, flags := range []*pflag.FlagSet{cmd.LocalNonPersistentFlags(), cmd.PersistentFlags()} {
		flags.VisitAll(func(f *pflag.Flag) {
			named, _ := pflag.UnquoteUsage(f)
			switch {
			case config.Reads(f):
			case f.Value.Type() == "duration":
				f.Value = durationFlag{f.Value}
				f.DefValue = strings.TrimPrefix(f.DefValue, "0s") // Keep a zero default out of the help.
			case f.Value.Type() == "string" && (named == "file" || named == "directory"):
				f.Value = pathFlag{f.Value}
			case f.Value.Type() == "string":
				f.Value = textFlag{f.Value}
			}
		})
	}
	for _, sub := range cmd.Commands() {
		parseFlagsLikeConfig(sub)
	}
}

// durationFlag wraps a duration flag to parse it with input.ParseDuration.
type durationFlag struct{ pflag.Value }

func (f durationFlag) Set(s string) error {
	d, err := input.ParseDuration(s)
	if err != nil {
		return err
	}
	return f.Value.Set(d.String())
}

// pathFlag is a string that names a file or a directory.
type pathFlag struct{ pflag.Value }

func (f pathFlag) Set(s string) error {
	path, err := config.Path(s)
	if err != nil {
		return err
	}
	return f.Value.Set(path)
}

// textFlag is a string flag that holds human-readable text.
type textFlag struct{ pflag.Value }

func (f textFlag) Set(s string) error {
	text, err := input.Text([]byte(s))
	if err != nil {
		return err
	}
	return f.Value.Set(string(text))
}

// explainUsageErrors gives cmd and its subcommands clearer usage errors than cobra's.
func explainUsageErrors(cmd *cobra.Command) {
	cmd.SetFlagErrorFunc(flagError)
	if accepts := cmd.Args; accepts != nil && !cmd.HasSubCommands() {
		cmd.Args = func(cmd *cobra.Command, args []string) error {
			if err := accepts(cmd, args); err != nil {
				return argumentError(cmd, args, err)
			}
			return nil
		}
	}
	for _, sub := range cmd.Commands() {
		explainUsageErrors(sub)
	}
}

// isJSONFragment reports whether word looks like a fragment of unquoted JSON. A shell splits such JSON at
// spaces, and at commas between braces.
func isJSONFragment(word string) bool {
	_, value, _ := strings.Cut(word, "=")
	return strings.HasPrefix(value, "{") || strings.HasSuffix(word, "}") || strings.HasSuffix(word, "]") || strings.HasSuffix(word, "},")
}

// argumentError returns an error that names the first extra argument, or the missing one as it
// appears in the usage line.
func argumentError(cmd *cobra.Command, args []string, err error) error {
	named := strings.Fields(cmd.Use)[1:]
	if torn := slices.IndexFunc(args, isJSONFragment); torn >= 0 {
		_, value, _ := strings.Cut(args[torn], "=")
		switch takes := cmd.Flags().Lookup("branch") != nil; {
		case takes && json.Valid([]byte(args[torn])):
			return fmt.Errorf("%s: prefix the JSON with the participant's name and =, without spaces: --branch bank-a='{...}'", args[torn])
		case takes && json.Valid([]byte(value)):
			return fmt.Errorf("%s: put --branch before it", args[torn])
		}
		return fmt.Errorf("%s looks like part of a JSON value that the shell split; put single quotes around the whole value", args[torn])
	}
	switch {
	case len(args) < len(named) && !strings.HasPrefix(named[len(args)], "["):
		return fmt.Errorf("missing %s", strings.Join(named[len(args):], " "))
	case len(args) > len(named):
		return fmt.Errorf("too many arguments, starting at %q", args[len(named)])
	default:
		return err
	}
}

// flagError rewrites a pflag error in the style of the other usage errors.
func flagError(cmd *cobra.Command, err error) error {
	var unknown *pflag.NotExistError
	var noValue *pflag.ValueRequiredError
	var bad *pflag.InvalidValueError
	switch {
	case cmd.HasSubCommands() && cmd.Flags().NArg() > 0: // The flags belong to an unknown subcommand.
		return unknownCommand(cmd, cmd.Flags().Arg(0))
	case errors.As(err, &unknown):
		return unknownFlag(cmd, unknown)
	case errors.As(err, &noValue):
		return fmt.Errorf("--%s requires a value", noValue.GetFlag().Name)
	case errors.As(err, &bad):
		return fmt.Errorf("--%s %q: %s", bad.GetFlag().Name, bad.GetValue(), wanted(bad))
	default:
		return err
	}
}

// These match cobra's errors for required and mutually exclusive flag groups.
var (
	oneNeeded = regexp.MustCompile(`^at least one of the flags in the group \[(.*)\] is required$`)
	oneAtMost = regexp.MustCompile(`^if any flags in the group \[.*\] are set none of the others can be; \[(.*)\] were all set$`)
)

// flagGroupError rewrites cobra's errors about flag groups and required flags.
func flagGroupError(err error) error {
	named := func(flags string) []string { return strings.Split("--"+strings.ReplaceAll(flags, " ", " --"), " ") }
	if needed := oneNeeded.FindStringSubmatch(err.Error()); needed != nil {
		return fmt.Errorf("one of %s is required", strings.Join(named(needed[1]), ", "))
	}
	if set := oneAtMost.FindStringSubmatch(err.Error()); set != nil {
		return fmt.Errorf("%s cannot be used together", troubles.And(named(set[1])))
	}
	if missing, ok := strings.CutPrefix(err.Error(), "required flag(s) "); ok {
		return fmt.Errorf("missing --%s", strings.ReplaceAll(strings.ReplaceAll(strings.TrimSuffix(missing, " not set"), `"`, ""), ", ", ", --"))
	}
	return err
}

func unknownFlag(cmd *cobra.Command, unknown *pflag.NotExistError) error {
	if short := unknown.GetSpecifiedShortnames(); short != "" {
		return fmt.Errorf("unknown flag -%s", unknown.GetSpecifiedName())
	}
	name := unknown.GetSpecifiedName()
	var known []string
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if !f.Hidden {
			known = append(known, f.Name)
		}
	})
	if near := input.Near(name, known); near != "" {
		return fmt.Errorf("unknown flag --%s; did you mean --%s?", name, near)
	}
	return fmt.Errorf("unknown flag --%s", name)
}

// wanted describes the values that a flag's type accepts. Our own flag types include that in their
// errors.
func wanted(bad *pflag.InvalidValueError) string {
	switch bad.GetFlag().Value.Type() {
	case "int", "int64", "uint", "uint32", "uint64":
		return "must be an integer"
	case "float64":
		return "must be a number"
	case "bool":
		return "must be true or false"
	default:
		return bad.Unwrap().Error()
	}
}

// usageHint shows the right usage after a mistake on the command line.
func usageHint(cmd *cobra.Command) string {
	if cmd == nil || cmd.HasSubCommands() {
		return ""
	}
	return "usage: " + cmd.UseLine() + "  (" + cmd.CommandPath() + " --help for details)"
}

// IdempotencyKeyFlag is the name of the flag that gives a request's idempotency key.
const IdempotencyKeyFlag = "idempotency-key"

// ParseShare reads the value of the named flag, such as 5% or 0.05.
func ParseShare(name, text string) (float64, error) {
	digits, percent := strings.CutSuffix(text, "%")
	share, err := strconv.ParseFloat(digits, 64)
	if err != nil {
		return 0, fmt.Errorf("--%s %q: expected a share such as 5%% or 0.05", name, text)
	}
	if percent {
		share /= 100
	}
	return share, nil
}

// FindProgram returns the absolute path of the program that the named flag gives, so that it can be
// started in another directory. A name without a slash is looked up in PATH.
func FindProgram(flag, program string) (string, error) {
	path, err := exec.LookPath(program)
	if err != nil {
		return "", Usagef("--%s: %w", flag, err)
	}
	return filepath.Abs(path)
}
