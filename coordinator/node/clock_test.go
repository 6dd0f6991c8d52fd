package node

// These tests check that a node that has observed a live leader ignores a wall clock that is wrong by days, and
// that it follows the wall clocks if it has only replayed old entries (R11).

import (
	"context"
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestClockIsConfirmedOnlyByALiveLeader(t *testing.T) {
	const day = 24 * time.Hour
	present := func() txn.Time { return txn.Time(time.Now().UnixNano()) }
	for _, tt := range []struct {
		name    string
		observe func(c *clock)
		want    bool
	}{
		{"nothing", func(*clock) {}, false},
		{"a replay", func(c *clock) {
			for i := range 100 {
				c.observe(present().Add(time.Duration(i)*time.Minute - day))
			}
		}, false},
		{"a live leader", func(c *clock) {
			for range 3 {
				c.observe(present())
				time.Sleep(retentionInterval)
			}
		}, true},
		{"a replay, then a live leader for a moment", func(c *clock) {
			c.observe(present().Add(-day))
			time.Sleep(day)
			c.observe(present())
			time.Sleep(time.Second)
			c.observe(present())
		}, false},
		{"a live leader with entries that come late", func(c *clock) {
			for i := range 200 {
				c.observe(present().Add(-time.Duration(i%5) * time.Second))
				time.Sleep(time.Second)
			}
		}, true},
		{"a live leader, and then nothing for a day", func(c *clock) {
			for range 3 {
				c.observe(present())
				time.Sleep(retentionInterval)
			}
			time.Sleep(day)
		}, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var suspended time.Duration
				c := newClock(func() time.Duration { return suspended })
				tt.observe(c)
				suspended = 8 * time.Hour // a suspend, which the monotonic clock does not count
				got, confirmed := c.now()
				if confirmed != tt.want {
					t.Fatalf("confirmed = %t, want %t", confirmed, tt.want)
				}
				if off := present().Add(suspended).Sub(got); confirmed && off != 0 {
					t.Errorf("the estimate is %s behind", off)
				}
			})
		})
	}
}

// All wall clocks jump, and then the leader changes. It ignores a jump of ten days in either direction. It
// follows a jump of one hour forward, which happens when slow clocks are corrected: if cluster time stayed
// behind, all new txids would be rejected as being in the future.
func TestNewLeaderFollowsOnlyPlausibleClockJumps(t *testing.T) {
	tier.From(t, tier.CI)
	for off, want := range map[time.Duration]time.Duration{240 * time.Hour: 0, -240 * time.Hour: 0, time.Hour: time.Hour, -time.Hour: 0} {
		if off < 0 && tier.Current() < tier.Verify {
			continue
		}
		t.Run(off.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { testClockJump(t, off, want) })
		})
	}
}

func testClockJump(t *testing.T, off, want time.Duration) {
	var mu sync.Mutex
	wrong := time.Duration(0)
	wall := func() time.Time {
		mu.Lock()
		defer mu.Unlock()
		return time.Now().Add(wrong)
	}
	nodes := map[string]*Node{}
	disks := clustertest.Prepare(t, clustertest.Options{
		FSM: func(string) raft.FSM { return nil }, Memory: true, Seed: 1,
	})
	var starts sync.WaitGroup
	for _, id := range disks.IDs() {
		starts.Go(func() {
			n, err := Open(t.Context(), Config{Cluster: disks.Config(id), Drivers: participants.Drivers{}, Wall: wall})
			if err != nil {
				t.Error(err)
				return
			}
			mu.Lock()
			defer mu.Unlock()
			nodes[id] = n
		})
	}
	starts.Wait()
	time.Sleep(2 * observationTime)
	mu.Lock()
	wrong = off
	mu.Unlock()
	all := func() []*Node { return slices.Collect(maps.Values(nodes)) }
	leader := awaitLeader(t, all, nil)
	before := leader.Machine.Cluster().Now
	if err := leader.Cluster.TransferLeadership(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	time.Sleep(time.Minute)
	next := awaitLeader(t, all, nil)
	if next == leader {
		t.Fatal("the leader did not change")
	}
	if moved := next.Machine.Cluster().Now.Sub(before); moved < want || moved > want+2*time.Minute {
		t.Errorf("cluster time moved by %s within a minute, want %s more", moved, want)
	}
	for _, n := range nodes {
		if err := n.Close(context.Background()); err != nil {
			t.Error(err)
		}
	}
	time.Sleep(time.Minute) // Raft's replication goroutines outlive their node by some seconds
}

// A leader that has just started has not observed cluster time, so it needs the other nodes' clocks to
// determine whether the cluster was off for years or its own clock is wrong.
func TestARestartedLeaderChecksItsClock(t *testing.T) {
	const years = 3 * 365 * 24 * time.Hour
	for _, tt := range []struct {
		name   string
		clocks []time.Duration // each node's offset, the leader's first; a node without one stays down
		want   time.Duration
	}{
		{"its clock is years ahead", []time.Duration{years, 0, 0}, 0},
		{"its clock is an hour ahead", []time.Duration{time.Hour, 0, 0}, 0},
		{"its clock is years ahead and a node is down", []time.Duration{years, 0}, 0},
		{"a follower's clock is years ahead", []time.Duration{time.Hour, years, time.Hour}, time.Hour},
		{"the cluster was off for years", []time.Duration{years, years, years}, years},
		{"the cluster was off for years and a node is down", []time.Duration{years, years}, years},
		{"the cluster was off for years and a follower's clock stood still", []time.Duration{years, 0, years}, years},
		{"the cluster was off for years and the leader's clock was reset", []time.Duration{-years, years, years}, years},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				x := newTestCluster(t, nil)
				x.submit(transfer(newID()))
				ids := x.net.IDs()
				for _, n := range x.all() {
					poll.NoError(t, "a node to catch up", func() error { return n.Cluster.Ready(x.ctx()) })
				}
				x.lead(ids[0])
				x.stop(ids[2])
				x.stop(ids[1])
				x.stop(ids[0])
				x.wall = func(id string) func() time.Time {
					return func() time.Time { return time.Now().Add(tt.clocks[slices.Index(ids, id)]) }
				}
				x.adjust = func(id string, c *Config) {
					if id != ids[0] {
						c.Cluster.HeartbeatTimeout = time.Hour // so that it does not stand for election
					}
				}
				for _, id := range ids[:len(tt.clocks)] {
					x.start(id)
				}
				moved := time.Until(x.leader(nil).writer.Now().Std())
				if (moved - tt.want).Abs() > time.Second {
					t.Fatalf("cluster time has moved by %s, want %s", moved, tt.want)
				}
				if r := x.submit(transfer(idOfAge(-tt.want))); r.Decision() != txn.Commit {
					t.Errorf("a client with a correct clock got %s: %s", r.Decision(), r.Transaction.Reason)
				}
			})
		})
	}
}
