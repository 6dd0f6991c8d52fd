package disasters

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/client"
)

var (
	drillCommits = flag.Int("drill.commits", tier.Size(1500, 1500, 1500, 100_000), "how many orders commit between the backup and the loss")
	drillBulk    = flag.Int("drill.bulk", tier.Size(0, 0, 10_000, 900_000), "repeat the drill with this many more commits, which are only marker rows")
)

// maxCommands is how many decree commands a restore may take.
const maxCommands = 3

const scanMessage = "scanned the databases for forgotten commits"

// TestDrill loses all disks under load, restores an old backup, and prints how long that took.
func TestDrill(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	w := newWorld(t)
	cluster, backup := w.clusterID(), w.Path("decree.snap")
	stop := w.startTraffic()
	w.awaitCommits(someCommits)
	w.decree("snapshot", "save", backup)
	saved, before := time.Now(), w.commits()
	w.awaitCommits(*drillCommits)
	// No database witnesses this batch, so the scan has to wait for the operator and make a second pass.
	w.stallBatch(w.orders, w.stock)
	half := w.crash(stop)
	t.Logf("all disks were lost %d commits and %.0f s after the backup", w.commits()-before, time.Since(saved).Seconds())
	w.restore(backup, half)
	if *drillBulk == 0 {
		return
	}

	resumed := time.Now()
	stop = w.startTraffic()
	w.stallBatch(w.orders, w.stock)
	half = w.crash(stop)
	w.insertMarkers(cluster, *drillBulk, saved, resumed)
	t.Logf("all disks were lost again, with the marker rows of %d more commits", *drillBulk)
	w.restore(backup, half)
	for i := 0; i < *drillBulk; i += 997 {
		if err := w.pay(t.Context(), bulkOrder(i), client.WaitDelivery); !errors.Is(err, client.ErrKeysLost) {
			t.Fatalf("the retry of %s returned %v, want KEYS_LOST", bulkOrder(i).key, err)
		}
	}
}

func (w *world) restore(backup string, half order) {
	n, commands, scans := w.Nodes[0], w.commands, len(w.logged(scanMessage))
	w.wipe(w.Nodes...)
	w.decree("snapshot", "restore", backup, "--node-id", n.Name(), "--data-dir", w.dataDir(n), "--raft-advertise", n.Raft, downFor, "--yes")
	began := time.Now()
	w.resume(n, half)
	err := w.pay(w.t.Context(), w.newOrder(oneShot), client.WaitDelivery)
	if !errors.Is(err, client.ErrKeysLost) || strings.Contains(err.Error(), "accept-keys") {
		w.t.Fatalf("a new key returned %v during the scan, want KEYS_LOST without the advice to accept keys", err)
	}
	w.decideUnresolved()
	w.awaitNewKeys()
	w.t.Logf("a new keyed order committed %.1f s after the first node's start", time.Since(began).Seconds())
	w.logUsage(n.PID())
	w.audit(client.ErrKeysLost)
	for _, line := range slices.Sorted(slices.Values(w.logged(scanMessage)))[scans:] { // Each begins with its time.
		w.t.Log(line)
	}
	commands = w.commands - commands
	w.t.Logf("after %d decree commands and a retry of all %d keys, no order is split or paid twice", commands, len(w.placed))
	if commands > maxCommands {
		w.t.Errorf("the restore took more than %d commands", maxCommands)
	}
}

// awaitNewKeys is like payNew, but gives a large scan more time before it counts as a hang.
func (w *world) awaitNewKeys() {
	ctx, cancel := context.WithTimeout(w.t.Context(), poll.Timeout+time.Duration(*drillCommits+*drillBulk)*time.Millisecond)
	defer cancel()
	o := w.newOrder(oneShot)
	var err error
	waitErr := poll.Wait(ctx, "the first new key to commit", func() (bool, error) {
		err = w.pay(ctx, o, client.WaitDelivery)
		return err == nil, nil
	})
	w.must(errors.Join(waitErr, err))
}

// logUsage prints what a node has used so far. On a busy machine, its CPU time says more than the elapsed time.
func (w *world) logUsage(pid int) {
	fields := func(file string) []string {
		text, err := os.ReadFile("/proc/" + file)
		w.must(err)
		return strings.Fields(string(text))
	}
	stat, status := fields(fmt.Sprint(pid, "/stat")), fields(fmt.Sprint(pid, "/status"))
	var user, system float64 // in hundredths of a second
	_, err := fmt.Sscan(stat[13]+" "+stat[14], &user, &system)
	w.must(err)
	w.t.Logf("that node has used %.1f s of CPU time and at most %s kB of memory; the load average is %s",
		(user+system)/100, status[slices.Index(status, "VmHWM:")+1], fields("loadavg")[0])
}

func (w *world) clusterID() string {
	id, err := w.ID(w.context())
	w.must(err)
	return id
}

func bulkOrder(i int) order { return order{oneShot, fmt.Sprint("bulk-", i)} }

// insertMarkers writes the marker rows that n orders would have left during a period.
func (w *world) insertMarkers(cluster string, n int, from, until time.Time) {
	step := until.Sub(from) / time.Duration(n)
	for number, d := range []*database{w.orders, w.billing} {
		var rows []string
		for i := range n {
			id := txn.KeyedID(txn.Owner{}, bulkOrder(i).key, txn.Time(from.UnixNano()).Add(time.Duration(i)*step))
			rows = append(rows, fmt.Sprintf("('%s', '%s')", marker.Branch{Cluster: cluster, TxID: id, Number: number + 1}.GID(), marker.Prepared))
			if len(rows) == 20_000 || i == n-1 {
				w.query(d, "INSERT INTO decree_branch (gid, state) VALUES "+strings.Join(rows, ","))
				rows = nil
			}
		}
	}
}
