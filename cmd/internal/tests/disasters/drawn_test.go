package disasters

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/testseed"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/client"
)

var (
	rounds  = flag.Int("disasters.rounds", tier.Size(1, 1, 2, 5), "how often TestDrawnDisasters draws each loss")
	seed    = flag.Uint64("disasters.seed", testseed.Get(), "the seed of the first round")
	without = flag.String("disasters.without", "", "comma-separated circumstances to leave out")
)

// What happens to the nodes' volumes.
const (
	oneOld  = "one-old-volume" // and another node lags
	twoOld  = "two-old-volumes"
	allOld  = "all-old-volumes"
	allLost = "all-lost"
)

// The circumstances, each of which can accompany any loss.
const (
	paused      = "paused"      // the snapshots and the backup have the unread databases as paused
	unreachable = "unreachable" // the unread databases are down whenever the nodes start
	hasty       = "hasty"       // the operator aborts a commit and accepts the keys as soon as the recovered node starts
	liveCopy    = "copy"        // an idle copy of the snapshots runs beside the cluster
	emptyFirst  = "empty"       // an empty cluster is given the databases after the crash
	noDownFor   = "shared"      // the operator omits --down-for
)

// disaster is one loss with its circumstances.
type disaster struct {
	loss   string
	with   []string
	unread []string // the databases that are paused or unreachable
	best   bool     // the operator recovers from the node with the best log
}

func (d disaster) has(circumstance string) bool { return slices.Contains(d.with, circumstance) }

// drawRound returns one disaster for each loss. Each circumstance accompanies two of them.
func drawRound(seed uint64) []disaster {
	rng := rand.New(rand.NewPCG(seed, 0))
	var round []disaster
	for _, loss := range []string{oneOld, twoOld, allOld, allLost} {
		all := []string{"orders", "stock", "billing"} // Only then does no database show the loss.
		unread := [][]string{all, all, {"orders", "stock"}, {"billing"}}[rng.IntN(4)]
		round = append(round, disaster{loss: loss, unread: unread, best: rng.IntN(2) == 0})
	}
	for _, c := range []string{paused, unreachable, hasty, liveCopy, emptyFirst, noDownFor} {
		for _, i := range rng.Perm(len(round))[:2] {
			if !slices.Contains(strings.Split(*without, ","), c) {
				round[i].with = append(round[i].with, c)
			}
		}
	}
	return round
}

func TestDrawnDisasters(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	for n := range uint64(*rounds) {
		for _, d := range drawRound(*seed + n) {
			t.Run(fmt.Sprint(*seed+n, "/", d.loss), func(t *testing.T) {
				t.Parallel()
				t.Logf("seed %d: %+v", *seed+n, d)
				newWorld(t).survive(d)
			})
		}
	}
}

