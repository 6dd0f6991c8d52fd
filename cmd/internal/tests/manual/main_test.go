package manual

import (
	"os"
	"sync"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/harness/clitest"
	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestMain(m *testing.M) { os.Exit(clitest.Suite{M: m, Dir: &buildDir}.Run()) }

var (
	buildDir  string // set once by TestMain
	buildOnce = sync.OnceValues(func() (string, error) { return testcluster.Build(buildDir) })
)

// build returns the path of the decree binary, which is compiled on first use.
func build(t testing.TB) string {
	t.Helper()
	tier.From(t, tier.CI)
	path, err := buildOnce()
	if err != nil {
		t.Fatal(err)
	}
	return path
}
