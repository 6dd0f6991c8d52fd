package databases

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"flag"
	"fmt"
	"os"
	"sync"
)

// TB is the part of testing.TB that this package uses.
type TB interface {
	Helper()
	Cleanup(func())
	Context() context.Context
	Failed() bool
	Errorf(format string, args ...any)
	Fatalf(format string, args ...any)
	Logf(format string, args ...any)
	Skipf(format string, args ...any)
}

// missingAdvice is printed by a test that cannot run, so that it never passes silently.
const missingAdvice = "run scripts/test-databases.sh, or make test-short to leave out the tests against databases"

// ForTest starts a server and closes it when the test ends. If the server's programs are missing,
// the test fails, or is skipped under -short.
func ForTest(t TB, e Engine, o Options) *Server {
	t.Helper()
	s, err := Start(t.Context(), e, o)
	skipOrFail(t, short(), err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the log of %s ends so:\n%s", e, s.Log())
		}
		if err := s.Close(); err != nil {
			t.Errorf("close %s: %v", e, err)
		}
	})
	return s
}

// Require fails the test, or skips it under -short, if the engines' programs are missing. Use it
// when the code under test starts its own servers.
func Require(t TB, engines ...Engine) {
	t.Helper()
	for _, e := range engines {
		_, err := findEngine(e, 0)
		skipOrFail(t, short(), err)
	}
}

// MySQLOrMariaDB returns the engine for tests that work with both. It is MariaDB unless
// DECREE_TEST_ENGINE is mysql, which scripts/databases-matrix.sh sets.
func MySQLOrMariaDB() Engine {
	if os.Getenv("DECREE_TEST_ENGINE") == "mysql" {
		return MySQL
	}
	return MariaDB
}

// short reports whether the test runs under go test -short.
func short() bool {
	f := flag.Lookup("test.short")
	return f != nil && f.Value.String() == "true"
}

// skipOrFail ends a test whose server could not be started. It skips the test only under -short,
// and only if a program is missing.
func skipOrFail(t TB, short bool, err error) {
	t.Helper()
	switch {
	case err == nil:
	case !errors.Is(err, ErrMissing):
		t.Fatalf("%v", err)
	case short:
		t.Skipf("%v; make test runs this test too", err)
	default:
		t.Fatalf("%v: %s", err, missingAdvice)
	}
}

// A test process shares one server of each engine among the tests that do not disrupt it. This is
// the package's only mutable global state; tests have no other way to share a server.
var (
	sharedMu sync.Mutex
	shared   = map[Engine]*Server{}
)

// Shared returns the test process's shared server for an engine, and starts it on first use. Tests
// must use their own databases (FreshDatabase), and must not kill or suspend the server. Run closes
// it. In a package without a TestMain, the guard does so when the process exits.
func Shared(t TB, e Engine) *Server {
	t.Helper()
	sharedMu.Lock()
	defer sharedMu.Unlock()
	s, ok := shared[e]
	if !ok {
		var err error
		s, err = Start(t.Context(), e, Options{})
		skipOrFail(t, short(), err)
		shared[e] = s
	}
	return s
}

// Run is for TestMain: it runs the tests and then closes the shared servers.
func Run(m interface{ Run() int }) int {
	code := m.Run()
	sharedMu.Lock()
	defer sharedMu.Unlock()
	for e, s := range shared {
		if err := s.Close(); err != nil {
			fmt.Fprintf(os.Stderr, "close %s: %v\n", e, err)
			code = max(code, 1)
		}
		delete(shared, e)
	}
	return code
}

// FreshDatabase creates an empty database with a unique name, and returns the name. The database
// exists until the server is closed.
func FreshDatabase(t TB, s *Server) string {
	t.Helper()
	var random [6]byte
	rand.Read(random[:])
	name := "test_" + hex.EncodeToString(random[:])
	if err := s.Create(t.Context(), name); err != nil {
		t.Fatalf("%v", err)
	}
	return name
}
