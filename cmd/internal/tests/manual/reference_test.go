package manual

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/cmd/internal/commands"
	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

var updateReference = flag.Bool("update", false, "regenerate the pages that list the settings and commands")

const (
	// repository is the top directory, relative to this package.
	repository = "../../../.."

	regenerate = "go test ./cmd/internal/tests/manual -run Reference -update"
	// A page's generated part lies between these two lines. The rest is written by hand.
	beginGenerated = "<!-- Begin generated text. To update it: " + regenerate + " -->\n"
	endGenerated   = "<!-- End generated text. -->\n"
)

func TestConfigurationReferenceIsCurrent(t *testing.T) {
	tier.From(t, tier.CI)
	flags := pflag.NewFlagSet("server", pflag.ContinueOnError)
	flags.SortFlags = false
	config.Register(flags)

	var b strings.Builder
	b.WriteString("| Setting | Type | Default | Description |\n|---|---|---|---|\n")
	flags.VisitAll(func(f *pflag.Flag) {
		if !config.Reads(f) || f.Hidden {
			return
		}
		_, usage := pflag.UnquoteUsage(f)
		fmt.Fprintf(&b, "| `%s` | %s | %s | %s |\n",
			strings.ReplaceAll(f.Name, "-", "_"), f.Value.Type(), codeSpan(f.DefValue), tableCell(usage))
	})
	checkGenerated(t, "docs/reference/configuration.md", b.String())
}

func TestCommandReferenceIsCurrent(t *testing.T) {
	tier.From(t, tier.CI)
	// Some flags take their default from the environment.
	for _, pair := range os.Environ() {
		if name, _, _ := strings.Cut(pair, "="); strings.HasPrefix(name, "DECREE_") {
			t.Setenv(name, "") // restores the variable when the test ends
			if err := os.Unsetenv(name); err != nil {
				t.Fatal(err)
			}
		}
	}
	root := commands.NewRoot()
	tx, _, err := root.Find([]string{"tx"})
	if err != nil {
		t.Fatal(err)
	}
	forUsers := slices.DeleteFunc(subcommands(root), func(cmd *cobra.Command) bool {
		return cmd.Name() == "help" || cmd.GroupID == testingGroup
	})

	manual := commandPage{connection: tx.PersistentFlags()}
	manual.WriteString("| Command | Description |\n|---|---|\n")
	for _, cmd := range forUsers {
		fmt.Fprintf(&manual, "| [%s](#%s) | %s |\n", commandTitle(cmd), commandAnchor(cmd), tableCell(cmd.Short))
	}
	manual.WriteString("\n## Global flags\n\nEvery command accepts these flags.\n")
	manual.flagTable(visibleFlags(root.PersistentFlags()))
	manual.WriteString("\n## Connection flags\n\nCommands that connect to a cluster accept these flags.\n")
	manual.flagTable(visibleFlags(manual.connection))
	for _, cmd := range forUsers {
		manual.command(cmd, "##", nil)
	}
	checkGenerated(t, "docs/reference/commands.md", manual.String())
}

// testingGroup is the ID under which "decree help" lists the commands that test decree itself.
const testingGroup = "try"

// commandPage formats help texts as Markdown.
type commandPage struct {
	strings.Builder
	connection *pflag.FlagSet // listed once instead of under every command
}

