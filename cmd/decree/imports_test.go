package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// These tests check that imports between our packages follow importRules, and that the top
// directory has only the expected entries. They parse every source file, regardless of build tags,
// because the go command caches its package lists.

const module = "github.com/decree-tx/decree"

// importRule lists the packages of this module that some packages may import. Patterns are relative
// to the module: "/..." matches a tree, and "*" matches one path element. The first rule that
// matches a package applies.
type importRule struct {
	packages string
	imports  string // separated by spaces
}

var importRules = []importRule{
	// Servers and clients share the mapping from a txid to its group.
	{"fsm/group", ""},
	{"fsm/txn", "fsm/group"},
	{"fsm/txn/txntest", "fsm/txn"},
	{"fsm/support/async", ""},
	{"fsm/fsmpb", ""},
	{"fsm/support/failpoints", ""},
	{"fsm/support/filewatch", ""},
	{"cluster/internal/raftwal", ""},
	{"cluster/internal/storage/...", "cluster/internal/raftwal fsm/support/filewatch"},
	{"cluster", "cluster/internal/storage"},
	// Every participant server shares the server side of the CallMany stream.
	{"transport/api/decree/participant/callmany", "transport/api/decree/participant/v1 transport/api/decree/window"},
	{"transport/api/decree/submitmany", "transport/api/decree/v1 transport/internal/grpcerr"},
	{"transport/api/...", ""},
	{"fsm/internal/history", "fsm/txn fsm/support/failpoints fsm/support/filewatch"},
	{"fsm", "fsm/txn fsm/support/failpoints fsm/group fsm/fsmpb fsm/internal/history"},
	{"participants", "fsm/txn fsm/group participants/input"},
	{"participants/marker", "fsm/txn"},
	// Every API parses user input with this package.
	{"participants/input", ""},
	// Both SQL drivers share the payload format, and the SDK shares their lexers.
	{"participants/statements", "participants/input fsm/txn"},
	// This package has the code that both SQL drivers share.
	{"participants/sqldriver", "participants/statements participants participants/marker fsm/txn"},
	// Each driver shares its error table with the library for applications.
	{"participants/postgres/pgerr", ""},
	{"participants/mysql/mysqlerr", ""},
	{"participants/postgres", "participants/postgres/pgerr participants participants/input participants/internal/rowhint participants/marker participants/sqldriver participants/statements fsm/txn"},
	{"participants/mysql", "participants/mysql/mysqlerr participants participants/input participants/internal/rowhint participants/marker participants/sqldriver participants/statements fsm/txn"},
	{"participants/loopback/...", ""},
	{"participants/participanttest/poll", ""},
	{"participants/participanttest/testseed", ""},
	{"participants/participanttest/tier", ""},
	{"participants/participanttest/transcript", ""},
	// Commands start throwaway servers too.
	{"participants/participanttest/databases", "participants/loopback/ports"},
	{"participants/participanttest/brokers", "participants/loopback/ports participants/participanttest/transcript"},
	{"participants/participanttest/proxy", "participants/participanttest"},
	{"participants/participanttest/stub", "participants"},
	{"participants/internal/differential", ""},
	{"participants/internal/oauth", "participants participants/http"},
	{"participants/internal/rowhint", "participants participants/statements"},
	{"participants/xa", "participants participants/input"},
	{"participants/message", "participants participants/http participants/internal/oauth participants/input participants/remote fsm/txn participants/loopback"},
	// This package has both the client and the server.
	{"participants/grpc", "participants participants/input participants/remote fsm/txn transport/api/decree/participant/... transport/api/decree/window participants/loopback"},
	{"participants/http", "participants participants/input participants/remote fsm/txn participants/loopback"},
	// The service driver uses the HTTP driver's client.
	{"participants/service", "participants participants/internal/oauth participants/input participants/http participants/remote fsm/txn"},
	{"participants/*", "participants participants/input fsm/txn"},
	{"coordinator", "fsm/txn fsm/support/failpoints participants coordinator/meter coordinator/internal/..."},
	{"coordinator/internal/commitcheck/rules", "fsm/txn participants"},
	{"coordinator/internal/recovery", "fsm/txn participants"},
	{"coordinator/internal/drive", "fsm/txn"},
	{"coordinator/internal/prepare", "fsm/txn participants coordinator/internal/drive coordinator/internal/prepare/* coordinator/internal/readhold"},
	{"coordinator/internal/prepare/batching", "fsm/txn participants coordinator/internal/drive coordinator/internal/prepare/admission"},
	{"coordinator/internal/delivery", "fsm/txn coordinator/internal/prepare/admission"},
	// The leader's jobs. None may import coordinator, drive or prepare, so none can reach the term's lock or a drive.
	{"coordinator/meter", "fsm/txn participants"},
	{"coordinator/internal/leader", "fsm/txn participants coordinator/meter coordinator/internal/delivery"},
	{"coordinator/internal/drivers", "fsm/txn participants coordinator/meter coordinator/internal/leader"},
	{"coordinator/internal/templates", "fsm/txn participants coordinator/internal/leader coordinator/internal/drivers"},
	{"coordinator/internal/fitness", "fsm/txn participants coordinator/internal/leader coordinator/internal/drivers"},
	{"coordinator/internal/commitcheck", "fsm/txn participants coordinator/internal/leader coordinator/internal/drivers coordinator/internal/commitcheck/rules"},
	{"coordinator/internal/reads", "fsm/txn participants coordinator/internal/leader coordinator/internal/drivers coordinator/internal/readhold"},
	{"coordinator/internal/xarecovery", "fsm/txn participants coordinator/internal/leader coordinator/internal/commitcheck coordinator/internal/recovery"},
	{"coordinator/internal/reconcile", "fsm/txn fsm/support/failpoints participants coordinator/internal/leader coordinator/internal/drivers coordinator/internal/delivery coordinator/internal/commitcheck coordinator/internal/commitcheck/rules coordinator/internal/xarecovery coordinator/internal/recovery"},
	{"coordinator/internal/stuck", "fsm/txn participants coordinator/internal/leader coordinator/internal/drivers coordinator/internal/delivery coordinator/internal/xarecovery"},
	{"coordinator/internal/maintenance", "fsm/txn participants coordinator/internal/leader coordinator/internal/drivers coordinator/internal/delivery coordinator/internal/fitness coordinator/internal/commitcheck coordinator/internal/commitcheck/rules coordinator/internal/reconcile"},
	{"coordinator/internal/coordinatortest", "coordinator coordinator/meter coordinator/internal/leader coordinator/internal/commitcheck/rules cluster/clustertest fsm/txn fsm/group participants participants/participanttest participants/service participants/xa"},
	{"coordinator/internal/...", "fsm/txn"},
	{"coordinator/node", "coordinator coordinator/internal/commitcheck/rules cluster fsm fsm/txn fsm/group participants"},
	{"cluster/clustertest", "cluster cluster/internal/storage"},
	// The simulator, chaos and the bank share one history format.
	{"coordinator/linearizability", ""},
	{"coordinator/sim", "participants/xa coordinator/meter coordinator/linearizability coordinator/node coordinator cluster cluster/clustertest fsm fsm/txn participants participants/participanttest"},
	{"transport", "coordinator cluster fsm fsm/txn participants participants/input transport/api/... transport/certs transport/access transport/operatortoken transport/troubles transport/internal/... fsm/group"},
	{"transport/internal/apierr", "cluster coordinator fsm fsm/txn participants transport/api/... transport/internal/apijson transport/internal/grpcerr"},
	{"transport/internal/apijson", "transport/api/... participants/input"},
	{"transport/internal/apireq", "fsm/txn transport/api/... transport/internal/apierr"},
	{"transport/internal/auth", "coordinator fsm fsm/txn participants participants/statements transport/access transport/api/... transport/certs transport/operatortoken transport/internal/apierr transport/internal/apijson transport/internal/apireq transport/internal/portmux"},
	{"transport/internal/budget", ""},
	// A forwarded call names its caller, whom auth has identified.
	{"transport/internal/forward", "cluster coordinator transport/api/... transport/certs transport/internal/apierr transport/internal/apireq transport/internal/auth transport/internal/grpcerr"},
	{"transport/internal/deadlock", "transport/api/... fsm/txn"},
	{"transport/internal/grpcerr", ""},
	// The HTTP API authenticates a request, and reserves its memory, before it reads the body.
	{"transport/internal/httpapi", "cluster participants/input transport/api/... transport/internal/apierr transport/internal/apijson transport/internal/apireq transport/internal/auth transport/internal/limits"},
	{"transport/internal/limits", "coordinator fsm/txn transport/api/... transport/certs transport/internal/apierr transport/internal/apijson transport/internal/apireq transport/internal/budget transport/internal/portmux"},
	{"transport/internal/portmux", "transport/internal/budget"},
	{"transport/internal/requeststats", "transport/api/..."},
	// The web UI and the command line share their descriptions of problems.
	{"transport/troubles", "participants transport/api/... transport/internal/deadlock transport/internal/requeststats"},
	// Nodes and applications share the handling of certificates.
	{"transport/certs", "participants/input"},
	{"transport/access", "transport/certs participants/input"},
	{"transport/operatortoken", ""},
	{"transport/client", "transport/api/... transport/certs transport/operatortoken transport/internal/deadlock transport/internal/grpcerr fsm/group fsm/txn participants/input"},
	{"transport/client/clienttest", "transport/client transport/api/..."},
	{"transport/branch", "transport/api/..."},
	{"transport/branch/internal/sqlbranch", "transport/branch"},
	{"transport/branch/internal/sqlblock", "participants/statements transport/branch/internal/sqlbranch transport/client transport/api/..."},
	{"transport/branch/decreepg", "participants/postgres/pgerr transport/branch transport/branch/internal/... transport/client transport/api/... participants/marker"},
	{"transport/branch/decreesql", "participants/mysql/mysqlerr transport/branch transport/branch/internal/... transport/client transport/api/... participants/marker"},
	{"transport/branch/decreegorm", "transport/branch/decreesql transport/client"},
	// decreepg and decreesql share this test suite.
	{"transport/branch/branchtest", "transport/branch transport/api/... participants participants/grpc participants/marker participants/participanttest participants/participanttest/databases fsm/txn"},
	// Aliases of packages that have moved.
	{"transport/web", ""},
	{"transport/examples/consumer", "transport/client"},
	{"transport/examples/tutorial", "transport/client transport/branch/decreesql"},
	// Load, bank and chaos reach a cluster as a user would.
	{"cmd/internal/testcerts", "transport/certs transport/client"},
	{"cmd/internal/localcluster", "transport/client transport/api/... participants/loopback/ports participants/participanttest/poll cmd/internal/testcerts"},
	{"cmd/internal/sqlaccounts", "transport/api/... participants/marker participants/statements participants/participanttest/databases cmd/internal/localcluster"},
	{"cmd/internal/bench", "transport/client transport/api/... participants/participanttest/databases cmd/internal/bench/* cmd/internal/localcluster cmd/internal/sqlaccounts cmd/internal/testcerts"},
	{"cmd/internal/bench/trivial", "participants"},
	{"cmd/internal/harness/testcluster", "transport/client transport/api/... cmd/internal/localcluster"},
	{"cmd/internal/harness/clitest", "participants/loopback/ports"},
	{"cmd/internal/harness/faults", "cmd/internal/localcluster"},
	{"cmd/internal/harness/bank", "cmd/internal/localcluster cmd/internal/sqlaccounts transport/client transport/branch transport/api/... participants participants/kv participants/marker participants/participanttest/databases coordinator/linearizability"},
	{"cmd/internal/harness/demo", "transport/client transport/api/... cmd/internal/harness/bank cmd/internal/harness/testcluster cmd/internal/localcluster"},
	{"cmd/internal/harness/banktest", "transport/client transport/api/... participants participants/loopback/ports participants/participanttest/databases coordinator/linearizability cmd/internal/..."},
	{"cmd/internal/harness/chaos", "transport/client transport/api/... participants participants/grpc participants/sim coordinator/linearizability cmd/internal/..."},
	{"scripts/openapi", "transport/api/..."},
	{"scripts/testreport", ""},
	{"cmd/internal/harness/...", libraries + " cmd/internal/harness/... cmd/internal/localcluster cmd/internal/testcerts"},
	{"cmd/internal/tests/...", libraries + " cmd/internal/harness/..."},
	// This package is public. It is under cmd because it runs the same servers as the binary.
	{"cmd/embedded", libraries + " cmd/internal/*"},
	{"cmd/decree", "cmd/internal/commands cmd/internal/cli cmd/internal/threads"},
	{"cmd/decree-lab", "cmd/internal/harness/... cmd/internal/cli cmd/internal/localcluster cmd/internal/participantserver participants/participanttest/databases"},
	{"cmd/internal/commands", "cmd/internal/commands/* cmd/internal/cli cmd/internal/daemon cmd/internal/drivers transport/api/... transport/client"},
	// Command groups share code through cli and the packages below, never through each other.
	{"cmd/internal/commands/bench", libraries + " cmd/internal/* cmd/internal/bench/*"},
	{"cmd/internal/commands/*", libraries + " cmd/internal/*"},
	{"cmd/internal/cli", "cmd/internal/config cmd/internal/logs cmd/internal/version participants/input transport transport/api/... transport/certs transport/client transport/operatortoken transport/troubles"},
	{"cmd/internal/*", libraries + " cmd/internal/*"},
}

