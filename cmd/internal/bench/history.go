package bench

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/transport/client"
)

const (
	// tenths is the number of parts in which a history run is measured.
	tenths = 10
	// sampledKeys is the number of keys that are sent again. Only their responses are stored,
	// so the bench's memory does not grow with the run.
	sampledKeys = 10_000
	// Memory is sampled every memoryInterval. The figure of a tenth is the mean over its last
	// memoryWindow, which spans several garbage collections.
	memoryInterval = 250 * time.Millisecond
	memoryWindow   = 5 * time.Second
	// maxClientErrors ends a run against a cluster that has stopped working, where every
	// remaining transaction would take the request timeout to fail.
	maxClientErrors = 100
	// catchUpTimeout bounds a restart or a join. A new node copies the whole history.
	catchUpTimeout = 30 * time.Minute
)

// historyRun measures how a cluster behaves as its history grows.
type historyRun struct {
	*bench
	nodes   *localcluster.Cluster
	traffic *traffic
	result  *History
	// first holds the first response to each sampled transaction, by number. The map is filled
	// before the load starts, and only the client that runs a transaction writes its entry.
	first map[uint64]*client.Result

	extra        atomic.Uint64 // transactions run during restarts and the join
	failures     atomic.Uint64 // client errors so far
	firstFailure sync.Once     // guards result.FirstClientError
}

// history runs all phases. It returns an error if one cannot finish, if a client saw an
// error, or if a key did not return its first response.
func (b *bench) history(ctx context.Context) error {
	h := &historyRun{bench: b, nodes: b.cluster.groups[0], traffic: newTraffic(b.cfg, b.cluster.clients), first: map[uint64]*client.Result{}}
	h.result = &History{Seed: h.traffic.seed}
	b.report.History = h.result
	count := min(sampledKeys, b.cfg.History)
	for i := range count {
		h.first[i*(b.cfg.History-1)/(count-1)] = &client.Result{}
	}
	var err error
	for _, phase := range []func(context.Context) error{h.fill, h.replayAtLeader, h.restarts, h.join, h.replayAtNewNode} {
		if err = errors.Join(phase(ctx), ctx.Err()); err != nil {
			break
		}
	}
	h.result.ClientErrors = h.failures.Load()
	if err != nil && ctx.Err() == nil {
		err = b.cluster.explain(err)
	}
	return errors.Join(h.result.err(), err)
}

// submit runs the n-th transaction and counts any response but the expected one as a client
// error. This includes an abort that the payload did not ask for.
func (h *historyRun) submit(ctx context.Context, via submitter, n uint64) (client.Result, error) {
	r, err := h.traffic.submit(ctx, via, n)
	if expected := h.traffic.kind(n) == no && r.Outcome == client.Aborted && !r.Reason.Retry; err == nil && !expected {
		err = r.Err()
	}
	if err != nil && ctx.Err() == nil {
		h.failures.Add(1)
		h.firstFailure.Do(func() {
			h.result.FirstClientError = fmt.Sprintf("key %s: %v", h.traffic.key(n), err)
			h.say("client error: %s", h.result.FirstClientError)
		})
	}
	return r, err
}

// forEach has the clients call do once for each number from from up to, but excluding, to.
func (h *historyRun) forEach(ctx context.Context, from, to uint64, do func(n uint64)) error {
	var taken atomic.Uint64
	var clients sync.WaitGroup
	limit := h.failures.Load() + maxClientErrors
	for range h.cfg.Steps[0].Clients {
		clients.Go(func() {
			for ctx.Err() == nil && h.failures.Load() < limit {
				n := from + taken.Add(1) - 1
				if n >= to {
					return
				}
				do(n)
			}
		})
	}
	clients.Wait()
	if h.failures.Load() >= limit {
		return fmt.Errorf("stopped after %d client errors", maxClientErrors)
	}
	return ctx.Err()
}

