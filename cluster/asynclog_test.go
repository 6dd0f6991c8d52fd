package cluster_test

// These tests check that a leader writes in parallel with its followers, and that nothing relies on an entry
// before it is on the leader's disk.

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
)

// blockingLog blocks each append until it receives from unblock.
type blockingLog struct {
	*raft.InmemStore
	unblock chan struct{}
}

func (h blockingLog) StoreLogs(ls []*raft.Log) error {
	<-h.unblock
	return h.InmemStore.StoreLogs(ls)
}

// Each case runs while the write of entry 1 is in flight, and counts the writes that it waits for.
func TestLogOperationsWaitForInFlightWrite(t *testing.T) {
	get := func(l raft.LogStore) error { return l.GetLog(1, new(raft.Log)) }
	store := func(l raft.LogStore) error { return l.StoreLogs([]*raft.Log{{Index: 2}}) }
	members := func(l raft.LogStore) error {
		return l.StoreLogs([]*raft.Log{{Index: 2}, {Index: 3, Type: raft.LogConfiguration}})
	}
	for name, c := range map[string]struct {
		do             func(raft.LogStore) error
		needsFollowers bool // while the operation runs
		writes         int  // how many writes the operation waits for
	}{
		"a leader sends the entry":         {get, true, 0},
		"a leader appends":                 {store, true, 1},
		"a leader appends a configuration": {members, true, 2},
		"a sole voter appends":             {store, false, 2},
		"a follower reads the entry":       {get, false, 1},
		"a follower deletes a conflict":    {func(l raft.LogStore) error { return l.DeleteRange(1, 1) }, false, 1},
		"a leader compacts its log":        {func(l raft.LogStore) error { return l.DeleteRange(1, 1) }, true, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				disk, needsFollowers := blockingLog{raft.NewInmemStore(), make(chan struct{})}, true
				log := cluster.NewAsyncLeaderLog(disk, func() bool { return needsFollowers })
				if err := log.StoreLog(&raft.Log{Index: 1}); err != nil {
					t.Fatal(err)
				}
				needsFollowers = c.needsFollowers
				done, writes := make(chan error, 1), 0
				go func() { done <- c.do(log) }()
				for synctest.Wait(); len(done) == 0; synctest.Wait() {
					disk.unblock <- struct{}{}
					writes++
				}
				if err := <-done; err != nil || writes != c.writes {
					t.Errorf("%v after %d writes, want %d", err, writes, c.writes)
				}
				close(disk.unblock)
			})
		})
	}
}

// The new leader sends a deposed leader an entry that the latter is still writing. The acknowledgement counts
// toward a majority, so it must wait for the write.
func TestDeposedLeaderAcknowledgesOnlyDurableEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := clustertest.NewNetwork()
		successor := fakeVoter(t, network, "n2")
		transport, wait, err := cluster.NewTransport(network.Host("n1"), clustertest.Address("n1"), cluster.TransportOptions{Direct: true})
		if err != nil {
			t.Fatal(err)
		}
		conf := raft.DefaultConfig()
		conf.LocalID, conf.Logger = "n1", hclog.NewNullLogger()
		disk, snapshots := blockingLog{raft.NewInmemStore(), make(chan struct{})}, raft.NewInmemSnapshotStore()
		if err := raft.BootstrapCluster(conf, disk.InmemStore, disk, snapshots, transport, raft.Configuration{Servers: []raft.Server{
			{ID: "n1", Address: raft.ServerAddress(clustertest.Address("n1"))}, {ID: "n2", Address: raft.ServerAddress(clustertest.Address("n2"))},
		}}); err != nil {
			t.Fatal(err)
		}
		var deposed atomic.Pointer[raft.Raft]
		leads := func() bool { r := deposed.Load(); return r != nil && r.State() == raft.Leader }
		r, err := raft.NewRaft(conf, new(journal), cluster.NewAsyncLeaderLog(disk, leads), disk, snapshots, transport)
		if err != nil {
			t.Fatal(err)
		}
		deposed.Store(r)
		for !<-r.LeaderCh() {
		}
		synctest.Wait() // it has logged the first entry of its term
		m := &raft.AppendEntriesRequest{
			RPCHeader: scriptHeader, Term: r.CurrentTerm() + 1, PrevLogEntry: 1, PrevLogTerm: 1,
			Entries: []*raft.Log{{Index: 2, Term: r.CurrentTerm(), Type: raft.LogNoop}},
		}
		answered := make(chan bool, 1)
		go func() {
			var answer raft.AppendEntriesResponse
			err := successor.AppendEntries("n1", scriptTarget, m, &answer)
			answered <- err == nil && answer.Success
		}()
		if synctest.Wait(); len(answered) > 0 {
			t.Error("the node acknowledged an entry that is not on its disk")
		}
		close(disk.unblock)
		if !<-answered {
			t.Error("the node rejected its own entry")
		}
		transport.(raft.WithClose).Close()
		r.Shutdown().Error()
		wait()
	})
}

