package e2e

import (
	"syscall"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/clitest"
	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// SIGTERM and SIGINT stop a node cleanly, with exit code 0.

func TestSignalsStopANode(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	for _, sig := range []syscall.Signal{syscall.SIGTERM, syscall.SIGINT} {
		t.Run(sig.String(), func(t *testing.T) {
			node := testcluster.Leader(t, testcluster.Start(t, build(t, "failpoints"), localcluster.Config{Nodes: 1}))
			if err := node.Signal(sig); err != nil {
				t.Fatal(err)
			}
			select {
			case <-node.Ended():
			case <-time.After(hangTimeout):
				t.Fatal("it does not stop")
			}
			if err := node.Err(); err != nil {
				t.Error(err)
			}
			clitest.CheckPortsFree(t, node.Raft, node.Endpoint, node.HTTP)
		})
	}
}