// libraries matches every package outside cmd and scripts.
const libraries = "cluster/... coordinator/... fsm/... participants/... transport/..."

// importerRules name the only packages that may import some others. They apply in addition to
// importRules, so that a wide pattern there cannot lift them.
var importerRules = []struct {
	packages  string
	importers string // separated by spaces
}{
	{"coordinator/internal/coordinatortest", ""}, // only tests
	{"cmd/internal/harness/...", "cmd/internal/harness/... cmd/internal/tests/... cmd/decree-lab"},
	// In the decree binary, only the benchmark starts processes and databases.
	{"cmd/internal/bench/...", "cmd/internal/bench cmd/internal/commands/bench"},
	{"cmd/internal/localcluster", "cmd/internal/bench cmd/internal/sqlaccounts cmd/internal/harness/... cmd/internal/tests/... cmd/decree-lab"},
	{"cmd/internal/sqlaccounts", "cmd/internal/bench cmd/internal/harness/... cmd/internal/tests/..."},
	{"cmd/internal/commands", "cmd/decree"},
	{"cmd/internal/commands/*", "cmd/internal/commands"},
	{"cmd/internal/cli", "cmd/decree cmd/decree-lab cmd/internal/commands/... cmd/internal/participantserver"},
}

// standardOnly lists the packages of the pure protocol, which may not import third-party modules.
var standardOnly = []string{"fsm/txn", "coordinator/internal/drive"}

