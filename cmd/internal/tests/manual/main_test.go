package manual

import (
	"os"
	"sync"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/harness/clitest"
	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
)

func TestMain(m *testing.M) { os.Exit(clitest.Suite{M: m, Dir: &buildDir}.Run()) }

var (
	buildDir  string // set once by TestMain
	buildOnce = sync.OnceValues(func() (string, error) { return testcluster.Build(buildDir) })
)

// long skips the test under -short.
func long(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("it runs servers as processes")
	}
}

// build returns the path of the decree binary, which is compiled on first use.
func build(t testing.TB) string {
	t.Helper()
	long(t)
	path, err := buildOnce()
	if err != nil {
		t.Fatal(err)
	}
	return path
}
