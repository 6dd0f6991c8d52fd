package bench

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os/exec"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/bench/trivial"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/transport/client"
)

// BenchmarkHistory runs b.N transactions with idempotency keys and results, and reports the nodes' memory and disk use.
// While the load continues, it then times two restarts of a follower and the addition of a node. No call may fail.
func BenchmarkHistory(b *testing.B) {
	const clients, sampleEvery = 256, 4096 // Memory is sampled a few times a second.
	ctx, cfg := b.Context(), Defaults()
	cfg.Binary, cfg.Keys, cfg.Abort = thisBuild(b).path, true, 0.00001
	c, err := startCluster(ctx, cfg)
	b.Cleanup(func() { c.close() })
	mustSucceed(b, err)
	group, t := c.groups[0], newTraffic(cfg, c.clients)
	t.payload = trivialPayloads(cfg.Payload, trivial.VoteWithResult)
	submit := func(n uint64) {
		r, err := t.submit(ctx, n)
		intended := t.kind(n) == no && r.Outcome == client.Aborted && !r.Reason.Retry
		if err := resultError(r, err); err != nil && !intended {
			b.Errorf("transaction %d: %v", n, err)
		}
	}

	var next atomic.Uint64
	var running sync.WaitGroup
	var memory int64
	slots := make(chan struct{}, clients)
	for b.Loop() {
		slots <- struct{}{}
		n := next.Add(1)
		running.Go(func() {
			submit(n)
			<-slots
		})
		if n%sampleEvery == 1 {
			for _, node := range group.Nodes {
				used, _ := usageOf(node.PID()) // A node that has exited fails a later step.
				memory = max(memory, used.rss)
			}
		}
		if b.Failed() {
			running.Wait()
			b.FailNow()
		}
	}
	running.Wait()
	b.ReportMetric(float64(memory)/1e6, "peak-MB")
	var disk float64
	for _, node := range group.Nodes {
		// du counts hard links once. It prints a total even if it fails because the node has deleted a file.
		out, _ := exec.Command("du", "-sb", filepath.Join(group.Path(node.Name()), "history")).Output()
		var size float64
		_, err := fmt.Sscan(string(out), &size)
		mustSucceed(b, err)
		disk += size / float64(len(group.Nodes))
	}
	b.ReportMetric(disk/float64(b.N), "disk-B/op")

	l := newLoad(func(context.Context, uint64) (answer, error) {
		submit(next.Add(1))
		return committed, nil // The tally is not read.
	})
	l.closed(ctx, clients)
	defer l.stop()
	for _, how := range []struct {
		unit string
		stop func(*localcluster.Node) error
	}{{"SIGKILL-ready-s", (*localcluster.Node).Kill}, {"SIGTERM-ready-s", (*localcluster.Node).Stop}} {
		leader, _, err := group.AwaitLeader(ctx, 0, nil)
		mustSucceed(b, err)
		follower := group.Others(leader)[0]
		mustSucceed(b, errors.Join(exited(follower), how.stop(follower)))
		began := time.Now()
		mustSucceed(b, follower.Start())
		reportReady(b, follower, began, how.unit)
	}
	began := time.Now()
	added, err := group.AddNode(ctx, "n4")
	mustSucceed(b, err)
	reportReady(b, added, began, "join-ready-s")
	for _, node := range group.Nodes {
		mustSucceed(b, exited(node))
	}
}

// reportReady waits until a node has caught up with the load, and reports the seconds since began.
func reportReady(b *testing.B, n *localcluster.Node, began time.Time, unit string) {
	mustSucceed(b, localcluster.Await(b.Context(), n.Name()+" to be ready", func(context.Context) (bool, error) {
		res, err := (&http.Client{Timeout: timeout}).Get("http://" + n.Profiles() + "/readyz")
		if err != nil {
			return false, exited(n)
		}
		return res.StatusCode == http.StatusOK, res.Body.Close()
	}))
	b.ReportMetric(time.Since(began).Seconds(), unit)
}

func exited(n *localcluster.Node) error {
	if n.Alive() {
		return nil
	}
	return errors.Join(fmt.Errorf("node %s exited unexpectedly", n.Name()), n.Err())
}
