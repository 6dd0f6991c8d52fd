package cluster_test

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// Each node restarts as soon as the previous one is ready. A ready node has every earlier write, so no write
// waits for longer than a failover takes.
func TestRollingRestartWaitsForReadiness(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var js journals
		c := clustertest.New(t, clustertest.Options{Memory: true, FSM: js.make})
		written, refused := "", 0
		write := func() {
			written = fmt.Sprint(time.Now().UnixNano())
			began := time.Now()
			if c.Apply([]byte(written)); time.Since(began) > 3*time.Second {
				t.Errorf("a write took %s", time.Since(began))
			}
		}
		for _, id := range c.IDs() {
			c.Crash(id)
			for range 30 {
				write()
				time.Sleep(time.Second)
			}
			n := c.Start(id)
			poll.NoError(t, id+" to be ready", func() error {
				err := n.Ready(t.Context())
				if err != nil {
					refused++
					if !errors.Is(err, cluster.ErrCatchingUp) && !errors.Is(err, cluster.ErrNoLeader) {
						t.Errorf("%s: %v", id, err)
					}
				}
				return err
			})
			if !js.of(id).has(written) {
				t.Errorf("%s is ready but lacks an earlier write", id)
			}
		}
		if refused == 0 {
			t.Error("setup failed: every node was ready immediately")
		}
	})
}

// The nodes of a new cluster become ready, including a single node. A node that cannot reach the leader is
// not ready.
func TestReadyRequiresReachableLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var js journals
		for _, nodes := range []int{1, 3} {
			c := clustertest.New(t, clustertest.Options{Nodes: nodes, Memory: true, FSM: js.make})
			leader := c.WaitLeader().Status().ID
			for _, id := range c.IDs() {
				poll.Until(t, id+" is ready", func() bool { return c.Node(id).Ready(t.Context()) == nil })
			}
			if nodes == 1 {
				continue
			}
			away := others(c, leader)[0]
			c.Isolate(away)
			if err := c.Node(away).Ready(t.Context()); !errors.Is(err, cluster.ErrUnreachable) {
				t.Errorf("cut off: %v", err)
			}
			time.Sleep(10 * time.Second)
			if err := c.Node(away).Ready(t.Context()); !errors.Is(err, cluster.ErrNoLeader) {
				t.Errorf("cut off for long: %v", err)
			}
		}
	})
}
