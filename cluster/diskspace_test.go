package cluster_test

// These tests simulate a full disk. They check the low-disk state, the log's reserve, the limit on snapshots
// and the leadership transfer. No node exits in any of them.

import (
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
)

const (
	capacity = 1000 // bytes of a small disk
	headroom = 100
	reserve  = 200
)

// smallDisk is an in-memory disk whose space another process can use up.
type smallDisk struct {
	*clustertest.Disk

	mu        sync.Mutex
	others    int64 // guarded by mu: bytes used by other processes
	reserved  int64 // guarded by mu
	failing   error // guarded by mu: returned by Free and Reserved
	noReserve bool  // set before the node starts: Reserve is unsupported
	open      cluster.Store
}

func (d *smallDisk) fill(others int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.others = others
}

func (d *smallDisk) fail(err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.failing = err
}

func (d *smallDisk) Open(log hclog.Logger) (cluster.Store, error) {
	store, err := d.Disk.Open(log)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.open = store
	return store, err
}

// snapshots returns the number of snapshots on the disk.
func (d *smallDisk) snapshots(t *testing.T) int {
	t.Helper()
	d.mu.Lock()
	defer d.mu.Unlock()
	list, err := d.open.Snapshots().List()
	if err != nil {
		t.Fatal(err)
	}
	return len(list)
}

func (d *smallDisk) Free() (int64, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return max(0, capacity-d.others-d.reserved), d.failing
}

func (d *smallDisk) Cost(bytes int64) int64 { return bytes }

func (d *smallDisk) Reserved() (int64, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.reserved, d.failing
}

func (d *smallDisk) Reserve(bytes int64) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.failing != nil || d.noReserve {
		return errors.ErrUnsupported
	}
	d.reserved = max(d.reserved, bytes)
	return nil
}

// grow simulates the log using part of its reserve.
func (d *smallDisk) grow(bytes int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.reserved -= bytes
	d.others += bytes
}

// onSmallDisks starts nodes on small disks, in virtual time.
func onSmallDisks(t *testing.T, nodes int) (*clustertest.Cluster, map[string]*smallDisk) {
	t.Helper()
	var js journals
	disks := make(map[string]*smallDisk)
	c := clustertest.New(t, clustertest.Options{
		Nodes: nodes, FSM: js.make, Memory: true,
		Configure: func(cfg *cluster.Config) {
			if disks[cfg.ID] == nil {
				disks[cfg.ID] = &smallDisk{Disk: cfg.Storage.(*clustertest.Disk)}
			}
			cfg.Storage = disks[cfg.ID]
			cfg.DiskHeadroom, cfg.DiskReserve = headroom, reserve
			cfg.SnapshotThreshold, cfg.SnapshotInterval = 10, time.Second
		},
	})
	c.Apply([]byte("the first"))
	return c, disks
}

func TestLowDiskStateHasHysteresis(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, disks := onSmallDisks(t, 1)
		for _, step := range []struct {
			what   string
			others int64
			want   cluster.Disk
		}{
			{"an empty disk", 0, cluster.Disk{Free: 800, Reserve: 200}},
			{"exactly the headroom", 700, cluster.Disk{Free: 100, Reserve: 200}},
			{"below the headroom", 701, cluster.Disk{Free: 99, Reserve: 200, Low: true}},
			{"still low just above the headroom", 676, cluster.Disk{Free: 124, Reserve: 200, Low: true}},
			{"recovered at a quarter above the headroom", 675, cluster.Disk{Free: 125, Reserve: 200}},
			{"a full disk keeps its reserve", 800, cluster.Disk{Free: 0, Reserve: 200, Low: true}},
			{"empty again", 0, cluster.Disk{Free: 800, Reserve: 200}},
		} {
			disks["n1"].fill(step.others)
			time.Sleep(5 * time.Second)
			if got := c.Node("n1").Status().Disk; got != step.want {
				t.Errorf("%s: got %+v, want %+v", step.what, got, step.want)
			}
			c.Apply([]byte(step.what))
		}
	})
}

// The reserve is replenished as the log uses it, but never at the expense of the headroom.
func TestDiskReserveIsToppedUp(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, disks := onSmallDisks(t, 1)
		d := disks["n1"]
		time.Sleep(5 * time.Second)
		d.fill(675 - 50)
		for _, step := range []struct {
			grown int64
			want  cluster.Disk
		}{
			{50, cluster.Disk{Free: 125, Reserve: 200}}, // 50 spare bytes cover it
			{1, cluster.Disk{Free: 125, Reserve: 199}},
			{199, cluster.Disk{Free: 125}},
		} {
			d.grow(step.grown)
			time.Sleep(5 * time.Second)
			if got := c.Node("n1").Disk(); got != step.want {
				t.Errorf("the log grew by %d: %+v, want %+v", step.grown, got, step.want)
			}
		}
		d.fill(0)
		time.Sleep(5 * time.Second)
		if got := c.Node("n1").Disk().Reserve; got != reserve {
			t.Errorf("with enough free space, %d bytes are reserved", got)
		}
	})
}