// The top directory must contain topDirs. It may also contain topFiles, the build outputs in
// topOutputs, and any name that starts with a dot.
var (
	topDirs    = []string{"cluster", "cmd", "coordinator", "docs", "fsm", "participants", "scripts", "transport"}
	topFiles   = []string{"CHANGELOG.md", "CONTRIBUTING.md", "Dockerfile", "LICENSE", "LICENSE.md", "LICENSE.txt", "Makefile", "NOTICE", "README.md", "compose.yaml", "go.mod", "go.sum"}
	topOutputs = []string{"bin", "data", "*.test", "*.prof"}
)

func TestLayout(t *testing.T) {
	root := os.DirFS(filepath.Join("..", ".."))
	for _, complaint := range append(checkImports(t, root), checkTop(t, root)...) {
		t.Error(complaint)
	}
}

// This test breaks each rule in a synthetic tree, to show that TestLayout would detect it.
func TestLayoutCheckerDetectsViolations(t *testing.T) {
	file := func(imports ...string) string {
		var b strings.Builder
		b.WriteString("package x\n")
		for _, i := range imports {
			fmt.Fprintf(&b, "import _ %q\n", i)
		}
		return b.String()
	}
	tests := []struct {
		name, path, content string
		want                string // in the one complaint; empty for none
	}{
		{"an allowed import", "fsm/a.go", file("fmt", module+"/fsm/txn", "github.com/hashicorp/raft"), ""},
		{"cluster imports the state machine", "cluster/a.go", file(module + "/fsm"), "cluster may not import fsm"},
		{"behind a build tag", "cluster/a.go", "//go:build never\n\n" + file(module+"/fsm"), "cluster may not import fsm"},
		{"test files are exempt", "cluster/a_test.go", file(module + "/fsm"), ""},
		{"the SDK pulls in the server", "transport/client/a.go", file(module + "/transport"), "transport/client may not import transport"},
		{"a tree is not its parent", "transport/client/a.go", file(module + "/transport/api/decree/v1"), ""},
		{"a driver uses another", "participants/kv/a.go", file(module + "/participants/sim"), "participants/kv may not import participants/sim"},
		{"the bank bypasses the SDK", "cmd/internal/harness/bank/a.go", file(module + "/coordinator"), "cmd/internal/harness/bank may not import coordinator"},
		{"main imports a server package", "cmd/decree/a.go", file(module + "/coordinator/node"), "cmd/decree may not import coordinator/node"},
		{"a command group imports the product", "cmd/internal/commands/server/a.go", file(module + "/coordinator/node"), ""},
		{"a command group imports another", "cmd/internal/commands/tx/a.go", file(module + "/cmd/internal/commands/cluster"), "cmd/internal/commands/tx may not import cmd/internal/commands/cluster"},
		{"a command group imports the root", "cmd/internal/commands/tx/a.go", file(module + "/cmd/internal/commands"), "cmd/internal/commands/tx may not import cmd/internal/commands"},
		{"the lab imports the harness", "cmd/decree-lab/a.go", file(module + "/cmd/internal/harness/bank"), ""},
		{"a command group imports the harness", "cmd/internal/commands/bench/a.go", file(module + "/cmd/internal/harness/bank"), "cmd/internal/commands/bench may not import cmd/internal/harness/bank"},
		{"a server package starts processes", "cmd/internal/daemon/a.go", file(module + "/cmd/internal/localcluster"), "cmd/internal/daemon may not import cmd/internal/localcluster"},
		{"a server package imports the harness", "cmd/internal/daemon/a.go", file(module + "/cmd/internal/harness"), "cmd/internal/daemon may not import cmd/internal/harness"},
		{"the harness imports a command group", "cmd/internal/harness/chaos/a.go", file(module + "/cmd/internal/commands/tx"), "cmd/internal/harness/chaos may not import cmd/internal/commands/tx"},
		{"cli imports a test package", "cmd/internal/cli/a.go", file(module + "/participants/participanttest/databases"), "cmd/internal/cli may not import participants/participanttest/databases"},
		{"a job imports the term", "coordinator/internal/reconcile/a.go", file(module + "/coordinator"), "coordinator/internal/reconcile may not import coordinator"},
		{"a job imports the drive", "coordinator/internal/stuck/a.go", file(module + "/coordinator/internal/drive"), "may not import coordinator/internal/drive"},
		{"the state machine imports the drive", "fsm/txn/a.go", file(module + "/coordinator/internal/drive"), "fsm/txn may not import"},
		{"a package without a rule", "coordinator/extra/a.go", file("fmt"), "coordinator/extra has no rule"},
		{"the core leaves the standard library", "fsm/txn/a.go", file("github.com/google/uuid"), "fsm/txn may import the standard library only"},
		{"the drive leaves the standard library", "coordinator/internal/drive/a.go", file("github.com/google/uuid"), "coordinator/internal/drive may import the standard library only"},
		{"a module of its own", "scripts/tool/a.go", file(module + "/fsm"), ""},
		{"a file at the top", "notes.txt", "", "notes.txt does not belong"},
		{"a directory at the top", "pkg/a.txt", "", "pkg does not belong"},
		{"a license at the top", "LICENSE", "", ""},
		{"a dotfile at the top", ".editorconfig", "", ""},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			dir := t.TempDir()
			for _, top := range topDirs {
				mustWrite(t, filepath.Join(dir, top, ".keep"), "")
			}
			mustWrite(t, filepath.Join(dir, "scripts/tool/go.mod"), "module example.com/tool\n")
			mustWrite(t, filepath.Join(dir, filepath.FromSlash(tt.path)), tt.content)
			root := os.DirFS(dir)
			got := strings.Join(append(checkImports(t, root), checkTop(t, root)...), "\n")
			switch {
			case tt.want == "" && got != "":
				t.Errorf("complained: %s", got)
			case !strings.Contains(got, tt.want):
				t.Errorf("complaint %q, want %q in it", got, tt.want)
			}
		})
	}

	t.Run("a directory is missing", func(t *testing.T) {
		got := strings.Join(checkTop(t, os.DirFS(t.TempDir())), "\n")
		for _, dir := range topDirs {
			if !strings.Contains(got, dir+"/ is missing") {
				t.Errorf("no complaint about %s/ in %q", dir, got)
			}
		}
	})
}

