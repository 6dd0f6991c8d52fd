package cluster_test

// These tests send connections to the wrong place. They run in virtual time, in which a sleep gives a fault many
// chances to do harm.

import (
	"errors"
	"io"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

const manyElections = 10 * time.Second

// inMemory runs a test in virtual time with three nodes that have applied one entry, and of which n1 leads.
func inMemory(t *testing.T, configure func(*cluster.Config), test func(*testing.T, *clustertest.Cluster, *journals)) {
	synctest.Test(t, func(t *testing.T) {
		js := new(journals)
		c := clustertest.New(t, clustertest.Options{Memory: true, FSM: js.make, Configure: configure})
		makeLeader(t, c, "n1")
		applyAt(t, c, js, "first", c.IDs()...)
		time.Sleep(time.Second) // every node meets every other
		test(t, c, js)
	})
}

func makeLeader(t *testing.T, c *clustertest.Cluster, id string) {
	t.Helper()
	poll.Until(t, id+" leads", func() bool {
		return c.WaitLeader().TransferLeadership(within(t, time.Minute), id) == nil && c.WaitLeader().Status().ID == id
	})
}

// applyAt commits an entry and waits until the given nodes have applied it.
func applyAt(t *testing.T, c *clustertest.Cluster, js *journals, entry string, ids ...string) {
	t.Helper()
	c.Apply([]byte(entry))
	for _, id := range ids {
		poll.Until(t, id+" has applied "+entry, func() bool { return js.of(id).has(entry) })
	}
}

func misroute(c *clustertest.Cluster, from, dialed, reached string) {
	c.Network.Misroute(from, clustertest.Address(dialed), clustertest.Address(reached))
}

// openOutsider starts a node that has the settings of the member id, on another host and disk.
func openOutsider(t *testing.T, c *clustertest.Cluster, id, host string, disk *clustertest.Disk) *cluster.Node {
	n, err := cluster.Open(within(t, time.Minute), cluster.Config{
		ID: id, Bind: clustertest.Address(host), Peers: []cluster.Peer{peer("n1"), peer("n2"), peer("n3")},
		Network: c.Network.Host(host), Storage: disk, FSM: &journal{}, Exit: func(err error) { t.Errorf("%s exits: %v", host, err) },
	})
	if err != nil {
		t.Error(err)
		return nil
	}
	t.Cleanup(func() { n.Close(t.Context()) })
	return n
}

func wantRefusal(t *testing.T, from *cluster.Node, to, reason string) {
	t.Helper()
	if err := from.Ask(within(t, time.Minute), peer(to)); err == nil || !strings.Contains(err.Error(), reason) {
		t.Errorf("from %s to %s: got %v, want %q", from.Status().ID, to, err, reason)
	}
}

func TestALaggingNodeThatReachesItselfIsNotElected(t *testing.T) {
	inMemory(t, nil, func(t *testing.T, c *clustertest.Cluster, js *journals) {
		c.Crash("n3")
		c.Apply([]byte("missed"))
		c.Crash("n1")
		c.Crash("n2")
		misroute(c, "n3", "n2", "n3")
		n3 := c.Start("n3")
		term := n3.Status().Term
		time.Sleep(manyElections)
		if got := n3.Status().Term; got != term {
			t.Fatalf("n3 went from term %d to %d alone", term, got)
		}
		wantRefusal(t, n3, "n2", "reached itself")
		c.Network.Heal()
		c.StartAll()
		poll.Until(t, "n3 has the entry that it missed", func() bool { return js.of("n3").has("missed") })
	})
}

func TestAFollowerCatchesUpOnceItsAddressLeadsToItAgain(t *testing.T) {
	inMemory(t, nil, func(t *testing.T, c *clustertest.Cluster, js *journals) {
		misroute(c, "n1", "n2", "n3")
		c.Crash("n2")
		c.Start("n2")
		applyAt(t, c, js, "meanwhile", "n1", "n3")
		time.Sleep(manyElections)
		wantRefusal(t, c.Node("n1"), "n2", "it is node n3")
		c.Network.Heal()
		poll.Until(t, "n2 catches up", func() bool { return js.of("n2").has("meanwhile") })
	})
}

// openOtherCluster starts a second cluster with the same IDs and addresses, on the hosts other-n1 to other-n3.
func openOtherCluster(t *testing.T, c *clustertest.Cluster) []*cluster.Node {
	nodes := make([]*cluster.Node, 3)
	var wg sync.WaitGroup
	for i, id := range c.IDs() {
		host := "other-" + id
		for _, to := range c.IDs() {
			misroute(c, host, to, "other-"+to)
		}
		wg.Go(func() { nodes[i] = openOutsider(t, c, id, host, clustertest.NewDisk(host, 1)) })
	}
	wg.Wait()
	return nodes
}

// The other cluster's leader has a higher term and does not list n4, which must not take that for its removal.
func TestNodesOfAnotherClusterAreRefused(t *testing.T) {
	inMemory(t, nil, func(t *testing.T, c *clustertest.Cluster, js *journals) {
		addNode(t, c, "n4")
		other := openOtherCluster(t, c)
		for i := range 6 {
			other[i%3].Campaign()
			time.Sleep(time.Second)
		}
		c.Crash("n4")
		c.Isolate("n4")
		for _, id := range c.IDs() {
			misroute(c, "n4", id, "other-"+id)
		}
		c.Start("n4")
		misroute(c, "other-n1", "n2", "n2")
		time.Sleep(manyElections)
		wantRefusal(t, c.Node("n4"), "n1", "different clusters")
		wantRefusal(t, other[0], "n2", "different clusters")
		c.Network.Heal()
		applyAt(t, c, js, "afterwards", "n1", "n2", "n3", "n4")
	})
}

// namedJournal is a state machine with a cluster ID.
type namedJournal struct {
	*journal
	id string
}

func (j namedJournal) ClusterID() string { return j.id }

// A cluster whose founders were all replaced under an earlier release has only this ID.
func TestTheClusterIDIsKnownRightAfterARestart(t *testing.T) {
	named := func(cfg *cluster.Config) { cfg.FSM = namedJournal{cfg.FSM.(*journal), "blue"} }
	inMemory(t, named, func(t *testing.T, c *clustertest.Cluster, _ *journals) {
		green, err := cluster.Open(within(t, time.Minute), cluster.Config{
			ID: "n2", Bind: clustertest.Address("green"), Peers: []cluster.Peer{{ID: "n2"}}, Network: c.Network.Host("green"),
			Storage: clustertest.NewDisk("green", 1), FSM: namedJournal{&journal{}, "green"},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer green.Close(t.Context())
		time.Sleep(manyElections)
		c.Crash("n3")
		c.Isolate("n3")
		misroute(c, "n3", "n2", "green")
		wantRefusal(t, c.Start("n3"), "n2", "blue and green")
	})
}

func TestANodeThatCannotIdentifyItsClusterComparesAddresses(t *testing.T) {
	inMemory(t, nil, func(t *testing.T, c *clustertest.Cluster, _ *journals) {
		other, err := cluster.Open(within(t, time.Minute), cluster.Config{
			ID: "n2", Bind: clustertest.Address("other"), Peers: []cluster.Peer{{ID: "n2"}}, Network: c.Network.Host("other"),
			Storage: clustertest.NewDisk("other", 1), FSM: &journal{},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer other.Close(t.Context())
		n3 := c.Node("n3")
		if err := errors.Join(n3.ForgetFounders(), n3.Ask(within(t, time.Minute), peer("n2"))); err != nil {
			t.Fatal(err)
		}
		misroute(c, "n3", "n2", "other")
		wantRefusal(t, n3, "n2", "with the address other:7000")
	})
}

// replaceN2 removes n2 and adds it again with an empty disk. joining must make it start without peers.
func replaceN2(t *testing.T, c *clustertest.Cluster, joining *bool) (former *clustertest.Disk) {
	c.Crash("n2")
	former = c.Disk("n2")
	if err := c.Node("n1").RemoveNode(within(t, time.Minute), "n2"); err != nil {
		t.Fatal(err)
	}
	c.Wipe("n2")
	*joining = true
	addNode(t, c, "n2")
	return former
}

func withoutPeersIf(joining *bool) func(*cluster.Config) {
	return func(cfg *cluster.Config) {
		if *joining && cfg.ID == "n2" {
			cfg.Peers = nil
		}
	}
}

func TestTheFormerDirectoryOfAReplacedNodeIsRefused(t *testing.T) {
	var joining bool
	inMemory(t, withoutPeersIf(&joining), func(t *testing.T, c *clustertest.Cluster, js *journals) {
		c.Network.CutBoth("n2", "n3") // n3 learns of the new directory only from the leader
		former := replaceN2(t, c, &joining)
		applyAt(t, c, js, "replaced", c.IDs()...)
		for _, id := range c.IDs() {
			c.Crash(id)
		}
		old := openOutsider(t, c, "n2", "former", former)
		misroute(c, "n3", "n2", "former")
		wantRefusal(t, c.Start("n3"), "n2", "no longer uses")
		wantRefusal(t, old, "n3", "no longer uses")
	})
}

func TestAReplacedNodeLosesItsOpenConnections(t *testing.T) {
	var joining bool
	inMemory(t, withoutPeersIf(&joining), func(t *testing.T, c *clustertest.Cluster, _ *journals) {
		c.Network.CutBoth("n2", "n3")     // n3 learns of the new directory only from the leader
		c.Network.CutBoth("former", "n1") // the former n2 does not learn of its removal
		former := openOutsider(t, c, "n2", "former", c.Disk("n2").Copy("former"))
		conn, err := former.DialRaft(within(t, time.Minute), peer("n3"))
		if err != nil {
			t.Fatal(err)
		}
		replaceN2(t, c, &joining)
		conn.SetDeadline(time.Now().Add(manyElections))
		if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
			t.Errorf("got %v, want n3 to close the connection", err)
		}
	})
}

func TestANodeThatMissedAReplacementFollowsTheNewNodeButCannotAskForItsVote(t *testing.T) {
	var joining bool
	inMemory(t, withoutPeersIf(&joining), func(t *testing.T, c *clustertest.Cluster, js *journals) {
		addNode(t, c, "n4")
		c.Crash("n3")
		replaceN2(t, c, &joining)
		makeLeader(t, c, "n2")
		misroute(c, "n1", "n3", "nowhere") // the former leader may still send one append
		misroute(c, "n2", "n3", "nowhere")
		if _, err := c.Start("n3").DialRaft(within(t, time.Minute), peer("n2")); !errors.Is(err, cluster.ErrWrongNode) {
			t.Errorf("got %v, want ErrWrongNode", err)
		}
		c.Network.Heal()
		applyAt(t, c, js, "caught up", "n3")
		if _, err := c.Node("n3").DialRaft(within(t, time.Minute), peer("n2")); err != nil {
			t.Error(err)
		}
	})
}

// n2 and the copy of n3 both lack an entry, and would elect a leader without it.
func TestACopyIsRefusedWhileTheOriginalRuns(t *testing.T) {
	inMemory(t, nil, func(t *testing.T, c *clustertest.Cluster, js *journals) {
		disk := c.Disk("n3").Copy("copy")
		c.Network.CutBoth("n1", "n2")
		c.Apply([]byte("missed"))
		misroute(c, "n2", "n3", "copy")
		second := openOutsider(t, c, "n3", "copy", disk)
		c.Crash("n1")
		second.Campaign()
		time.Sleep(manyElections)
		if !js.of("n2").has("missed") || second.Status().Leader.ID != "" {
			t.Errorf("n2 has %v, and the copy follows %q", js.of("n2").all(), second.Status().Leader.ID)
		}
		wantRefusal(t, c.Node("n2"), "n3", "two processes run as node n3")
		wantRefusal(t, second, "n2", "two processes run as node n3")
		if !c.Node("n2").Duplicated("n3") {
			t.Error("n2 does not report the copy")
		}
		second.Close(t.Context())
		poll.Until(t, "the report ends", func() bool { return !c.Node("n2").Duplicated("n3") })
	})
}

// The machine vanishes without closing its connections, and its volume is attached to another.
func TestARestartOnAnotherMachineIsAccepted(t *testing.T) {
	inMemory(t, nil, func(t *testing.T, c *clustertest.Cluster, _ *journals) {
		c.Isolate("n3")
		c.Crash("n3")
		misroute(c, "n1", "n3", "next")
		moved := openOutsider(t, c, "n3", "next", c.Disk("n3"))
		index, _ := c.Apply([]byte("moved"))
		poll.Until(t, "n3 catches up", func() bool { return moved.Status().CommitIndex >= index })
		if c.Node("n1").Duplicated("n3") {
			t.Error("a restart is reported as a copy")
		}
	})
}
