package e2e

import (
	"syscall"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/clitest"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
)

// SIGTERM and SIGINT stop a node cleanly, with exit code 0.

func TestSignalsStopANode(t *testing.T) {
	t.Parallel()
	for _, sig := range []syscall.Signal{syscall.SIGTERM, syscall.SIGINT} {
		t.Run(sig.String(), func(t *testing.T) {
			s, err := localcluster.New(build(t, "failpoints"), t.TempDir())
			if err != nil {
				t.Fatal(err)
			}
			defer s.Close()
			c, err := s.StartCluster(localcluster.Config{Nodes: 1})
			if err == nil {
				_, _, err = c.AwaitLeader(t.Context(), 0, nil)
			}
			if err != nil {
				t.Fatalf("%v\n%s", err, s.Logs())
			}
			node := c.Nodes[0]
			if err := node.Signal(sig); err != nil {
				t.Fatal(err)
			}
			select {
			case <-node.Ended():
			case <-time.After(hangTimeout):
				t.Fatal("it does not stop")
			}
			if err := node.Err(); err != nil {
				t.Errorf("%v\n%s", err, s.Logs())
			}
			clitest.CheckPortsFree(t, node.Raft, node.Endpoint, node.HTTP)
		})
	}
}
