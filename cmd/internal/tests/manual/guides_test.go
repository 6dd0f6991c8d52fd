package manual

// These tests check that every decree command in the Markdown files exists and has valid flags and
// arguments. They also check that links resolve, and that the files and tests mentioned exist.

import (
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/commands"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// inCode matches a command in inline code. Such a command can have placeholders in capitals, and
// "..." for omitted arguments.
var inCode = regexp.MustCompile("`(?:bin/)?(decree [a-z][^`]*)`")

// guideCommands returns the decree commands in a page's inline code and shell blocks.
func guideCommands(page string) []string {
	var commands []string
	for i, block := range strings.Split(page, "```") {
		if i%2 == 0 {
			for _, m := range inCode.FindAllStringSubmatch(block, -1) {
				commands = append(commands, strings.Join(strings.Fields(m[1]), " "))
			}
			continue
		}
		code, ok := strings.CutPrefix(block, "sh\n")
		if !ok {
			continue
		}
		for line := range strings.Lines(strings.ReplaceAll(code, "\\\n", " ")) {
			line = strings.TrimPrefix(strings.TrimSpace(line), "bin/")
			if strings.HasPrefix(line, "decree ") {
				commands = append(commands, line)
			}
		}
	}
	return commands
}

// words splits a command as a shell does, and stops at a comment or a shell operator.
func words(command string) []string {
	var all []string
	for command = strings.TrimSpace(command); command != ""; command = strings.TrimSpace(command) {
		var word strings.Builder
		quoted := rune(0)
		end := len(command)
		for i, r := range command {
			if quoted == 0 && (r == ' ' || r == '\n') {
				end = i
				break
			}
			switch {
			case quoted == 0 && (r == '\'' || r == '"'):
				quoted = r
			case r == quoted:
				quoted = 0
			default:
				word.WriteRune(r)
			}
		}
		if w := word.String(); w == "#" || w == "&" || w == "|" || w == ">" || w == "&&" || w == ";" {
			return all
		} else if w != "..." {
			all = append(all, strings.TrimRight(w, ";"))
		}
		command = command[end:]
	}
	return all
}

// shellDefault matches a shell parameter with a default value, such as ${3:-15s}.
var shellDefault = regexp.MustCompile(`^\$\{\w+:-(.*)\}$`)

// checkCommand checks a command's name, flags and number of arguments without running it.
func checkCommand(command string) error {
	args := words(command)[1:]
	for i, a := range args { // Replace placeholders with valid values.
		if a == "N" {
			args[i] = "1"
		} else if m := shellDefault.FindStringSubmatch(a); m != nil {
			args[i] = m[1]
		}
	}
	root := commands.NewRoot()
	cmd, rest, err := root.Find(args)
	if err != nil {
		return err
	}
	cmd.InitDefaultHelpFlag()
	if err := cmd.ParseFlags(rest); err != nil {
		if last := rest[len(rest)-1]; strings.HasPrefix(last, "--") && cmd.Flags().Lookup(last[2:]) != nil {
			return nil // Prose can mention a flag without its value.
		}
		return err
	}
	if help, err := cmd.Flags().GetBool("help"); err == nil && help {
		return nil
	}
	left := cmd.Flags().Args()
	if cmd.Args == nil || strings.HasPrefix(command, "decree ") && len(left) == 0 {
		return nil // Prose can mention a command without its arguments.
	}
	return cmd.Args(cmd, left)
}

// guides returns every Markdown file, keyed by its path in the repository.
func guides(t *testing.T) map[string]string {
	t.Helper()
	pages := map[string]string{}
	root := os.DirFS(filepath.Join("..", "..", "..", ".."))
	err := fs.WalkDir(root, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() && (strings.HasPrefix(entry.Name(), ".") && name != "." || name == "bin" || entry.Name() == "testdata" || entry.Name() == "node_modules") {
			return fs.SkipDir
		}
		if path.Ext(name) == ".md" {
			page, err := fs.ReadFile(root, name)
			if err != nil {
				return err
			}
			pages[name] = string(page)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return pages
}

func TestGuidesUseValidCommands(t *testing.T) {
	tier.From(t, tier.CI)
	found := 0
	for name, page := range guides(t) {
		for _, command := range guideCommands(withoutGenerated(page)) {
			found++
			if err := checkCommand(command); err != nil {
				t.Errorf("%s: %s\n\t%v", name, command, err)
			}
		}
	}
	if found < 30 {
		t.Errorf("found only %d commands, so guideCommands is probably broken", found)
	}
	t.Logf("%d commands", found)
}

var (
	pageLink     = regexp.MustCompile(`\]\(([^)#]*)(?:#([^)]*))?\)`)
	pageHeading  = regexp.MustCompile(`(?m)^#+ (.*)$`)
	notInAnchor  = regexp.MustCompile(`[^\w\- ]`)
	namedFile    = regexp.MustCompile(`[\w./-]*\w\.(?:go|sh|md|proto|pml)\b`)
	namedTest    = regexp.MustCompile(`\b(?:Test|Fuzz|Benchmark)[A-Z]\w+`)
	declaredTest = regexp.MustCompile(`(?m)^func ((?:Test|Fuzz|Benchmark)\w+)\(`)
)

// Every relative link must resolve, and every file or test that a page mentions must exist.
func TestGuidesHaveValidLinksAndFileNames(t *testing.T) {
	tier.From(t, tier.CI)
	names := map[string]bool{} // base names of files, and names of tests
	root := os.DirFS(filepath.Join("..", "..", "..", ".."))
	err := fs.WalkDir(root, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		names[path.Base(name)] = true
		if !strings.HasSuffix(name, "_test.go") {
			return nil
		}
		source, err := fs.ReadFile(root, name)
		for _, test := range declaredTest.FindAllSubmatch(source, -1) {
			names[string(test[1])] = true
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	pages := guides(t)
	for name, page := range pages {
		for _, link := range pageLink.FindAllStringSubmatch(page, -1) {
			if !strings.Contains(link[1], "://") && !linkResolves(root, pages, name, link[1], link[2]) {
				t.Errorf("%s: %s leads nowhere", name, link[0][1:])
			}
		}
		page = withoutGenerated(page)
		for _, named := range append(namedFile.FindAllString(page, -1), namedTest.FindAllString(page, -1)...) {
			if !names[path.Base(named)] && !strings.Contains(page, "func "+named+"(") && named != "TestCase" { // That one is Django's.
				t.Errorf("%s: there is no %s", name, named)
			}
		}
	}
}

// linkResolves reports whether a link's target file exists, and has the heading that anchor names, if any.
func linkResolves(root fs.FS, pages map[string]string, page, file, anchor string) bool {
	target := page
	if file != "" {
		target = path.Join(path.Dir(page), file)
	}
	if _, err := fs.Stat(root, target); err != nil || anchor == "" {
		return err == nil
	}
	return slices.ContainsFunc(pageHeading.FindAllStringSubmatch(pages[target], -1), func(heading []string) bool {
		return strings.ReplaceAll(notInAnchor.ReplaceAllString(strings.ToLower(heading[1]), ""), " ", "-") == anchor
	})
}

func TestGuideCheckerRejectsInvalidCommands(t *testing.T) {
	tier.From(t, tier.CI)
	page := "Ask `decree cluster\nstatus --watch`:\n```sh\nbin/decree tx submit --branch a='{\"x\": 1}' \\\n  --wait decision # comment\nls\n```\n"
	got := guideCommands(page)
	if len(got) != 2 || got[0] != "decree cluster status --watch" || !strings.HasPrefix(got[1], "decree tx submit") {
		t.Fatalf("%q", got)
	}
	if w := words(got[1]); len(w) != 7 || w[4] != `a={"x": 1}` {
		t.Errorf("%q", w)
	}
	for command, right := range map[string]bool{
		"decree cluster status":       true,
		"decree cluster statuss":      false,
		"decree tx list --damaged":    true,
		"decree tx list --damagd":     false,
		"decree bench --rounds":       true,
		"decree bench --round":        false,
		"decree cluster add n4":       false,
		"decree cluster add n4 a:1":   true,
		"decree server --no-such 1":   false,
		"decree server --node-id n1":  true,
		"decree tx show TXID":         true,
		"decree tx show TXID another": false,
	} {
		if err := checkCommand(command); (err == nil) != right {
			t.Errorf("%s: %v", command, err)
		}
	}
}
