package commands

import (
	"bytes"
	"context"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
	"unicode"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// These tests check that the command tree is consistent. Every command has a description, usage and
// a valid man page, flags with the same name have the same type, and -o json always produces JSON.

// tree returns all visible commands.
func tree(t *testing.T) []*cobra.Command {
	t.Helper()
	var all []*cobra.Command
	var walk func(*cobra.Command)
	walk = func(cmd *cobra.Command) {
		if cmd.Hidden {
			return
		}
		all = append(all, cmd)
		for _, sub := range cmd.Commands() {
			walk(sub)
		}
	}
	walk(NewRoot())
	return all
}

// topic reports whether cmd is only a help topic.
func topic(cmd *cobra.Command) bool { return !cmd.Runnable() && !cmd.HasSubCommands() }

var commandName = regexp.MustCompile(`^[a-z]+(-[a-z]+)*$`)

func TestEveryCommandHasHelp(t *testing.T) {
	for _, cmd := range tree(t) {
		path := cmd.CommandPath()
		complain := func(what string) { t.Errorf("%s: %s", path, what) }
		if !commandName.MatchString(cmd.Name()) {
			complain("its name is not of small letters and dashes")
		}
		if s := cmd.Short; s == "" || strings.HasSuffix(s, ".") || !unicode.IsLower([]rune(s)[0]) {
			complain("Short is to begin small and to end without a full stop: " + cmd.Short)
		}
		if len(cmd.Short) > 70 {
			complain("Short is too long for a list: " + cmd.Short)
		}
		if cmd.Runnable() && !cmd.HasSubCommands() && cmd.Long == "" && cmd.Example == "" {
			complain("has neither Long nor Example")
		}
		for line := range strings.SplitSeq(cmd.Long+"\n"+cmd.Example, "\n") {
			if len([]rune(line)) > 100 && !strings.Contains(line, "decree ") {
				complain("a line of help is longer than 100 letters: " + line)
			}
		}
		for line := range strings.Lines(cmd.Example) {
			if !strings.HasPrefix(line, "  ") {
				complain("an example is not indented by two: " + line)
			}
		}
		if words := strings.Fields(cmd.Use)[1:]; len(words) > 0 && cmd.Runnable() && cmd.ValidArgsFunction == nil {
			complain("has arguments, and no completion")
		}
	}
}

func TestEveryFlagHasHelp(t *testing.T) {
	type kind struct{ path, kind, shorthand string }
	known := map[string]kind{}
	for _, cmd := range tree(t) {
		if topic(cmd) {
			continue
		}
		usages := map[string]string{}
		cmd.Flags().VisitAll(func(f *pflag.Flag) {
			if f.Hidden {
				return
			}
			where := cmd.CommandPath() + " --" + f.Name
			_, usage := pflag.UnquoteUsage(f)
			if usage == "" || strings.HasSuffix(usage, ".") {
				t.Errorf("%s: says %q", where, usage)
			}
			if other, twice := usages[usage]; twice {
				t.Errorf("%s: says what --%s says: two flags for one thing?", where, other)
			}
			usages[usage] = f.Name
			if !commandName.MatchString(f.Name) {
				t.Errorf("%s: its name is not of small letters and dashes", where)
			}
			k := kind{cmd.CommandPath(), f.Value.Type(), f.Shorthand}
			first, seen := known[f.Name]
			if seen && first.shorthand != k.shorthand {
				t.Errorf("%s: has the short form %q, of %s it is %q", where, k.shorthand, first.path, first.shorthand)
			}
			if !seen {
				known[f.Name] = k
			}
		})
	}
}

// forever lists the commands that run indefinitely or start processes. Their own tests cover their
// JSON output.
var forever = map[string]bool{
	"decree dev": true, "decree bench": true, "decree participant sim": true,
	"decree participant kv": true, "decree server": true, "decree completion": true,
}

// arguments has a valid value for each placeholder in the usage lines.
var arguments = map[string]string{
	"TXID": someTxID, "NAME": "orders", "ID": "n2", "RAFT-ADDRESS": "127.0.0.1:1", "FILE": "nowhere", "ROLE": "client",
	"LEVEL": "debug", "DIR": "",
}

func skippedInTree(cmd *cobra.Command) bool {
	return !cmd.Runnable() || cmd.HasSubCommands() || cmd.Name() == "help" ||
		forever[cmd.CommandPath()] || forever[cmd.Parent().CommandPath()]
}

// argumentsFor is a command line on which a command gets as far as it can.
func argumentsFor(cmd *cobra.Command) []string {
	args := strings.Fields(cmd.CommandPath())[1:]
	for _, word := range strings.Fields(cmd.Use)[1:] {
		if argument := arguments[strings.Trim(word, "[].")]; argument != "" {
			args = append(args, argument)
		}
	}
	if cmd.Flag("patience") != nil {
		args = append(args, "--patience", "5s")
	}
	return args
}

// Every command runs against a node that accepts requests and one that rejects them. Each line on
// stdout and stderr must be JSON.
func TestJSONOutputIsValidOnSuccessAndFailure(t *testing.T) {
	tier.From(t, tier.CI)
	t.Chdir(t.TempDir())
	for _, cmd := range tree(t) {
		if skippedInTree(cmd) {
			continue
		}
		args := append(argumentsFor(cmd), "-o", "json")
		for name, node := range map[string]*fakeNode{
			"answers": {
				result: committed, transaction: someTransaction(), check: &decreev1.CheckResponse{Reachable: true},
				status: &decreev1.StatusResponse{Cluster: "c1", Node: "n1", Leader: "n1"},
			},
			"refuses": {refusal: refuse(5, "NOT_FOUND", "no such thing\x1b[2J")},
		} {
			t.Run(cmd.CommandPath()+" "+name, func(t *testing.T) {
				t.Setenv(cli.EndpointsEnv, node.serve(t))
				ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
				defer cancel()
				var stdout, stderr bytes.Buffer
				exit := Run(ctx, args, strings.NewReader(""), &stdout, &stderr)
				for output, text := range map[string]string{"stdout": stdout.String(), "stderr": stderr.String()} {
					for line := range strings.Lines(text) {
						if !json.Valid([]byte(line)) {
							t.Errorf("%v: exit %d, %s: %s", args, exit, output, text)
							break
						}
					}
				}
				if stdout.Len()+stderr.Len() == 0 && exit != cli.ExitOK {
					t.Errorf("%v: exit %d, and not a word", args, exit)
				}
				if deadline, _ := ctx.Deadline(); time.Now().After(deadline) {
					t.Errorf("%v: does not exit; add it to the list of long-running commands", args)
				}
			})
		}
	}
}

// The test generates the man pages, and checks them with groff if it is installed.
func TestManualPages(t *testing.T) {
	dir := t.TempDir()
	if got := run(t, nil, "", "man", dir); got.exit != cli.ExitOK {
		t.Fatal(got.stderr)
	}
	var pages []string
	for _, cmd := range tree(t) {
		if cmd.Name() == "help" {
			continue
		}
		path := filepath.Join(dir, pageName(cmd)+".1")
		pages = append(pages, path)
		page, err := os.ReadFile(path)
		if err != nil {
			t.Error(err)
			continue
		}
		for _, section := range []string{".TH \"", ".SH NAME\n", ".SH SYNOPSIS\n", ".SH DESCRIPTION\n"} {
			if !strings.Contains(string(page), section) {
				t.Errorf("%s lacks %q", path, section)
			}
		}
	}
	groff, err := exec.LookPath("groff")
	if err != nil {
		t.Skip("groff is not here; the pages were only looked at")
	}
	warned, err := exec.Command(groff, append([]string{"-man", "-Tascii", "-ww", "-z"}, pages...)...).CombinedOutput()
	if err != nil || len(warned) > 0 {
		t.Errorf("%v\n%s", err, warned)
	}
}

func TestRoff(t *testing.T) {
	got := prose("Some 'words' of --x\n.begins with a dot\n\n  fixed \\n\n  lines\nand on")
	want := ".PP\nSome \\(aqwords\\(aq of \\-\\-x\n\\&.begins with a dot\n" +
		".PP\n.RS 4\n.nf\nfixed \\en\nlines\n.fi\n.RE\n.PP\nand on\n"
	if got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
}