// fill runs the transactions, and measures the nodes during each tenth of them.
func (h *historyRun) fill(ctx context.Context) error {
	h.say("running %s transactions with %s; the figures are those of each node in turn", Thousands(float64(h.cfg.History)), h.cfg.Steps[0])
	for i := range uint64(tenths) {
		from, to := i*h.cfg.History/tenths, (i+1)*h.cfg.History/tenths
		tenth := Tenth{Transactions: to}
		done, began := make(chan error, 1), time.Now()
		go func() {
			err := h.forEach(ctx, from, to, func(n uint64) {
				if r, err := h.submit(ctx, h.traffic.client(n), n); err == nil && h.first[n] != nil {
					*h.first[n] = r
				}
			})
			tenth.Throughput = float64(to-from) / time.Since(began).Seconds()
			done <- err
		}()
		nodes, err := h.measureNodes(done)
		if err != nil {
			return err
		}
		tenth.Nodes = nodes
		h.result.Tenths = append(h.result.Tenths, tenth)
		h.say("%s", tenth.describe())
	}
	for _, n := range h.result.Tenths[tenths-1].Nodes {
		h.result.BytesPerTransaction += float64(n.HistoryBytes) / float64(h.cfg.History) / float64(h.cfg.Nodes)
	}
	return nil
}

// measureNodes samples each node's memory until done delivers, and then measures its disk.
func (h *historyRun) measureNodes(done <-chan error) ([]NodeUsage, error) {
	samples := make([][]int64, len(h.nodes.Nodes))
	tick := time.NewTicker(memoryInterval)
	defer tick.Stop()
	var err error
	for running := true; running; {
		select {
		case err = <-done:
			running = false
		case <-tick.C:
		}
		for i, n := range h.nodes.Nodes {
			u, _ := usageOf(n.PID()) // a node that has exited is reported below
			samples[i] = append(samples[i], u.rss)
		}
	}
	var all []NodeUsage
	for i, n := range h.nodes.Nodes {
		window := samples[i][max(0, len(samples[i])-int(memoryWindow/memoryInterval)):]
		var sum int64
		for _, rss := range window {
			sum += rss
		}
		dir := h.nodes.Path(n.Name())
		data, dataErr := directorySize(dir)
		history, historyErr := directorySize(filepath.Join(dir, "history"))
		err = errors.Join(err, exited(n), dataErr, historyErr)
		all = append(all, NodeUsage{
			Node: n.Name(), MemoryBytes: sum / int64(len(window)), PeakMemoryBytes: slices.Max(samples[i]),
			DataBytes: data, HistoryBytes: history,
		})
	}
	return all, err
}

// exited returns an error if the node is no longer running.
func exited(n *localcluster.Node) error {
	if n.Alive() {
		return nil
	}
	return errors.Join(fmt.Errorf("node %s exited unexpectedly", n.Name()), n.Err())
}

// directorySize adds up the files below dir, and counts hard links to one file once. A missing
// directory has size 0, and files that the node deletes meanwhile are skipped.
func directorySize(dir string) (total int64, err error) {
	bySize := map[int64][]fs.FileInfo{}
	err = filepath.Walk(dir, func(_ string, file fs.FileInfo, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err != nil || !file.Mode().IsRegular() {
			return err
		}
		size := file.Size()
		if !slices.ContainsFunc(bySize[size], func(other fs.FileInfo) bool { return os.SameFile(file, other) }) {
			bySize[size] = append(bySize[size], file)
			total += size
		}
		return nil
	})
	return total, err
}

func (h *historyRun) replayAtLeader(ctx context.Context) error { return h.replay(ctx, h.nodes.Admin) }

// replay sends the sampled keys again and compares each response with the first one. The
// client must know the leader's address, and have the load's identity, which scopes the keys.
func (h *historyRun) replay(ctx context.Context, via *client.Client) error {
	view, err := leaderOf(ctx, via)
	if err != nil {
		return err
	}
	var numbers []uint64
	for n, first := range h.first {
		if first.TxID != "" { // otherwise the first request failed, which is already counted
			numbers = append(numbers, n)
		}
	}
	var mu sync.Mutex // guards replay
	replay := Replay{Leader: view.GetLeader(), Keys: len(numbers)}
	err = h.forEach(ctx, 0, uint64(len(numbers)), func(i uint64) {
		n, first := numbers[i], h.first[numbers[i]]
		again, err := h.submit(ctx, via, n)
		mu.Lock()
		defer mu.Unlock()
		switch {
		case err != nil: // counted as a client error
		case again.TxID == first.TxID && again.Outcome == first.Outcome && again.Results == first.Results:
			replay.Same++
			if again.Results != (client.Results{}) {
				replay.WithResults++
			}
		default:
			replay.Different++
			replay.Example = fmt.Sprintf("key %s returned %s %s (%s) first, and then %s %s (%s)", h.traffic.key(n),
				first.TxID, first.Outcome, first.Results, again.TxID, again.Outcome, again.Results)
		}
	})
	h.result.Replays = append(h.result.Replays, replay)
	h.say("%s", replay.describe())
	return err
}

