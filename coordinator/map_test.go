package coordinator

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// The tables in DESIGN.md that follow a call through the code must be accurate and short. Each function must
// be in its file, and be called by the function before it. A description that starts with "From" names another
// caller for the row's first function: an earlier function if the name is in backticks, and otherwise
// something that is not checked.
func TestDesignTablesMatchTheCode(t *testing.T) {
	design, err := os.ReadFile("DESIGN.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, title := range []string{"From Submit to the decision", "From the decision to the receipt", "What a new leader does first"} {
		t.Run(title, func(t *testing.T) {
			_, section, _ := strings.Cut(string(design), "\n### "+title+"\n")
			section, _, _ = strings.Cut(section, "\n##")
			rows := regexp.MustCompile(`(?m)^\| \d+ \| (\S+) \| (.+?) \| (.+) \|$`).FindAllStringSubmatch(section, -1)
			if steps := regexp.MustCompile(`(?m)^\| \d`).FindAllString(section, -1); len(rows) == 0 || len(rows) != len(steps) {
				t.Fatalf("%d of %d steps can be read", len(rows), len(steps))
			}
			checkSteps(t, rows)
		})
	}
}

// checkSteps checks the rows of one table: file, functions, and what happens.
func checkSteps(t *testing.T, rows [][]string) {
	code := regexp.MustCompile("`(\\w+)`")
	by := regexp.MustCompile("^From (?:`(\\w+)`)?")
	files := map[string]map[string][]string{} // what each function calls, by file
	calls := map[string][]string{}            // what the earlier functions call
	caller := ""                              // the expected caller of the next function, if any
	for _, row := range rows {
		file := row[1]
		if files[file] == nil {
			files[file] = callsIn(t, file)
		}
		if how := by.FindStringSubmatch(row[3]); how != nil {
			caller = how[1]
		}
		for _, f := range code.FindAllStringSubmatch(row[2], -1) {
			name := f[1]
			called, ok := files[file][name]
			if !ok {
				t.Errorf("%s has no function %s", file, name)
			}
			if caller != "" && !slices.Contains(calls[caller], name) {
				t.Errorf("%s does not call %s of %s", caller, name, file)
			}
			calls[name] = append(calls[name], called...)
			caller = name
		}
	}
	if len(files) > 10 {
		t.Errorf("the table has %d files, want at most ten", len(files))
	}
}

// callsIn returns the names of what each function of a file calls.
func callsIn(t *testing.T, file string) map[string][]string {
	t.Helper()
	parsed, err := parser.ParseFile(token.NewFileSet(), filepath.Join("..", file), nil, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	calls := map[string][]string{}
	for _, d := range parsed.Decls {
		f, ok := d.(*ast.FuncDecl)
		if !ok {
			continue
		}
		called := calls[f.Name.Name]
		ast.Inspect(f, func(n ast.Node) bool {
			if call, ok := n.(*ast.CallExpr); ok {
				switch fun := call.Fun.(type) {
				case *ast.Ident:
					called = append(called, fun.Name)
				case *ast.SelectorExpr:
					called = append(called, fun.Sel.Name)
				}
			}
			return true
		})
		calls[f.Name.Name] = called
	}
	return calls
}