// command writes the section of cmd, and those of its subcommands. shared has the rows of the flags
// that the section of its parent describes.
func (p *commandPage) command(cmd *cobra.Command, heading string, shared []string) {
	fmt.Fprintf(p, "\n%s %s\n", heading, commandTitle(cmd))
	if !cmd.HasAvailableSubCommands() { // The table of contents describes the groups.
		fmt.Fprintf(p, "\n%s\n", tableCell(cmd.Short))
	}
	if help := helpText(cmd); help != "" {
		fmt.Fprintf(p, "\n```text\n%s\n```\n", help)
	}

	var own []*pflag.Flag
	var names, notes []string
	for _, f := range p.flags(cmd) {
		if slices.Contains(shared, flagRow(f)) {
			names = append(names, codeSpan("--"+f.Name))
		} else {
			own = append(own, f)
		}
	}
	p.flagTable(own)
	if len(names) > 0 {
		notes = append(notes, fmt.Sprintf("[Shared flags](#%s): %s.", commandAnchor(cmd.Parent()), strings.Join(names, ", ")))
	}
	if slices.ContainsFunc(visibleFlags(cmd.NonInheritedFlags()), config.Reads) {
		notes = append(notes, "Every [setting](configuration.md#settings) is also a flag of this command.")
	}
	if strings.Contains(cmd.Long, cli.ExitCodeHelp) {
		notes = append(notes, "See the [exit codes](errors.md#exit-codes).")
	}
	if len(notes) > 0 {
		fmt.Fprintf(p, "\n%s\n", strings.Join(notes, " "))
	}

	rows := p.sharedFlags(cmd)
	for _, sub := range subcommands(cmd) {
		p.command(sub, "###", rows)
	}
}

// sharedFlags describes the flags that three or more subcommands of cmd have, and returns their rows.
func (p *commandPage) sharedFlags(cmd *cobra.Command) (rows []string) {
	var shared []*pflag.Flag
	uses := map[string]int{}
	for _, sub := range subcommands(cmd) {
		for _, f := range p.flags(sub) {
			row := flagRow(f)
			if uses[row]++; uses[row] == 3 {
				shared, rows = append(shared, f), append(rows, row)
			}
		}
	}
	if len(shared) == 0 {
		return nil
	}
	p.WriteString("\nSeveral subcommands share these flags.\n")
	p.flagTable(shared)
	return rows
}

// subcommands returns the subcommands that get a section. The sample participants, and the help that
// cobra writes for each shell's completion script, are left out.
func subcommands(cmd *cobra.Command) []*cobra.Command {
	if cmd.Name() == "completion" {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(cmd.Commands()), func(sub *cobra.Command) bool {
		return sub.Hidden || slices.Contains([]string{"decree participant kv", "decree participant sim"}, sub.CommandPath())
	})
}

// helpText returns the usage line of cmd and the opening paragraph of its help. A group or
// a help topic keeps all paragraphs that no subcommand repeats. The usage line is left out if it only repeats the heading.
func helpText(cmd *cobra.Command) string {
	var help []string
	runs := !cmd.HasAvailableSubCommands() && !cmd.IsAdditionalHelpTopicCommand()
	if usage := strings.TrimSuffix(cmd.UseLine(), " [flags]"); usage != cmd.CommandPath() && runs {
		help = append(help, "Usage: "+usage)
	}
	long := strings.Replace(cmd.Long, ":\n\n"+cli.ExitCodeHelp, ".", 1)
	for paragraph := range strings.SplitSeq(strings.Trim(long, "\n"), "\n\n") {
		repeats := func(sub *cobra.Command) bool { return strings.Contains(sub.Long, paragraph) }
		if paragraph != "" && !slices.ContainsFunc(subcommands(cmd), repeats) {
			help = append(help, paragraph)
		}
		if runs && !strings.HasSuffix(paragraph, ":") {
			break
		}
	}
	return strings.Join(help, "\n\n")
}

// flags returns the flags of cmd that are neither settings nor connection flags.
func (p *commandPage) flags(cmd *cobra.Command) []*pflag.Flag {
	return slices.DeleteFunc(visibleFlags(cmd.NonInheritedFlags()), func(f *pflag.Flag) bool {
		connection := p.connection.Lookup(f.Name)
		return config.Reads(f) || connection != nil && connection.Usage == f.Usage
	})
}

func visibleFlags(set *pflag.FlagSet) (flags []*pflag.Flag) {
	set.VisitAll(func(f *pflag.Flag) {
		if !f.Hidden {
			flags = append(flags, f)
		}
	})
	return flags
}

