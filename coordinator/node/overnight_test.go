package node

import (
	"context"
	"encoding/binary"
	"flag"
	"io/fs"
	"path/filepath"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/stub"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

var overnight = flag.Int("overnight", tier.Size(60*nightSteps, 60*nightSteps, 60_000), "how many `transactions` TestOvernight writes")

// Under sustained load every finished transaction is kept, but memory, the snapshot and the number of
// transactions ahead of the horizon (whose marker rows participants keep) stop growing (R14). Unfinished
// transactions are never dropped (R10).
//
// The node and its files are real, and time is virtual. At full size the test writes 20,000 transactions a
// second with the default limits. A smaller -overnight scales the rate and the limits down in proportion. Run
// the full size with
//
//	go test ./coordinator/node -run TestOvernight -v -timeout 1h -overnight 10000000
func TestOvernightLoadKeepsMemoryAndDiskBounded(t *testing.T) {
	tier.From(t, tier.CI)
	synctest.Test(t, func(t *testing.T) {
		n := startLoadedNode(t, *overnight, false, fsm.Newest)
		defer n.close()
		var early, late usage
		for step := 1; step <= nightSteps; step++ {
			n.write(*overnight / nightSteps)
			time.Sleep(nightLength / nightSteps)
			if step%(nightSteps/20) != 0 {
				continue
			}
			w := n.measure()
			t.Logf("after %9d transactions: %v", step*(*overnight/nightSteps), w)
			if w.recent > n.maxRetained*13/10 {
				t.Fatalf("%d finished transactions are ahead of the horizon, but the limit is %d", w.recent, n.maxRetained)
			}
			switch {
			case step > nightSteps*6/10:
				late = late.max(w)
			case step > nightSteps*2/10:
				early = early.max(w)
			}
		}
		// Allow for the rounding of file sizes and for transactions in progress.
		const slack = 8 << 20
		if late.heap > early.heap*115/100+slack || late.disk > early.disk*115/100+slack {
			t.Errorf("peak usage grew from %v to %v", early, late)
		}
		if s := n.Machine.Stats(); s.Finished != *overnight || s.InMemory != 0 {
			t.Errorf("%d of %d finished transactions are kept, %d of them in memory", s.Finished, *overnight, s.InMemory)
		}
		if got := n.Machine.Stats().Unfinished; got != n.open {
			t.Errorf("%d transactions are unfinished, want %d", got, n.open)
		}
	})
}

// nightLength is how long ten million transactions take at 20,000 a second. The load comes in enough steps that
// the transactions in progress are few compared with those that are kept.
const (
	nightLength = 500 * time.Second
	nightSteps  = 300
)

// loadedNode is a single node to whose log the test writes transactions directly.
type loadedNode struct {
	*Node
	t           *testing.T
	dir         string
	ids         uint64
	maxRetained int
	open        int // transactions that stay unfinished
}

// usage is a sample of a node's resource usage.
type usage struct {
	recent     int
	heap, disk int // bytes, without the history
}

func (w usage) max(other usage) usage {
	return usage{max(w.recent, other.recent), max(w.heap, other.heap), max(w.disk, other.disk)}
}

func startLoadedNode(t *testing.T, n int, memory bool, level fsm.Level) *loadedNode {
	t.Helper()
	const fullSize = 10_000_000 // the size at which the limits are the defaults
	net := clustertest.Prepare(t, clustertest.Options{
		Nodes: 1, Memory: memory, FSM: func(string) raft.FSM { return nil }, // Open sets the real one
		Configure: func(c *cluster.Config) {
			c.SnapshotBytes = cluster.DefaultSnapshotBytes * int64(n) / fullSize
			c.TrailingBytes = cluster.DefaultTrailingBytes * int64(n) / fullSize
		},
	})
	member := net.Config("n1")
	member.Level, member.MinLevel = uint32(level), uint32(min(level, fsm.Baseline))
	x := &loadedNode{t: t, dir: member.Dir, maxRetained: n / 10, open: n / 100}
	var err error
	x.Node, err = Open(t.Context(), Config{
		Cluster: member, Retention: 90 * time.Minute, MaxRetained: x.maxRetained, Logger: hclog.NewNullLogger(),
		Drivers: participants.Drivers{"instant": stub.Yes{}},
	})
	if err != nil {
		t.Fatal(err)
	}
	awaitLeader(t, func() []*Node { return []*Node{x.Node} }, nil)
	for _, name := range []string{"a", "b"} {
		if _, err := x.PutParticipant(t.Context(), fsm.Operator{}, participants.Registration{Name: name, Driver: "instant", Config: []byte("{}")}); err != nil {
			t.Fatal(err)
		}
	}
	for at := 0; at < x.open; at += 1000 {
		x.stage(min(1000, x.open-at))
	}
	return x
}

func (n *loadedNode) close() {
	if err := n.Close(context.Background()); err != nil {
		n.t.Error(err)
	}
	time.Sleep(time.Minute) // lets Raft's remaining goroutines exit
}

// write stages, commits and acknowledges the given number of transactions.
func (n *loadedNode) write(transactions int) []txn.TxID {
	ids := n.stage(transactions)
	n.each(ids, func(id txn.TxID) txn.Command { return txn.Decide{ID: id, Decision: txn.Commit} })
	n.each(ids, func(id txn.TxID) txn.Command {
		return txn.Acknowledge{ID: id, Receipts: []txn.BranchReceipt{{Branch: 1, Receipt: txn.Done}, {Branch: 2, Receipt: txn.Done}}}
	})
	return ids
}

// newID returns a UUIDv7 with the virtual time, which package uuid cannot do.
func (n *loadedNode) newID() (id txn.TxID) {
	n.ids++
	binary.BigEndian.PutUint64(id[:8], uint64(time.Now().UnixMilli())<<16|0x7000)
	binary.BigEndian.PutUint64(id[8:], 1<<63|n.ids)
	return id
}

func (n *loadedNode) stage(transactions int) []txn.TxID {
	ids := make([]txn.TxID, transactions)
	for i := range ids {
		ids[i] = n.newID()
	}
	n.each(ids, func(id txn.TxID) txn.Command {
		return txn.Stage{ID: id, Timeout: time.Minute, Branches: []txn.Branch{txn.NewBranch("a", payload), txn.NewBranch("b", payload)}}
	})
	return ids
}

// each writes a command for each transaction, and waits until all are applied.
func (n *loadedNode) each(ids []txn.TxID, command func(txn.TxID) txn.Command) {
	answers := make(chan error, len(ids))
	epoch := n.writer.epoch()
	for _, id := range ids {
		n.writer.propose(proposal{epoch: epoch, command: command(id), done: func(r fsm.Result, err error) { answers <- err }})
	}
	for range ids {
		if err := <-answers; err != nil {
			n.t.Fatal(err)
		}
	}
}

func (n *loadedNode) measure() (w usage) {
	w.recent = n.Machine.Stats().Recent
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	w.heap = int(m.HeapAlloc)
	err := filepath.WalkDir(n.dir, func(_ string, d fs.DirEntry, err error) error {
		if err == nil && d.Name() == cluster.HistoryDir {
			return fs.SkipDir
		}
		if err != nil || d.IsDir() {
			return nil // a snapshot may have been deleted during the walk
		}
		if info, err := d.Info(); err == nil {
			w.disk += int(info.Size())
		}
		return nil
	})
	if err != nil {
		n.t.Fatal(err)
	}
	return w
}
