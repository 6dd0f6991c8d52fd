package commands

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/decree-tx/decree/cmd/internal/cli"
)

// manCommand writes manual pages for `make man`. It is hidden, because only packagers need
// it.
func manCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "man DIR",
		Short:   "write man pages for all commands",
		Example: "  decree man /usr/local/share/man/man1",
		Hidden:  true,
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := os.MkdirAll(args[0], 0o755); err != nil {
				return err
			}
			return writeManuals(cmd.Root(), args[0])
		},
	}
}

// writeManuals writes man pages for cmd and its visible subcommands.
func writeManuals(cmd *cobra.Command, dir string) error {
	if cmd.Hidden || cmd.Name() == "help" {
		return nil
	}
	path := filepath.Join(dir, pageName(cmd)+".1")
	if err := os.WriteFile(path, []byte(manualPage(cmd)), 0o644); err != nil {
		return err
	}
	for _, sub := range cmd.Commands() {
		if err := writeManuals(sub, dir); err != nil {
			return err
		}
	}
	return nil
}

func pageName(cmd *cobra.Command) string { return strings.ReplaceAll(cmd.CommandPath(), " ", "-") }

// manualPage renders a command's help in man(7) format.
func manualPage(cmd *cobra.Command) string {
	var b strings.Builder
	fmt.Fprintf(&b, ".TH %q 1 \"\" %q \"decree\"\n", strings.ToUpper(pageName(cmd)), "decree "+cli.ReadBuildInfo().Version)
	fmt.Fprintf(&b, ".SH NAME\n%s \\- %s\n", roff(pageName(cmd)), roff(cmd.Short))
	fmt.Fprintf(&b, ".SH SYNOPSIS\n\\fB%s\\fR\n", roff(cmd.UseLine()))
	b.WriteString(".SH DESCRIPTION\n" + prose(longOf(cmd)))
	b.WriteString(commandsSection(cmd))
	b.WriteString(optionsSection("OPTIONS", cmd.NonInheritedFlags()))
	b.WriteString(optionsSection("GLOBAL OPTIONS", cmd.InheritedFlags()))
	if cmd.Example != "" {
		b.WriteString(".SH EXAMPLES\n" + verbatim(strings.Split(cmd.Example, "\n")))
	}
	b.WriteString(seeAlso(cmd))
	return b.String()
}

func longOf(cmd *cobra.Command) string {
	if cmd.Long != "" {
		return cmd.Long
	}
	return strings.ToUpper(cmd.Short[:1]) + cmd.Short[1:] + "."
}

func shown(cmds []*cobra.Command) (all []*cobra.Command) {
	for _, c := range cmds {
		if !c.Hidden && c.Name() != "help" {
			all = append(all, c)
		}
	}
	return all
}

func commandsSection(cmd *cobra.Command) string {
	var b strings.Builder
	for _, sub := range shown(cmd.Commands()) {
		fmt.Fprintf(&b, ".TP\n\\fB%s\\fR(1)\n%s\n", roff(pageName(sub)), roff(sub.Short))
	}
	if b.Len() == 0 {
		return ""
	}
	return ".SH COMMANDS\n" + b.String()
}

func optionsSection(title string, flags *pflag.FlagSet) string {
	var b strings.Builder
	flags.VisitAll(func(f *pflag.Flag) {
		if f.Hidden {
			return
		}
		value, usage := pflag.UnquoteUsage(f)
		name := `\fB` + roff("--"+f.Name) + `\fR`
		if f.Shorthand != "" {
			name = `\fB` + roff("-"+f.Shorthand) + `\fR, ` + name
		}
		if value != "" {
			name += ` \fI` + roff(value) + `\fR`
		}
		if showsDefault(f) {
			usage += " (default " + f.DefValue + ")"
		}
		fmt.Fprintf(&b, ".TP\n%s\n%s\n", name, roff(usage))
	})
	if b.Len() == 0 {
		return ""
	}
	return ".SH " + title + "\n" + b.String()
}

// showsDefault reports whether a flag's default is worth printing.
func showsDefault(f *pflag.Flag) bool {
	switch f.DefValue {
	case "", "0", "0s", "false", "[]":
		return false
	default:
		return !strings.Contains(f.Usage, "(default")
	}
}

func seeAlso(cmd *cobra.Command) string {
	var pages []string
	if cmd.HasParent() {
		pages = append(pages, pageName(cmd.Parent()))
		for _, sibling := range shown(cmd.Parent().Commands()) {
			if sibling != cmd {
				pages = append(pages, pageName(sibling))
			}
		}
	}
	if len(pages) == 0 {
		return ""
	}
	for i, page := range pages {
		pages[i] = `\fB` + roff(page) + `\fR(1)`
	}
	return ".SH SEE ALSO\n" + strings.Join(pages, ",\n") + "\n"
}

// prose formats paragraphs, keeping indented lines verbatim.
func prose(text string) string {
	var b strings.Builder
	for paragraph := range strings.SplitSeq(strings.Trim(text, "\n"), "\n\n") {
		var running, fixed []string
		flush := func() {
			if len(running) > 0 {
				b.WriteString(".PP\n" + strings.Join(running, "\n") + "\n")
			}
			if len(fixed) > 0 {
				b.WriteString(verbatim(fixed))
			}
			running, fixed = nil, nil
		}
		for line := range strings.SplitSeq(paragraph, "\n") {
			isFixed := strings.HasPrefix(line, "  ")
			if isFixed && len(running) > 0 || !isFixed && len(fixed) > 0 {
				flush()
			}
			if isFixed {
				fixed = append(fixed, line)
			} else {
				running = append(running, roff(line))
			}
		}
		flush()
	}
	return b.String()
}

// verbatim formats lines as a preformatted block.
func verbatim(lines []string) string {
	escaped := make([]string, len(lines))
	for i, line := range lines {
		escaped[i] = roff(strings.TrimPrefix(line, "  "))
	}
	return ".PP\n.RS 4\n.nf\n" + strings.Join(escaped, "\n") + "\n.fi\n.RE\n"
}

var roffEscapes = strings.NewReplacer(`\`, `\e`, "-", `\-`, "'", `\(aq`, "`", `\(ga`, "^", `\(ha`, "~", `\(ti`)

// roff escapes the characters that are special in man(7).
func roff(line string) string {
	line = roffEscapes.Replace(line)
	if strings.HasPrefix(line, ".") {
		line = `\&` + line
	}
	return line
}
