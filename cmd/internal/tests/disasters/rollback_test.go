package disasters

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/client"
)

// someCommits is enough to give every client some, and to exceed the rows that a leader checks in a database.
const someCommits = 200

func TestOldVolumesKeepRunningIfToldToWarn(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	w := newWorld(t, "--on-lost-log=warn")
	stop := w.startTraffic()
	w.awaitCommits(someCommits)
	w.snapshotVolumes(w.Nodes...)
	w.crash(stop)
	w.rollBack(w.Nodes...)
	w.start(w.Nodes...)
	poll.Until(t, "the leader to report the rows", func() bool { return len(w.logged(findingMessage)) > 0 })
	w.payNew(oneShot)
}

func (w *world) snapshotVolumes(nodes ...*localcluster.Node) {
	for _, n := range nodes {
		w.must(n.CopyPaused(w.dataDir(n), w.dataDir(n)+".old"))
	}
}

// rollBack returns some stopped nodes to their snapshots.
func (w *world) rollBack(nodes ...*localcluster.Node) {
	w.wipe(nodes...)
	for _, n := range nodes {
		w.must(os.Rename(w.dataDir(n)+".old", w.dataDir(n)))
	}
}

// checkHalt waits for the halt, and then asks about every commit that a database witnesses.
func (w *world) checkHalt() {
	w.t.Helper()
	for _, k := range kinds {
		o := w.newOrder(k)
		poll.NoError(w.t, "a new order to meet the halt", func() error {
			err := w.pay(w.t.Context(), o, client.WaitDelivery)
			if !errors.Is(err, client.ErrKeysLost) || !strings.Contains(err.Error(), "the cluster has halted") {
				return fmt.Errorf("%s returned %v", o.key, err)
			}
			return nil
		})
	}
	witnessed := w.rows()
	w.forEachOrder(func(ctx context.Context, o order, txid string) error {
		if _, ok := witnessed[o]; !ok {
			return nil
		}
		return w.checkCommit(ctx, o, txid, client.ErrLost, client.ErrKeysLost)
	})
}

// downFor stands in for five minutes of waiting, which is safe because all processes share one clock.
const downFor = "--down-for=5m"

// resume starts a restored or recovered node and its empty peers, and waits until they finish a half-delivered commit.
func (w *world) resume(first *localcluster.Node, half order) {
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