// A job that needs more from the term should ask for something else instead.
func TestJobsAskLittleOfTheTerm(t *testing.T) {
	const maxMethods = 8
	files, err := filepath.Glob("../../coordinator/internal/*/*.go")
	if err != nil {
		t.Fatal(err)
	}
	found := 0
	for _, name := range files {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for node := range ast.Preorder(file) {
			spec, ok := node.(*ast.TypeSpec)
			if !ok || spec.Name.Name != "Term" {
				continue
			}
			found++
			term, ok := spec.Type.(*ast.InterfaceType)
			if !ok || len(term.Methods.List) > maxMethods || slices.ContainsFunc(term.Methods.List, func(m *ast.Field) bool { return m.Names == nil }) {
				t.Errorf("%s: Term must be an interface that has at most %d methods and embeds no other", name, maxMethods)
			}
		}
	}
	if found == 0 {
		t.Error("no job declares a Term")
	}
}

// The SDKs may depend on the OpenTelemetry API, but not on its SDK or exporters, Prometheus, Raft
// or GORM.
func TestSDKsAreLight(t *testing.T) {
	tier.From(t, tier.CI)
	out, err := exec.Command("go", "list", "-deps", "../../transport/client", "../../transport/branch", "../../transport/branch/decreesql").CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	if !strings.Contains(string(out), "go.opentelemetry.io/otel/trace") {
		t.Error("the SDKs do not import the tracing API")
	}
	for _, heavy := range []string{"go.opentelemetry.io/otel/sdk", "go.opentelemetry.io/otel/exporters", "github.com/prometheus/", "github.com/hashicorp/raft", "gorm.io/"} {
		if strings.Contains(string(out), heavy) {
			t.Errorf("the SDKs pull in %s", heavy)
		}
	}
}

