package manual

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// An example is a runnable code block of a page: a shell block, or a Go block that is a whole
// program. A text or JSON block directly below it is its expected output. A comment directly above
// it changes how it runs:
//
//	<!-- test: skip -->                     do not run it
//	<!-- test: exit 3 -->                   expect this exit code instead of 0
//	<!-- test: background until COMMAND --> leave it running, and continue once COMMAND succeeds
type example struct {
	line      int
	directive string
	language  string
	code      string
	output    string // Empty if no output is shown.
	outputAt  int    // The offset of output in the Markdown file.
}

var exampleBlock = regexp.MustCompile("(?ms)^(?:<!-- test: ([^\n]*) -->\n)?```(sh|go)\n(.*?)^```\n(?:```(?:text|json)\n(.*?)^```\n)?")

func parseExamples(page string) []example {
	var examples []example
	for _, m := range exampleBlock.FindAllStringSubmatchIndex(page, -1) {
		group := func(n int) string { return page[max(m[2*n], 0):max(m[2*n+1], 0)] }
		e := example{
			line:      1 + strings.Count(page[:m[4]], "\n"),
			directive: group(1), language: group(2), code: group(3), output: group(4), outputAt: m[8],
		}
		if e.directive != "skip" && (e.language == "sh" || strings.HasPrefix(e.code, "package main\n")) {
			examples = append(examples, e)
		}
	}
	return examples
}

var uuid = regexp.MustCompile(`[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`)

// outputMatches compares real output with documented output. In shown, a UUID matches any UUID, "…"
// matches any text within a line, and a line with only "…" matches any number of lines.
func outputMatches(shown, got string) bool {
	var pattern strings.Builder
	for line := range strings.Lines(strings.TrimSpace(shown) + "\n") {
		if line == "…\n" {
			pattern.WriteString(`(?:.*\n)*`)
			continue
		}
		line = strings.ReplaceAll(regexp.QuoteMeta(line), "…", ".+")
		pattern.WriteString(uuid.ReplaceAllLiteralString(line, uuid.String()))
	}
	return regexp.MustCompile(`\A` + pattern.String() + `\z`).MatchString(strings.TrimSpace(got) + "\n")
}

// updatedOutput returns the real output, but keeps each line of shown that still matches, so
// that its placeholders survive.
func updatedOutput(shown, got string) string {
	old := strings.Split(shown, "\n")
	lines := strings.Split(strings.TrimSpace(got), "\n")
	for i, line := range lines {
		if at := slices.IndexFunc(old, func(o string) bool { return o != "…" && outputMatches(o, line) }); at >= 0 {
			lines[i] = old[at]
		}
	}
	return strings.Join(lines, "\n") + "\n"
}

func TestParseExamples(t *testing.T) {
	tier.From(t, tier.CI)
	page := "<!-- test: skip -->\n```sh\nmake\n```\n" +
		"<!-- test: exit 3 -->\n```sh\nfalse\n```\n```text\nfailed\n```\n" +
		"```go\nreturn err\n```\n" +
		"```sh\ntrue\n```\n\n```json\n{}\n```\n"
	want := []example{
		{line: 6, directive: "exit 3", language: "sh", code: "false\n", output: "failed\n", outputAt: strings.Index(page, "failed")},
		{line: 15, language: "sh", code: "true\n", outputAt: -1},
	}
	if got := parseExamples(page); !slices.Equal(got, want) {
		t.Errorf("got %+v\nwant %+v", got, want)
	}
}

func TestOutputMatches(t *testing.T) {
	tier.From(t, tier.CI)
	const a, b = "01a2af6b-92f0-73b0-a352-da7280f1decc", "01a2af6b-9316-73b0-9250-b9912ee91d6b"
	for _, c := range []struct {
		shown, got string
		want       bool
	}{
		{"txid " + a, "txid " + b, true},
		{"txid " + a, "txid none", false},
		{"… leads", "n2 leads\n", true},
		{"… leads", "error\nn2 leads", false},
		{"…\nretry yes\n…", "a\nb\nretry yes", true},
		{"…\nretry yes", "retry yes\ndamage", false},
		{"a.c", "abc", false},
	} {
		if got := outputMatches(c.shown, c.got); got != c.want {
			t.Errorf("outputMatches(%q, %q) = %v", c.shown, c.got, got)
		}
	}
	if got := updatedOutput("… leads\nold\n", "n2 leads\nnew"); got != "… leads\nnew\n" {
		t.Errorf("updatedOutput returned %q", got)
	}
}