// restarts restarts a follower under load, once after a crash and once after a clean stop.
func (h *historyRun) restarts(ctx context.Context) error {
	for _, how := range []struct {
		signal string
		stop   func(*localcluster.Node) error
	}{{"SIGKILL", (*localcluster.Node).Kill}, {"SIGTERM", (*localcluster.Node).Stop}} {
		view, err := h.cluster.leader(ctx)
		if err != nil {
			return err
		}
		follower := h.nodes.Nodes[0]
		if follower.Name() == view.GetLeader() {
			follower = h.nodes.Nodes[1]
		}
		c, err := h.catchUp(ctx, func(context.Context) (*localcluster.Node, time.Time, error) {
			if err := errors.Join(exited(follower), how.stop(follower)); err != nil {
				return nil, time.Time{}, err
			}
			return follower, time.Now(), follower.Start()
		})
		if err != nil {
			return fmt.Errorf("restart %s after %s: %w", follower.Name(), how.signal, err)
		}
		c.Signal = how.signal
		h.result.Restarts = append(h.result.Restarts, c)
		h.say("%s", c.describe())
	}
	return nil
}

// join adds a node with an empty directory under load.
func (h *historyRun) join(ctx context.Context) error {
	id := fmt.Sprintf("n%d", h.cfg.Nodes+1)
	h.say("adding %s", id)
	c, err := h.catchUp(ctx, func(ctx context.Context) (*localcluster.Node, time.Time, error) {
		began := time.Now()
		n, err := h.nodes.AddNode(ctx, id)
		return n, began, err
	})
	if err != nil {
		return fmt.Errorf("add %s: %w", id, err)
	}
	h.result.Join = &c
	h.say("%s", c.describe())
	return nil
}

// catchUp calls start under load and measures how long the node takes to become ready. The
// start function returns the node and the time at which its process started.
func (h *historyRun) catchUp(ctx context.Context, start func(context.Context) (*localcluster.Node, time.Time, error)) (c CatchUp, err error) {
	failures, clients := h.failures.Load(), h.cfg.Steps[0].Clients
	l := newLoad(func(ctx context.Context, _ uint64) (answer, error) {
		n := h.cfg.History + h.extra.Add(1)
		_, err := h.submit(ctx, h.traffic.client(n), n)
		return committed, err // the load's tally is not read
	})
	l.closed(ctx, clients)
	defer func() {
		l.stop()
		c.Transactions, c.ClientErrors = l.next.Load(), h.failures.Load()-failures
	}()
	waiting, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	if err := localcluster.Await(waiting, "the load to start", func(context.Context) (bool, error) {
		return l.next.Load() > uint64(2*clients), nil
	}); err != nil {
		return c, err
	}
	n, began, err := start(waiting)
	if err != nil {
		return c, err
	}
	err = awaitReady(waiting, n)
	return CatchUp{Node: n.Name(), Seconds: time.Since(began).Seconds()}, err
}

// awaitReady waits until /readyz returns 200. It asks at the operator address, which does not
// use TLS even where the API does.
func awaitReady(ctx context.Context, n *localcluster.Node) error {
	return localcluster.Await(ctx, n.Name()+" to be ready", func(ctx context.Context) (bool, error) {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+n.Profiles()+"/readyz", nil)
		if err != nil {
			return false, err
		}
		res, err := http.DefaultClient.Do(req)
		if err != nil {
			return false, exited(n)
		}
		return res.StatusCode == http.StatusOK, res.Body.Close()
	})
}

// replayAtNewNode makes the node that joined the leader, so that its copy of the history
// answers the sampled keys.
func (h *historyRun) replayAtNewNode(ctx context.Context) error {
	n := h.nodes.Nodes[len(h.nodes.Nodes)-1]
	direct, err := h.nodes.DialNode(n)
	if err != nil {
		return err
	}
	h.nodes.OnClose(direct.Close)
	waiting, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var transferErr error
	if err := localcluster.Await(waiting, n.Name()+" to lead", func(ctx context.Context) (bool, error) {
		if view, err := direct.NodeStatus(ctx, n.Endpoint); err == nil && view.GetLeader() == n.Name() {
			return true, nil
		}
		transferErr = direct.TransferLeadership(ctx, n.Name())
		return false, exited(n)
	}); err != nil {
		return errors.Join(err, transferErr)
	}
	return h.replay(ctx, direct)
}