// The server may link a test package only for a documented command, with or without failpoints.
func TestServerHasNoTestMachinery(t *testing.T) {
	tier.From(t, tier.CI)
	needed := []string{
		"cmd/internal/localcluster",              // the nodes of "decree bench"
		"cmd/internal/testcerts",                 // the certificates of "decree dev --tls"
		"participants/participanttest",           // the checks of "decree participant test"
		"participants/participanttest/databases", // the servers of "decree bench --participants postgres"
		"participants/participanttest/poll",      // "decree bench" and "decree participant test" wait with it
	}
	// The conformance suite's public API takes a *testing.T. Raft and Pebble import testing too.
	const usesTesting = "participants/participanttest"
	for _, tags := range []string{"", "failpoints"} {
		out, err := exec.Command("go", "list", "-deps", "-tags="+tags, "-f", `{{.ImportPath}} {{join .Imports " "}}`, ".").CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		var linked []string
		for line := range strings.Lines(string(out)) {
			p, imports, _ := strings.Cut(line, " ")
			ours, isOurs := strings.CutPrefix(p, module+"/")
			if !isOurs {
				continue
			}
			if isTestMachinery(ours) || strings.HasPrefix(path.Base(ours), "test") ||
				slices.Contains([]string{"cmd/internal/localcluster", "coordinator/sim", "coordinator/linearizability"}, ours) {
				linked = append(linked, ours)
			}
			for imported := range strings.FieldsSeq(imports) {
				if ours != usesTesting && (matches("testing/...", imported) || imported == "net/http/httptest") {
					t.Errorf("with the tags %q, cmd/decree links %s, which imports %s", tags, ours, imported)
				}
			}
		}
		if slices.Sort(linked); !slices.Equal(linked, needed) {
			t.Errorf("with the tags %q, cmd/decree links the test packages %v, want only %v; use the others from cmd/decree-lab", tags, linked, needed)
		}
	}
}

