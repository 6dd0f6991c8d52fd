// Package bare is the benchmark's baseline: a node that runs only Raft, with package cluster's
// settings and a no-op state machine. Callers in the same process propose entries and wait for
// them.
//
// With no clients, API calls or transactions, it measures the limit of the machine. Any cost beyond
// that is decree's overhead. It has no other use.
package bare

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	hdr "github.com/HdrHistogram/hdrhistogram-go"
	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster"
)

// Config configures one node.
type Config struct {
	Cluster cluster.Config // FSM is filled in here
	Control string         // host:port at which it takes requests
}

// The HTTP paths that a node serves.
const (
	LeadsPath = "/leads" // 200 on the leader, otherwise 503
	ApplyPath = "/apply" // runs a Request and answers a Result
)

// Request starts callers that propose entries in a closed loop.
type Request struct {
	Callers  int           `json:"callers"`
	Bytes    int           `json:"bytes"` // of an entry
	Warmup   time.Duration `json:"warmup_ns"`
	Duration time.Duration `json:"duration_ns"`
}

// Result holds the measurements for a request, excluding the warm-up.
type Result struct {
	Entries uint64        `json:"entries"`
	Failed  uint64        `json:"failed"`
	Span    time.Duration `json:"span_ns"`
	// Latency is an HDR histogram of the time to apply an entry, in microseconds.
	Latency *hdr.Snapshot `json:"latency"`
}

// Latencies are kept in microseconds, to three digits, up to a minute.
const (
	longest = int64(time.Minute / time.Microsecond)
	digits  = 3
)

// headerTimeout bounds the time for reading a request's headers.
const headerTimeout = 5 * time.Second

// Serve runs a node until ctx ends.
func Serve(ctx context.Context, cfg Config) error {
	l, err := net.Listen("tcp", cfg.Control)
	if err != nil {
		return err
	}
	n := &node{}
	server := &http.Server{Handler: n.handler(), ReadHeaderTimeout: headerTimeout}
	served := make(chan error, 1)
	go func() { served <- server.Serve(l) }()

	cfg.Cluster.FSM = nothing{}
	member, err := cluster.Open(ctx, cfg.Cluster)
	if err == nil {
		n.open(ctx, member)
		select {
		case <-ctx.Done():
		case err = <-served:
			served <- nil
		}
		err = errors.Join(err, member.Close(context.Background()))
	}
	err = errors.Join(err, server.Close())
	if end := <-served; !errors.Is(end, http.ErrServerClosed) {
		err = errors.Join(err, end)
	}
	return err
}

// node answers requests, once it is open.
type node struct {
	member atomic.Pointer[cluster.Node]
	leads  atomic.Bool
}

func (n *node) open(ctx context.Context, member *cluster.Node) {
	n.member.Store(member)
	member.Lead(func(leading context.Context, _ uint64) {
		n.leads.Store(true)
		defer n.leads.Store(false)
		select {
		case <-leading.Done():
		case <-ctx.Done():
		}
	})
}

func (n *node) handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET "+LeadsPath, func(w http.ResponseWriter, _ *http.Request) {
		if !n.leads.Load() {
			http.Error(w, "another node leads", http.StatusServiceUnavailable)
		}
	})
	mux.HandleFunc("POST "+ApplyPath, n.serveApply)
	return mux
}

func (n *node) serveApply(w http.ResponseWriter, r *http.Request) {
	var req Request
	if err := json.NewDecoder(r.Body).Decode(&req); err != nil || req.Callers < 1 || req.Bytes < 1 || req.Duration <= 0 {
		http.Error(w, fmt.Sprintf("no request: %+v, %v", req, err), http.StatusBadRequest)
		return
	}
	if !n.leads.Load() {
		http.Error(w, "another node leads", http.StatusServiceUnavailable)
		return
	}
	result, err := run(r.Context(), n.member.Load(), req)
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	json.NewEncoder(w).Encode(result) // An error means that the client has disconnected.
}

// run carries out a request.
func run(ctx context.Context, member *cluster.Node, req Request) (Result, error) {
	begin := time.Now().Add(req.Warmup)
	c := &callers{
		member: member, entry: []byte(strings.Repeat("e", req.Bytes)),
		begin: begin, end: begin.Add(req.Duration), latency: hdr.New(1, longest, digits),
	}
	var calling sync.WaitGroup
	for range req.Callers {
		calling.Go(func() { c.call(ctx) })
	}
	calling.Wait()
	return Result{
		Entries: uint64(c.latency.TotalCount()), Failed: c.failed,
		Span: req.Duration, Latency: c.latency.Export(),
	}, ctx.Err()
}

// callers is the shared state of goroutines that each propose one entry at a time.
type callers struct {
	// set once by run
	member     *cluster.Node
	entry      []byte
	begin, end time.Time // the measured interval

	mu      sync.Mutex // guards what follows
	failed  uint64
	latency *hdr.Histogram
}

// call runs one caller.
func (c *callers) call(ctx context.Context) {
	for ctx.Err() == nil {
		start := time.Now()
		if start.After(c.end) {
			return
		}
		_, _, err := c.member.Apply(c.entry).Wait(ctx)
		if now := time.Now(); now.After(c.begin) && now.Before(c.end) {
			c.record(now.Sub(start), err)
		}
	}
}

func (c *callers) record(took time.Duration, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err != nil {
		c.failed++
		return
	}
	c.latency.RecordValue(min(max(took.Microseconds(), 1), longest))
}

// nothing is a state machine without a state.
type nothing struct{}

func (nothing) Apply(*raft.Log) any { return nil }

func (nothing) ApplyBatch(logs []*raft.Log) []any { return make([]any, len(logs)) }

func (nothing) Snapshot() (raft.FSMSnapshot, error) { return nothing{}, nil }

func (nothing) Restore(r io.ReadCloser) error { return r.Close() }

func (nothing) Persist(sink raft.SnapshotSink) error { return sink.Close() }

func (nothing) Release() {}

// Peers parses a comma-separated list of id=raft-address.
func Peers(list string) ([]cluster.Peer, error) {
	var peers []cluster.Peer
	for member := range strings.SplitSeq(list, ",") {
		id, address, ok := strings.Cut(member, "=")
		if !ok {
			return nil, fmt.Errorf("%s: expected id=host:port", strconv.Quote(member))
		}
		peers = append(peers, cluster.Peer{ID: id, RaftAddress: address})
	}
	return peers, nil
}
