package manual

import (
	"io/fs"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

const errorsPage = "docs/reference/errors.md"

// The reasons and exit codes are constants, which a program cannot enumerate, so these patterns
// find them in the source.
var (
	reasonConstant = regexp.MustCompile(`\b([rR]eason[A-Z]\w*)\s*= "([A-Z_]+)"`)
	reasonLiteral  = regexp.MustCompile(`\bReason: +"([A-Z_]+)"`)
	reasonSentinel = regexp.MustCompile(`\b(Err\w+)\s*= Reason\("([A-Z_]+)"\)`)
	reasonCode     = regexp.MustCompile(`\bcodes\.(\w+), (?:apierr\.)?([rR]eason\w+)\b`)
	exitConstant   = regexp.MustCompile(`(?m)^\s*Exit[A-Z]\w*\s*= (\d+)`)
)

func TestErrorsPageListsEveryReason(t *testing.T) {
	tier.From(t, tier.CI)
	source := sourceBelow(t, "transport")
	rows := sectionRows(t, errorsPage, "Error reasons")

	var reasons []string
	byConstant := map[string]string{}
	for _, m := range reasonConstant.FindAllStringSubmatch(source, -1) {
		byConstant[m[1]] = m[2]
		if m[2] != "UNREACHABLE" { // A node reports it to clients as NOT_LEADER.
			reasons = append(reasons, m[2])
		}
	}
	for _, m := range reasonLiteral.FindAllStringSubmatch(source, -1) {
		reasons = append(reasons, m[1])
	}
	for _, m := range reasonSentinel.FindAllStringSubmatch(source, -1) {
		reasons = append(reasons, m[2])
		if row := rows[m[2]]; row != nil && row[2] != codeSpan(m[1]) {
			t.Errorf("%s: the Go error of %s is %s, not %s", errorsPage, m[2], m[1], row[2])
		}
	}
	checkListed(t, errorsPage, rows, reasons)

	// A reason can have several codes, and errors.md must name at least one of them.
	codeNamed := map[string]bool{}
	for _, m := range reasonCode.FindAllStringSubmatch(source, -1) {
		reason := byConstant[m[2]]
		if row := rows[reason]; row != nil {
			status := strings.ReplaceAll(row[1], "_", "")
			codeNamed[reason] = codeNamed[reason] || strings.Contains(status, codeSpan(strings.ToUpper(m[1])))
		}
	}
	if len(codeNamed) == 0 {
		t.Error("found no gRPC codes in the source")
	}
	for reason, named := range codeNamed {
		if !named {
			t.Errorf("%s: %s does not have the status %s", errorsPage, reason, rows[reason][1])
		}
	}
	for reason, row := range rows {
		if row[3] == "" || row[4] == "" {
			t.Errorf("%s: %s needs a meaning and advice", errorsPage, reason)
		}
	}
}

func TestErrorsPageListsEveryAbortReason(t *testing.T) {
	tier.From(t, tier.CI)
	rows := sectionRows(t, errorsPage, "Abort reasons")
	var codes []string
	for number := range decreev1.AbortCode_name {
		code := txn.ReasonCode(number) // the enums have the same numbers
		if code == txn.ReasonNone {
			continue
		}
		codes = append(codes, code.String())
		retry := txn.Reason{Code: code}.MayRetry()
		want := strconv.FormatBool(retry)
		if retry != (txn.Reason{Code: code, Retry: true}).MayRetry() {
			want = "Varies"
		}
		if row := rows[code.String()]; row != nil && row[1] != want {
			t.Errorf("%s: retry of %s is %s, not %s", errorsPage, code, want, row[1])
		}
	}
	checkListed(t, errorsPage, rows, codes)
}

func TestErrorsPageListsEveryKindOfDamage(t *testing.T) {
	tier.From(t, tier.CI)
	var kinds []string
	for number := range decreev1.Receipt_name {
		if receipt := txn.Receipt(number); receipt.Heuristic() { // the enums have the same numbers
			kinds = append(kinds, receipt.String())
		}
	}
	checkListed(t, errorsPage, sectionRows(t, errorsPage, "Damage"), kinds)
}

func TestErrorsPageListsEveryExitCode(t *testing.T) {
	tier.From(t, tier.CI)
	var codes []string
	for _, m := range exitConstant.FindAllStringSubmatch(sourceBelow(t, "cmd/internal/cli"), -1) {
		codes = append(codes, m[1])
	}
	checkListed(t, errorsPage, sectionRows(t, errorsPage, "Exit codes"), codes)
}

// sectionRows returns the table rows of one section of a page, keyed by their first cell.
func sectionRows(t *testing.T, page, heading string) map[string][]string {
	t.Helper()
	_, section, found := strings.Cut(readRepositoryFile(t, page), "\n## "+heading+"\n")
	if !found {
		t.Fatalf("%s has no section %q", page, heading)
	}
	section, _, _ = strings.Cut(section, "\n## ")
	rows := map[string][]string{}
	for _, row := range tableRows(section) {
		rows[strings.Trim(row[0], "`")] = row
	}
	return rows
}

// checkListed checks that a page has a row for every name, and no other rows.
func checkListed(t *testing.T, page string, rows map[string][]string, names []string) {
	t.Helper()
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		if rows[name] == nil {
			t.Errorf("%s does not list %q", page, name)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(rows)) {
		if !slices.Contains(names, name) {
			t.Errorf("%s lists %q, which was not found in the source", page, name)
		}
	}
}

// sourceBelow concatenates the Go files below a directory of the repository, except for tests.
func sourceBelow(t *testing.T, dir string) string {
	t.Helper()
	var source strings.Builder
	err := fs.WalkDir(os.DirFS(repository), dir, func(name string, _ fs.DirEntry, err error) error {
		if err == nil && strings.HasSuffix(name, ".go") && !strings.HasSuffix(name, "_test.go") {
			source.WriteString(readRepositoryFile(t, name))
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return source.String()
}