// A write measures free space itself, without waiting for the periodic check.
func TestWriteChecksFreeSpaceFirst(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, disks := onSmallDisks(t, 1)
		time.Sleep(10 * time.Second)
		disks["n1"].fill(800)
		if c.Node("n1").Disk().Low {
			t.Fatal("the periodic check ran before the write")
		}
		began := time.Now()
		c.Apply([]byte("a"))
		if got := c.Node("n1").Disk(); !got.Low || got.Free != 0 {
			t.Errorf("after a write: %+v", got)
		}
		if took := time.Since(began); took != 0 {
			t.Fatalf("virtual time passed (%s), so the periodic check may have run", took)
		}
	})
}

// A node that starts on a full disk reports it as low immediately, can still commit, and reserves space
// later.
func TestStartOnAFullDisk(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, disks := onSmallDisks(t, 1)
		c.Crash("n1")
		disks["n1"].fill(capacity)
		disks["n1"].grow(disks["n1"].reserved)
		if got := c.Start("n1").Disk(); !got.Low || got.Reserve != 0 {
			t.Errorf("on a full disk: %+v", got)
		}
		c.Apply([]byte("a"))
		disks["n1"].fill(0)
		time.Sleep(10 * time.Second)
		if got := c.Node("n1").Disk(); got.Low || got.Reserve != reserve {
			t.Errorf("with free space: %+v", got)
		}
	})
}

// A snapshot that would use the log's space is abandoned, and succeeds once space is freed.
func TestSnapshotsLeaveSpaceForTheLog(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, disks := onSmallDisks(t, 1)
		d := disks["n1"]
		d.fill(capacity - reserve - headroom/2 + 1)
		for range 100 {
			c.Apply([]byte("a"))
		}
		time.Sleep(time.Minute)
		if n := d.snapshots(t); n != 0 {
			t.Errorf("%d snapshots below the floor", n)
		}
		d.fill(0)
		time.Sleep(time.Minute)
		if n := d.snapshots(t); n == 0 {
			t.Error("no snapshot after space was freed")
		}
		c.Apply([]byte("b"))
	})
}

func TestUnknownFreeSpaceIsNotLow(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, disks := onSmallDisks(t, 1)
		disks["n1"].fail(errors.ErrUnsupported)
		disks["n1"].fill(capacity)
		time.Sleep(10 * time.Second)
		c.Apply([]byte("a"))
		if c.Node("n1").Disk().Low {
			t.Error("the disk is low although its free space is unknown")
		}
	})
}

// The headroom applies even if the disk does not support reserving space.
func TestHeadroomWithoutAReserve(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, disks := onSmallDisks(t, 1)
		c.Crash("n1")
		disks["n1"].noReserve = true
		disks["n1"].grow(disks["n1"].reserved)
		disks["n1"].fill(0)
		c.Start("n1")
		time.Sleep(10 * time.Second)
		if got, want := c.Node("n1").Disk(), (cluster.Disk{Free: capacity}); got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
		disks["n1"].fill(capacity - 1)
		time.Sleep(10 * time.Second)
		if got, want := c.Node("n1").Disk(), (cluster.Disk{Free: 1, Low: true}); got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
	})
}

// Leadership moves to a node with free space, and stays where it is if there is no such node.
func TestLeadershipMovesToNodeWithFreeSpace(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, disks := onSmallDisks(t, 3)
		full := make(map[string]bool)
		leader := func() string { return c.WaitLeader().Status().ID }
		for range 2 {
			old := leader()
			full[old] = true
			disks[old].fill(capacity - reserve)
			time.Sleep(5 * time.Second)
			if now := leader(); full[now] {
				t.Fatalf("%s leads, %v are full", now, full)
			}
			c.Apply([]byte(old))
		}
		last := leader()
		term := c.Node(last).Status().Term
		disks[last].fill(capacity - reserve)
		time.Sleep(30 * time.Second)
		if now := leader(); now != last || c.Node(now).Status().Term != term {
			t.Errorf("leadership went from %s to %s, in term %d, although all disks are low", last, now, c.Node(now).Status().Term)
		}
		for id := range full {
			disks[id].fill(0)
			time.Sleep(5 * time.Second)
			if now := leader(); now != id {
				t.Errorf("%s leads, and only %s has free space", now, id)
			}
			break
		}
		c.Apply([]byte("the last"))
	})
}

// The history fills every disk, so a leader with free space must not fill the majority's disks.
func TestLeaderDetectsMajorityLowOnSpace(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, disks := onSmallDisks(t, 3)
		leader := c.WaitLeader()
		delete(disks, leader.Status().ID)
		check := func(what string, want bool) {
			time.Sleep(10 * time.Second)
			if got := leader.Disk(); got.MajorityLow != want || got.Low {
				t.Errorf("%s: %+v, want MajorityLow %t", what, got, want)
			}
		}
		low := 0
		for _, disk := range disks {
			disk.fill(capacity - reserve)
			low++
			check(fmt.Sprint(low, " followers are low"), low == 2)
		}
		for _, disk := range disks {
			disk.fill(0)
			check("a follower has free space again", false)
		}
	})
}
