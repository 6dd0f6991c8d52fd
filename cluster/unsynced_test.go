package cluster_test

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/cluster/clustertest"
)

// A follower is killed between writing an entry and syncing it. After its restart it makes a
// majority with the leader. The entry must then survive a power cut and the loss of the leader.
func TestRestartedFollowerSyncsBeforeItAcknowledges(t *testing.T) {
	// The seed decides what a kill does to the write in progress.
	for seed, tried := uint64(0), false; !tried; seed++ {
		synctest.Test(t, func(t *testing.T) {
			js := new(journals)
			c := clustertest.New(t, clustertest.Options{FSM: js.make, Memory: true, Seed: seed})
			c.Apply([]byte("before"))
			time.Sleep(time.Second)
			leader := c.WaitLeader()
			followers := slices.DeleteFunc(c.IDs(), func(id string) bool { return id == leader.Status().ID })
			killed, slow := followers[0], followers[1]

			c.Disk(killed).Hang()
			c.Disk(slow).Hang()
			pending := leader.Apply([]byte("decision"))
			synctest.Wait()
			c.Crash(killed)
			c.Disk(killed).Repair()
			if c.Disk(killed).Unsynced() == 0 {
				c.Disk(slow).Repair()
				return
			}
			c.Start(killed)
			if _, _, err := pending.Wait(t.Context()); err != nil {
				t.Fatal(err)
			}

			for _, id := range c.IDs() {
				c.Crash(id)
				c.Disk(id).PowerCut()
			}
			c.Disk(slow).Repair()
			if tried = c.Disk(slow).Last() < c.Disk(leader.Status().ID).Last(); !tried {
				return // The slow disk finished its write after all.
			}
			c.Start(killed)
			c.Start(slow)
			c.Apply([]byte("after"))
			if j := js.of(c.WaitLeader().Status().ID); !j.has("decision") {
				t.Errorf("seed %d: a committed entry was lost; the new leader has applied %q", seed, j.all())
			}
		})
	}
}