// flagTable writes nothing if there are no flags.
func (p *commandPage) flagTable(flags []*pflag.Flag) {
	if len(flags) > 0 {
		p.WriteString("\n| Flag | Description |\n|---|---|\n")
	}
	for _, f := range flags {
		p.WriteString(flagRow(f))
	}
}

func flagRow(f *pflag.Flag) string {
	value, usage := pflag.UnquoteUsage(f)
	name := strings.TrimSpace("--" + f.Name + " " + value)
	if f.Shorthand != "" {
		name = "-" + f.Shorthand + ", " + name
	}
	description := tableCell(usage)
	if initial := strings.Trim(f.DefValue, "[]"); !slices.Contains([]string{"", "0", "0s", "false"}, initial) {
		description += " Default: " + codeSpan(initial) + "."
	}
	return fmt.Sprintf("| %s | %s |\n", codeSpan(name), description)
}

func commandAnchor(cmd *cobra.Command) string { return strings.ReplaceAll(commandTitle(cmd), " ", "-") }

// commandTitle is what a user types to run cmd, or to read it if it is a help topic.
func commandTitle(cmd *cobra.Command) string {
	if cmd.IsAdditionalHelpTopicCommand() {
		return "decree help " + cmd.Name()
	}
	return cmd.CommandPath()
}

var (
	markdownEscapes = strings.NewReplacer("|", `\|`, "<", `\<`, "*", `\*`, "\n", " ")
	// Words such as gRPC and host:port keep their spelling at the start of a sentence.
	ordinaryFirstWord = regexp.MustCompile(`^[a-z']+[ ,]`)
)

// tableCell turns a line of help into a capitalized sentence that is safe in a Markdown table.
func tableCell(help string) string {
	if ordinaryFirstWord.MatchString(help) {
		help = strings.ToUpper(help[:1]) + help[1:]
	}
	return markdownEscapes.Replace(strings.TrimSuffix(help, ".")) + "."
}

func codeSpan(text string) string {
	if text == "" {
		return ""
	}
	return "`" + strings.ReplaceAll(text, "|", `\|`) + "`"
}

// checkGenerated compares the generated part of a page with want, or replaces it under -update.
func checkGenerated(t *testing.T, name, want string) {
	t.Helper()
	page := readRepositoryFile(t, name)
	before, rest, _ := strings.Cut(page, beginGenerated)
	_, after, found := strings.Cut(rest, endGenerated)
	if !found {
		t.Fatalf("%s lacks the lines\n%s%s", name, beginGenerated, endGenerated)
	}
	current := before + beginGenerated + "\n" + want + "\n" + endGenerated + after
	switch {
	case current == page:
	case *updateReference:
		if err := os.WriteFile(filepath.Join(repository, name), []byte(current), 0o644); err != nil { // the manual is public
			t.Fatal(err)
		}
	default:
		t.Errorf("%s is out of date; run: %s", name, regenerate)
	}
}

// withoutGenerated removes a page's generated part, whose examples name the reader's own files.
func withoutGenerated(page string) string {
	before, rest, _ := strings.Cut(page, beginGenerated)
	_, after, _ := strings.Cut(rest, endGenerated)
	return before + after
}

func readRepositoryFile(t *testing.T, name string) string {
	t.Helper()
	content, err := os.ReadFile(filepath.Join(repository, name))
	if err != nil {
		t.Fatal(err)
	}
	return string(content)
}

// tableRows returns the cells of every row of the Markdown tables in text, without the headers.
func tableRows(text string) [][]string {
	var rows [][]string
	for line := range strings.Lines(text) {
		switch {
		case strings.HasPrefix(line, "|--"):
			rows = rows[:len(rows)-1]
		case strings.HasPrefix(line, "|"):
			line = strings.TrimSuffix(strings.TrimSpace(line[1:]), "|")
			cells := strings.Split(line, "|")
			for i := range cells {
				cells[i] = strings.TrimSpace(cells[i])
			}
			rows = append(rows, cells)
		}
	}
	return rows
}
