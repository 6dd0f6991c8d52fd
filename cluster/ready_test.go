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

// One node after the other restarts, and the next goes as soon as the last is ready: writes
// never wait for longer than a leader's fall takes, since who is ready has all that was
// written meanwhile.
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
				t.Errorf("%s is ready, and lacks what was written before it was asked", id)
			}
		}
		if refused == 0 {
			t.Error("all were ready at once: this shows nothing")
		}
	})
}

// A node is ready where a call can be carried out: alone, in a new cluster, and not where the
// leader can't be reached.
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