// checkImports reads every Go file that is not a test and reports the imports
// that the rules forbid.
func checkImports(t *testing.T, root fs.FS) []string {
	t.Helper()
	var complaints []string
	err := fs.WalkDir(root, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() {
			return enter(root, name)
		}
		if path.Ext(name) != ".go" || strings.HasSuffix(name, "_test.go") {
			return nil
		}
		imports, err := importsOf(root, name)
		if err != nil {
			return err
		}
		complaints = append(complaints, checkFile(name, imports)...)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return complaints
}

// enter skips directories without code of this module: hidden directories, test data, build outputs
// and nested modules.
func enter(root fs.FS, dir string) error {
	if dir == "." {
		return nil
	}
	base := path.Base(dir)
	if strings.HasPrefix(base, ".") || base == "testdata" || slices.Contains(topOutputs, dir) {
		return fs.SkipDir
	}
	if _, err := fs.Stat(root, path.Join(dir, "go.mod")); err == nil {
		return fs.SkipDir
	}
	return nil
}

func importsOf(root fs.FS, name string) ([]string, error) {
	source, err := fs.ReadFile(root, name)
	if err != nil {
		return nil, err
	}
	file, err := parser.ParseFile(token.NewFileSet(), name, source, parser.ImportsOnly)
	if err != nil {
		return nil, err
	}
	var imports []string
	for _, spec := range file.Imports {
		p, err := strconv.Unquote(spec.Path.Value)
		if err != nil {
			return nil, err
		}
		imports = append(imports, p)
	}
	return imports, nil
}

// checkFile reports the imports of one file that break the rules.
func checkFile(name string, imports []string) []string {
	dir := path.Dir(name)
	i := slices.IndexFunc(importRules, func(r importRule) bool { return matches(r.packages, dir) })
	if i < 0 {
		return []string{fmt.Sprintf("%s: package %s has no rule in importRules", name, dir)}
	}
	allowed := strings.Fields(importRules[i].imports)
	var complaints []string
	for _, imported := range imports {
		ours, isOurs := strings.CutPrefix(imported, module+"/")
		switch {
		case ours == "fsm/support/async" && !slices.Contains(standardOnly, dir): // any package but the protocol may wait
		case matchesAny([]string{"participants/participanttest/poll", "participants/participanttest/tier"}, ours) && isTestMachinery(dir):
		case isOurs && (!matchesAny(allowed, ours) || !mayBeImportedBy(ours, dir)):
			complaints = append(complaints, fmt.Sprintf("%s: %s may not import %s", name, dir, ours))
		case slices.Contains(standardOnly, dir) && !isOurs && strings.Contains(strings.Split(imported, "/")[0], "."):
			complaints = append(complaints, fmt.Sprintf("%s: %s may import the standard library only, not %s", name, dir, imported))
		}
	}
	return complaints
}

// mayBeImportedBy reports whether importerRules let the package in dir import p.
func mayBeImportedBy(p, dir string) bool {
	for _, r := range importerRules {
		if matches(r.packages, p) && !matchesAny(strings.Fields(r.importers), dir) {
			return false
		}
	}
	return true
}

func matchesAny(patterns []string, p string) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool { return matches(pattern, p) })
}