func (w *world) survive(d disaster) {
	intact := w.leader()
	others := w.Others(intact)
	old := map[string][]*localcluster.Node{oneOld: others[:1], twoOld: others, allOld: w.Nodes}[d.loss]
	backup := w.Path("decree.snap")
	stop := w.takeSnapshots(d, backup)
	if d.loss == oneOld {
		w.must(others[1].Kill())
	}
	w.awaitCommits(someCommits)
	if len(old) != 1 { // With one node down, decree may find that batches are not faster.
		w.stallBatch(w.stock)
	}
	half := w.crash(stop)
	if d.has(emptyFirst) {
		w.checkEmptyClusterIsRefused()
	}

	first, flag := others[0], downFor
	if d.has(noDownFor) {
		flag = "--skew=0s"
	}
	if d.loss == allLost {
		w.wipe(w.Nodes...)
		w.decree("snapshot", "restore", backup, "--node-id", first.Name(), "--data-dir", w.dataDir(first), "--raft-advertise", first.Raft, flag, "--yes")
	} else {
		w.rollBack(old...)
		w.startUnread(d, others, func() {})
		w.checkHalt()
		w.start(intact)
		w.checkHalt()
		w.killAll()
		if d.loss == allOld {
			w.start(w.Nodes...)
			w.checkHalt() // A restart does not end the halt.
			w.killAll()
		}
		if d.best {
			first = intact
		}
		w.wipe(w.Others(first)...)
		w.decree("cluster", "recover", "--data-dir", w.dataDir(first), flag, "--yes")
	}

	w.startUnread(d, append([]*localcluster.Node{first}, w.Others(first)...), func() {
		if d.has(hasty) { // Either may be refused, and the audit shows whether they have done harm.
			_ = w.tryDecree("tx", "decide", w.txidOf(half), "--as", "aborted", "--reason", "it holds locks", "--yes", "--patience=3s")
			_ = w.tryDecree("cluster", "accept-keys", "--reason", "clients are waiting")
		}
	})
	for _, name := range d.unread {
		if d.has(paused) { // This time it must succeed.
			poll.NoError(w.t, name+" to be resumed", func() error { return w.tryDecree("participant", "resume", name) })
		}
	}
	w.awaitRow(w.billing, half)
	w.decideUnresolved()
	w.audit(client.ErrKeysLost)
}

// takeSnapshots saves a backup and copies all volumes. It returns while there is traffic.
func (w *world) takeSnapshots(d disaster, backup string) (stopTraffic func()) {
	stop := w.startTraffic()
	w.awaitCommits(someCommits)
	if d.has(liveCopy) { // With unfinished work, it would look like the cluster after a restart.
		stop()
		w.settle()
	}
	setPause := func(command string) {
		for _, name := range d.unread {
			if d.has(paused) {
				w.decree("participant", command, name, "--reason", "maintenance")
			}
		}
	}
	setPause("pause")
	w.decree("snapshot", "save", backup)
	w.snapshotVolumes(w.Nodes...)
	setPause("resume")
	if d.has(liveCopy) {
		w.startLiveCopy()
		return w.startTraffic()
	}
	return stop
}

// unreadPeriod is how long clients ask while databases are unread. It exceeds the two seconds after which aborts once
// stopped waiting.
const unreadPeriod = 4 * time.Second

// startUnread starts some nodes, lets the operator act, and asks about the newest commits. It then makes the
// disaster's databases available again, except that a halted cluster may keep them paused.
func (w *world) startUnread(d disaster, nodes []*localcluster.Node, act func()) {
	w.t.Helper()
	setDown := func(down bool) {
		for _, db := range w.databases() {
			db.network.SetRefusing(down && d.has(unreachable) && slices.Contains(d.unread, db.name))
		}
	}
	witnessed := w.rows()
	setDown(true)
	w.start(nodes...)
	w.leader()
	act()
	ctx, cancel := context.WithTimeout(w.t.Context(), unreadPeriod)
	defer cancel()
	w.forEachOrder(func(_ context.Context, o order, txid string) error {
		if _, ok := witnessed[o]; !ok || ctx.Err() != nil {
			return nil
		}
		return w.checkNotAborted(ctx, o, txid)
	})
	setDown(false)
	for _, name := range d.unread {
		if d.has(paused) {
			_ = w.tryDecree("participant", "resume", name, "--patience=3s")
		}
	}
}

// checkNotAborted is checkCommit for a cluster that may not know the outcome yet, so any other error is allowed.
func (w *world) checkNotAborted(ctx context.Context, o order, txid string) error {
	retry := make(chan error, 1)
	go func() { retry <- w.pay(ctx, o, client.WaitDecision) }()
	var inquiry error
	if txid != "" {
		if result, err := w.Client.Inquire(ctx, txid); err == nil {
			inquiry = result.Err()
		}
	}
	err := errors.Join(inquiry, <-retry)
	if _, aborted := errors.AsType[*client.AbortedError](err); aborted {
		return err
	}
	return nil
}
