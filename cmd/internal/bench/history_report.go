package bench

import (
	"errors"
	"fmt"
	"strings"
)

// The goals of a history run. They are printed, but a missed goal is not an error.
const (
	goalMemoryBytes  = 1e9
	goalMemoryGrowth = 1.25 // last tenth over first
	goalThroughput   = 0.85 // last tenth over first
	goalRestart      = 5.0  // seconds
)

// History is the result of a history run. Phases that did not finish are absent.
type History struct {
	Seed   uint64  `json:"seed,string"` // of the keys
	Tenths []Tenth `json:"tenths,omitempty"`
	// BytesPerTransaction is the final size of the history directory, averaged over the nodes
	// and divided by the number of transactions.
	BytesPerTransaction float64 `json:"history_bytes_per_tx"`
	// Replays are the checks of the sampled keys: after the last tenth, and at the new node.
	Replays  []Replay  `json:"replays,omitempty"`
	Restarts []CatchUp `json:"restarts,omitempty"`
	Join     *CatchUp  `json:"join,omitempty"`
	// ClientErrors counts the failed calls and unexpected aborts of all phases.
	ClientErrors     uint64 `json:"client_errors"`
	FirstClientError string `json:"first_client_error,omitempty"`
}

// Tenth is the measurement of one tenth of the transactions.
type Tenth struct {
	Transactions uint64      `json:"transactions"` // since the start of the run
	Throughput   float64     `json:"tx_per_s"`
	Nodes        []NodeUsage `json:"nodes"`
}

// NodeUsage is the memory and disk space that a node uses at the end of a tenth.
type NodeUsage struct {
	Node            string `json:"node"`
	MemoryBytes     int64  `json:"memory_bytes"`      // resident; the mean over memoryWindow
	PeakMemoryBytes int64  `json:"peak_memory_bytes"` // the highest sample of the tenth
	DataBytes       int64  `json:"data_bytes"`        // the data directory, including HistoryBytes
	HistoryBytes    int64  `json:"history_bytes"`
}

// Replay is the result of sending the sampled keys again.
type Replay struct {
	Leader      string `json:"leader"`
	Keys        int    `json:"keys"`
	Same        int    `json:"same"`              // returned their first txid, outcome and results
	WithResults int    `json:"with_results"`      // those of Same whose response had results
	Different   int    `json:"different"`         // keys that are neither Same nor Different got a client error
	Example     string `json:"example,omitempty"` // of a different response
}

// CatchUp is the time that a restarted or new node took to become ready under load.
type CatchUp struct {
	Node         string  `json:"node"`
	Signal       string  `json:"signal,omitempty"` // that stopped the node; empty for a new one
	Seconds      float64 `json:"ready_s"`          // since the process started
	Transactions uint64  `json:"transactions"`     // that clients ran meanwhile
	ClientErrors uint64  `json:"client_errors"`
}

// err returns the correctness failures of the run.
func (h *History) err() error {
	var errs []error
	for _, r := range h.Replays {
		if r.Different > 0 {
			errs = append(errs, fmt.Errorf("%d of %d keys did not return their first response from %s: %s", r.Different, r.Keys, r.Leader, r.Example))
		}
	}
	if h.ClientErrors > 0 {
		errs = append(errs, fmt.Errorf("clients saw %d errors; the first was for %s", h.ClientErrors, h.FirstClientError))
	}
	return errors.Join(errs...)
}

func megabytes(n int64) string { return Thousands(float64(n) / 1e6) }

func (t Tenth) describe() string {
	each := func(figure func(NodeUsage) int64) string {
		var cells []string
		for _, n := range t.Nodes {
			cells = append(cells, megabytes(figure(n)))
		}
		return strings.Join(cells, "/") + " MB"
	}
	return fmt.Sprintf("%11s  %7s tx/s  memory %s  peak %s  data %s  history %s", Thousands(float64(t.Transactions)), Thousands(t.Throughput),
		each(func(n NodeUsage) int64 { return n.MemoryBytes }), each(func(n NodeUsage) int64 { return n.PeakMemoryBytes }),
		each(func(n NodeUsage) int64 { return n.DataBytes }), each(func(n NodeUsage) int64 { return n.HistoryBytes }))
}

func (r Replay) describe() string {
	return fmt.Sprintf("%d of %d keys returned their first response from %s", r.Same, r.Keys, r.Leader)
}

func (c CatchUp) describe() string {
	event := "joined"
	if c.Signal != "" {
		event = "restarted after " + c.Signal
	}
	return fmt.Sprintf("%s %s and was ready in %s, with %d client errors in %s transactions",
		c.Node, event, seconds(c.Seconds), c.ClientErrors, Thousands(float64(c.Transactions)))
}

// history prints the results against their goals. The tenths were printed during the run.
func (t *sheet) history(h *History) {
	goal := func(met bool, format string, args ...any) string {
		verdict := "met"
		if !met {
			verdict = "NOT MET"
		}
		return fmt.Sprintf("(goal: %s; %s)", fmt.Sprintf(format, args...), verdict)
	}
	if len(h.Tenths) == tenths {
		first, last := h.Tenths[0], h.Tenths[tenths-1]
		for i, n := range last.Nodes {
			growth := float64(n.MemoryBytes) / float64(first.Nodes[i].MemoryBytes)
			t.row("memory", "%s ended with %s MB, %.2f times the first tenth %s", n.Node, megabytes(n.MemoryBytes), growth,
				goal(n.MemoryBytes < goalMemoryBytes && growth <= goalMemoryGrowth, "under %s MB and at most %g times", megabytes(goalMemoryBytes), goalMemoryGrowth))
		}
		share := last.Throughput / first.Throughput
		t.row("throughput", "%s tx/s in the last tenth, %.0f%% of the first %s", Thousands(last.Throughput), 100*share,
			goal(share >= goalThroughput, "at least %g%%", 100*goalThroughput))
		t.row("history", "%s bytes per transaction on each node", Thousands(h.BytesPerTransaction))
	}
	for _, r := range h.Replays {
		t.row("keys", "%s %s", r.describe(), goal(r.Same == r.Keys, "all"))
	}
	for _, c := range h.Restarts {
		t.row("restart", "%s %s", c.describe(), goal(c.Seconds <= goalRestart, "within %gs", goalRestart))
	}
	if h.Join != nil {
		t.row("join", "%s %s", h.Join.describe(), goal(h.Join.ClientErrors == 0, "no errors"))
	}
	t.row("errors", "%d client errors in the whole run", h.ClientErrors)
}