// isTestMachinery reports whether a package exists to test decree, although its files are not
// _test.go files.
func isTestMachinery(dir string) bool {
	return matches("cmd/internal/harness/...", dir) || matches("cmd/internal/tests/...", dir) || matches("participants/participanttest/...", dir) || strings.HasSuffix(dir, "test")
}

// matches reports whether the package path p fits the pattern.
func matches(pattern, p string) bool {
	if tree, ok := strings.CutSuffix(pattern, "/..."); ok {
		return p == tree || strings.HasPrefix(p, tree+"/")
	}
	ok, err := path.Match(pattern, p)
	return ok && err == nil
}

// checkTop reports missing and unexpected entries in the top directory.
func checkTop(t *testing.T, root fs.FS) []string {
	t.Helper()
	entries, err := fs.ReadDir(root, ".")
	if err != nil {
		t.Fatal(err)
	}
	var complaints []string
	present := map[string]bool{}
	for _, e := range entries {
		name := e.Name()
		present[name] = e.IsDir()
		known := topFiles
		if e.IsDir() {
			known = topDirs
		}
		isOutput := slices.ContainsFunc(topOutputs, func(p string) bool { return matches(p, name) })
		if !strings.HasPrefix(name, ".") && !slices.Contains(known, name) && !isOutput {
			complaints = append(complaints, name+" does not belong at the top of the tree")
		}
	}
	for _, dir := range topDirs {
		if !present[dir] {
			complaints = append(complaints, dir+"/ is missing at the top of the tree")
		}
	}
	return complaints
}

func mustWrite(t *testing.T, name, content string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(name, []byte(content), 0o644); err != nil {
		t.Fatal(err)
	}
}
