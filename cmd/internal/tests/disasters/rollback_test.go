package disasters

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/transport/client"
)

// someCommits is enough to give every client some, and to exceed the rows that a leader checks in a database.
const someCommits = 200

func TestOneOldVolumeAndALaggingNodeHalt(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	intact := w.leader()
	old, lagging := w.Others(intact)[0], w.Others(intact)[1]
	stop := w.startTraffic()
	rollBack := w.snapshotVolumes(old)
	w.must(lagging.Kill())
	w.awaitCommits(someCommits)
	half := w.crash(stop)
	rollBack()
	w.startAndCheckHalt(old, lagging)
	w.startAndCheckHalt(intact)
	w.recoverFrom(intact, half, downFor)
}

func TestTwoOldVolumesHalt(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	intact, old := w.Nodes[0], w.Nodes[1:]
	stop := w.startTraffic()
	rollBack := w.snapshotVolumes(old...)
	w.awaitCommits(someCommits)
	half := w.crash(stop)
	rollBack()
	w.startAndCheckHalt(old...)
	w.startAndCheckHalt(intact)
	w.recoverFrom(old[0], half, "--skew=0s") // The operator picks the worse log, and omits --down-for.
}

func TestAllOldVolumesHalt(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	stop := w.startTraffic()
	rollBack := w.snapshotVolumes(w.Nodes...)
	w.awaitCommits(someCommits)
	w.stallBatch(w.stock)
	half := w.crash(stop)
	rollBack()
	w.startAndCheckHalt(w.Nodes...)
	w.killAll()
	w.startAndCheckHalt(w.Nodes...) // A restart does not end the halt.
	w.recoverFrom(w.leader(), half, downFor)
}

func TestOldVolumesKeepRunningIfToldToWarn(t *testing.T) {
	t.Parallel()
	w := newWorld(t, "--on-lost-log=warn")
	stop := w.startTraffic()
	rollBack := w.snapshotVolumes(w.Nodes...)
	w.crash(stop)
	rollBack()
	w.start(w.Nodes...)
	poll.Until(t, "the leader to report the rows", func() bool { return len(w.logged(findingMessage)) > 0 })
	w.payNew(oneShot)
}

// snapshotVolumes copies some nodes' data under traffic. The nodes must be stopped before rollBack is called.
func (w *world) snapshotVolumes(nodes ...*testcluster.Node) (rollBack func()) {
	w.awaitCommits(someCommits)
	for _, n := range nodes {
		w.must(n.CopyPaused(w.dataDir(n), w.dataDir(n)+".old"))
	}
	return func() {
		w.wipe(nodes...)
		for _, n := range nodes {
			w.must(os.Rename(w.dataDir(n)+".old", w.dataDir(n)))
		}
	}
}

// startAndCheckHalt does not wait for the halt before it asks about the commits, because clients would not either.
func (w *world) startAndCheckHalt(nodes ...*testcluster.Node) {
	w.t.Helper()
	witnessed := w.rows()
	w.start(nodes...)
	w.forEachOrder(func(ctx context.Context, o order, txid string) error {
		if _, ok := witnessed[o]; !ok {
			return nil
		}
		return w.checkCommit(ctx, o, txid, client.ErrLost, client.ErrKeysLost)
	})
	for _, k := range kinds {
		err := w.pay(w.t.Context(), w.newOrder(k), client.WaitDelivery)
		if !errors.Is(err, client.ErrKeysLost) || !strings.Contains(err.Error(), "the cluster has halted") {
			w.t.Fatalf("a new %s order returned %v, want the halt", k, err)
		}
	}
}

func (w *world) recoverFrom(n *testcluster.Node, half order, flag string) {
	w.t.Helper()
	w.killAll()
	w.wipe(w.Others(n)...)
	w.decree("cluster", "recover", "--data-dir", w.dataDir(n), flag, "--yes")
	w.resume(n, half)
	w.decideUnresolved()
	w.audit(client.ErrKeysLost)
}

// downFor stands in for five minutes of waiting, which is safe because all processes share one clock.
const downFor = "--down-for=5m"

// resume starts a restored or recovered node and its empty peers, and waits until they finish a half-delivered commit.
func (w *world) resume(first *testcluster.Node, half order) {
	w.t.Helper()
	w.start(first)
	w.start(w.Others(first)...)
	w.awaitRow(w.billing, half)
}

func (w *world) decideUnresolved() {
	w.t.Helper()
	w.decree("tx", "decide", "--all", "--as", "evident", "--reason", "the databases show it", "--yes")
	w.decree("tx", "decide", "--all", "--as", "aborted", "--reason", "no client has received a commit", "--yes")
}
