package manual

import (
	"os"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/harness/clitest"
	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestMain(m *testing.M) { os.Exit(clitest.Suite{M: m}.Run()) }

// build returns the path of the decree binary, which is compiled on first use.
func build(t testing.TB) string {
	t.Helper()
	tier.From(t, tier.CI)
	return testcluster.Binary(t, testcluster.Decree, testcluster.Release)
}