// The leader's disk hangs while both followers have stored the entry. No node may apply it until the leader's
// write completes.
func TestCommitWaitsForLeaderDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		js := new(journals)
		c := clustertest.New(t, clustertest.Options{FSM: js.make, Memory: true})
		c.Apply([]byte("before"))
		leader := c.WaitLeader()
		disk := c.Disk(leader.Status().ID)
		disk.Hang()
		last := leader.Status().LastIndex
		pending := leader.Apply([]byte("e"))
		time.Sleep(time.Second)
		for _, id := range c.IDs() {
			if got := c.Disk(id).Last(); c.Disk(id) != disk && got != last+1 {
				t.Errorf("%s has entries to %d, want %d", id, got, last+1)
			}
			if js.of(id).has("e") {
				t.Errorf("%s has applied it", id)
			}
		}
		select {
		case <-pending.Done():
			t.Error("the proposal completed before the leader's write")
		default:
		}
		disk.Repair()
		if _, _, err := pending.Wait(context.Background()); err != nil {
			t.Error(err)
		}
	})
}

// The leader's disk hangs during the change that makes it the only voter, and again during a later entry.
// Neither may commit before it is on disk.
func TestSoleVoterWritesSynchronously(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := clustertest.New(t, clustertest.Options{Nodes: 2, FSM: new(journals).make, Memory: true})
		c.Apply([]byte("before"))
		leader := c.WaitLeader()
		id, other := leader.Status().ID, "n1"
		if id == other {
			other = "n2"
		}
		for _, do := range []func() error{
			func() error { return leader.RemoveNode(context.Background(), other) },
			func() error { _, _, err := leader.Apply([]byte("e")).Wait(context.Background()); return err },
		} {
			c.Disk(id).Hang()
			done := make(chan error, 1)
			go func() { done <- do() }()
			if time.Sleep(time.Second); len(done) > 0 {
				t.Error("committed before it is on the disk")
			}
			c.Disk(id).Repair()
			if err := <-done; err != nil {
				t.Error(err)
			}
		}
		c.WaitExit(other)
	})
}

// An entry waits for one write's latency. A configuration change waits for two, because the leader writes it
// first.
func TestLeaderAndFollowersWriteInParallel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := clustertest.New(t, clustertest.Options{FSM: new(journals).make, Memory: true})
		leader := c.WaitLeader()
		const write = 2 * time.Millisecond
		for _, id := range c.IDs() {
			c.Disk(id).Slow(write, write)
		}
		writes := func(wait func() error) time.Duration {
			time.Sleep(time.Second) // let other writes finish
			began := time.Now()
			if err := wait(); err != nil {
				t.Fatal(err)
			}
			return time.Since(began) / write
		}
		if n := writes(func() error { _, _, err := leader.Apply([]byte("e")).Wait(context.Background()); return err }); n != 1 {
			t.Errorf("an entry waits for %d writes, one after the other", n)
		}
		removed := "n1"
		if leader.Status().ID == removed {
			removed = "n2"
		}
		if n := writes(func() error { return leader.RemoveNode(context.Background(), removed) }); n != 2 {
			t.Errorf("a configuration change waits for %d writes, want 2", n)
		}
		c.WaitExit(removed)
	})
}
