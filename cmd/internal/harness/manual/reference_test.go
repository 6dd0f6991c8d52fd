package manual

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/decree-tx/decree/cmd/internal/commands"
	"github.com/decree-tx/decree/cmd/internal/config"
)

var updateReference = flag.Bool("update", false, "regenerate docs/reference/configuration.md and commands.md")

const (
	// repository is the top directory, relative to this package.
	repository = "../../../.."

	regenerate = "go test ./cmd/internal/harness/manual -run Reference -update"
	// A page's generated part lies between these two lines. The rest is written by hand.
	beginGenerated = "<!-- Begin generated text. To update it: " + regenerate + " -->\n"
	endGenerated   = "<!-- End generated text. -->\n"
)

func TestConfigurationReferenceIsCurrent(t *testing.T) {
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
	page := commandPage{connection: tx.PersistentFlags()}

	page.WriteString("| Command | Description |\n|---|---|\n")
	for _, cmd := range root.Commands() {
		if !cmd.Hidden {
			title := commandTitle(cmd)
			fmt.Fprintf(&page, "| [%s](#%s) | %s |\n", title, strings.ReplaceAll(title, " ", "-"), tableCell(cmd.Short))
		}
	}
	page.WriteString("\n## Global flags\n\nEvery command accepts these flags.\n")
	page.flagTable(root.PersistentFlags(), func(*pflag.Flag) bool { return true })
	page.WriteString("\n## Connection flags\n\nCommands that connect to a cluster accept these flags.\n")
	page.flagTable(page.connection, func(*pflag.Flag) bool { return true })
	for _, cmd := range root.Commands() {
		page.command(cmd, "##")
	}
	checkGenerated(t, "docs/reference/commands.md", page.String())
}

// commandPage formats help texts as Markdown.
type commandPage struct {
	strings.Builder
	connection *pflag.FlagSet // listed once instead of under every command
}

// command writes the section of cmd, and those of its subcommands.
func (p *commandPage) command(cmd *cobra.Command, heading string) {
	if cmd.Hidden {
		return
	}
	fmt.Fprintf(p, "\n%s %s\n\n%s\n", heading, commandTitle(cmd), tableCell(cmd.Short))
	var help []string
	if cmd.Runnable() && !cmd.HasAvailableSubCommands() {
		help = append(help, "Usage: "+cmd.UseLine())
	}
	if cmd.Long != "" {
		help = append(help, strings.Trim(cmd.Long, "\n"))
	}
	if cmd.Example != "" {
		help = append(help, "Examples:\n"+strings.Trim(cmd.Example, "\n"))
	}
	if len(help) > 0 {
		fmt.Fprintf(p, "\n```text\n%s\n```\n", strings.Join(help, "\n\n"))
	}

	hasSettings := false
	p.flagTable(cmd.NonInheritedFlags(), func(f *pflag.Flag) bool {
		hasSettings = hasSettings || config.Reads(f)
		shared := p.connection.Lookup(f.Name)
		return !config.Reads(f) && (shared == nil || shared.Usage != f.Usage)
	})
	if hasSettings {
		p.WriteString("\nEvery [setting](configuration.md#settings) is also a flag of this command.\n")
	}
	for _, sub := range cmd.Commands() {
		p.command(sub, "###")
	}
}

// flagTable lists the visible flags that include accepts. It writes nothing if there are none.
func (p *commandPage) flagTable(flags *pflag.FlagSet, include func(*pflag.Flag) bool) {
	header := "\n| Flag | Default | Description |\n|---|---|---|\n"
	flags.VisitAll(func(f *pflag.Flag) {
		if f.Hidden || !include(f) {
			return
		}
		value, usage := pflag.UnquoteUsage(f)
		name := strings.TrimSpace("--" + f.Name + " " + value)
		if f.Shorthand != "" {
			name = "-" + f.Shorthand + ", " + name
		}
		initial := strings.Trim(f.DefValue, "[]")
		if initial == "0" || initial == "0s" || initial == "false" {
			initial = ""
		}
		fmt.Fprintf(p, "%s| %s | %s | %s |\n", header, codeSpan(name), codeSpan(initial), tableCell(usage))
		header = ""
	})
}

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
