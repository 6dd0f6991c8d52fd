// Package chaos runs the matrix of faults on real processes: at every step of the
// protocol, every fault that can happen to a machine, on leader, follower and
// participant. The cells are enumerated, not drawn.
//
// It owns the matrix, the run of a cell and the verdict. The faults are package
// faults', the traffic and the audits package bank's, the processes package
// testcluster's, and the judgement of histories package history's. It needs a binary with
// the failpoints by which it holds a leader at a step, which a release has not. It
// reaches the cluster through transport/client, as a user would, and the
// participants' own files behind its back.
//
// For every cell it holds that the probe, which was held at the step, has the
// outcome that the fault allows, the same on all nodes (rule R1); that nothing was
// committed at a participant while that was undecided or told to nobody (R2); that
// what was said to all clients can be true of one decision a transaction; that
// nothing is left prepared (R7, R10), no branch went against its decision (R9), and
// the participants hold what the log says, to the last coin.
//
// The history cells hold a node in a flush, a snapshot or a transfer of the transaction
// history instead. They also check that every node answers every idempotency key with its
// first response.
//
// The faults in identity.go lead Raft connections to the wrong process.
package chaos

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/bank"
	"github.com/decree-tx/decree/cmd/internal/harness/faults"
	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/coordinator/linearizability"
	"github.com/decree-tx/decree/transport/client"
)

const (
	// cellsPerCluster bounds what is known of one cluster, of which every cell audits
	// all.
	cellsPerCluster = 30
	// maxFailed ends a run: each failed cell keeps a directory, and more of them tell
	// little.
	maxFailed = 5
	// maxFailovers bounds a run to about a day.
	maxFailovers = 50_000
)

// Config says what of the matrix is run.
type Config struct {
	Binary string // path of a decree binary with failpoints
	// Only runs the cells that the pattern names, such as "after-votes/*/leader";
	// empty is the whole matrix.
	Only string
	// Slice begins with that part of the matrix. Every part has each fault with each
	// victim once.
	Slice int
	// Parts is how many parts are run; 0 is all.
	Parts int
	// Failovers runs the cells in which leaders fall again and again until so many
	// have.
	Failovers int
	// Round is the number of the first round. What a cell leaves open, such as which
	// follower, changes with it.
	Round int
	// Budget begins no cell after this time; 0 is none.
	Budget time.Duration
	// Require takes a cell that this machine can't run for a failed one.
	Require bool
	// LogStore is what the nodes keep their log in, boltdb or wal; empty gives each
	// cluster nodes of both kinds.
	LogStore string
	// TLS has all processes and clients speak mutual TLS, with certificates that expire
	// and are replaced all the while.
	TLS  bool
	Seed uint64    // of the traffic
	Out  io.Writer // for people
}

// Validate reports everything that is wrong.
func (c Config) Validate() error {
	var errs []error
	if c.Only != "" {
		_, err := pick(Cells(), c.Only)
		errs = append(errs, err)
	}
	if c.Slice < 0 || c.Slice >= len(steps) {
		errs = append(errs, fmt.Errorf("slice %d: must be between 0 and %d", c.Slice, len(steps)-1))
	}
	if c.Parts < 0 || c.Parts > len(steps) {
		errs = append(errs, fmt.Errorf("parts %d: must be between 0 and %d", c.Parts, len(steps)))
	}
	if c.Failovers < 0 || c.Failovers > maxFailovers {
		errs = append(errs, fmt.Errorf("failovers %d: must be between 0 and %d", c.Failovers, maxFailovers))
	}
	if c.LogStore != "" && c.LogStore != "boltdb" && c.LogStore != "wal" {
		errs = append(errs, fmt.Errorf("log store %q: expected boltdb or wal", c.LogStore))
	}
	if c.Round < 0 {
		errs = append(errs, fmt.Errorf("round %d: must not be negative", c.Round))
	}
	if c.Budget < 0 {
		errs = append(errs, fmt.Errorf("budget %s: must not be negative", c.Budget))
	}
	return errors.Join(errs...)
}

// cells are those of the first round, in the order in which they are run.
func (c Config) cells() []Cell {
	parts := c.Parts
	if parts == 0 {
		parts = len(steps)
	}
	var all []Cell
	for k := range parts {
		all = append(all, slice((c.Slice+k)%len(steps))...)
	}
	if c.Only == "" {
		return all
	}
	picked, err := pick(all, c.Only)
	if err != nil {
		return nil // not in these parts
	}
	return picked
}

// ErrWrong says that a cell failed, or that one was skipped which was required.
var ErrWrong = errors.New("the chaos run failed")

// CellResult is what came of one run of a cell.
type CellResult struct {
	Cell         Cell     `json:"cell"`
	Round        int      `json:"round"`
	Seconds      float64  `json:"seconds"`
	Failovers    int      `json:"failovers"`
	Transactions int      `json:"transactions"`
	Committed    int      `json:"committed"`
	Aborted      int      `json:"aborted"`
	Wrong        []string `json:"wrong,omitempty"`    // what was found
	Evidence     string   `json:"evidence,omitempty"` // the directory with all that is known of a wrong one

	found      bank.Findings
	violations []linearizability.Violation
}

func (r *CellResult) count(entries []bank.Entry) {
	r.Transactions = len(entries)
	for _, e := range entries {
		switch {
		case e.Committed():
			r.Committed++
		case e.Err == nil && e.Result.Outcome == client.Aborted:
			r.Aborted++
		}
	}
}

// run is one run of the matrix.
type run struct {
	cfg     Config
	support faults.Support
	out     *testcluster.Console
	cluster *cluster // that runs the next cell; nil where a new one has to
	result  *Result
}

// Run runs the matrix. Where a cell fails, or one is skipped that is required, the
// error wraps ErrWrong, and the result tells which; with any other error it tells
// what there was until then. Nothing is left running or mounted, and of files only
// the directories of failed cells.
func Run(ctx context.Context, cfg Config) (_ *Result, err error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	r := &run{cfg: cfg, out: testcluster.NewConsole(cfg.Out, 7), result: newResult(cfg)}
	if r.support, err = faults.Probe(); err != nil {
		return nil, err
	}
	r.out.Say("seed %d", cfg.Seed)
	err = errors.Join(r.rounds(ctx), r.closeCluster())
	r.result.end(r.out.Elapsed())
	r.result.print(r.out)
	if err == nil && !r.result.Passed {
		err = fmt.Errorf("%w: %s", ErrWrong, r.result.verdict())
	}
	return r.result, err
}

// rounds runs all cells once, and then those in which leaders fall until enough
// have.
func (r *run) rounds(ctx context.Context) error {
	cells := r.cfg.cells()
	for round := r.cfg.Round; len(cells) > 0; round++ {
		before := r.result.Failovers
		for _, c := range cells {
			if r.over() || round > r.cfg.Round && r.result.Failovers >= r.cfg.Failovers {
				return nil
			}
			if why := c.skip(r.support); why != nil {
				r.result.skip(c, why)
				continue
			}
			if err := r.runCell(ctx, c, round); err != nil {
				return err
			}
		}
		if r.result.Failovers >= r.cfg.Failovers || round > r.cfg.Round && r.result.Failovers == before {
			return nil // there are enough, or there never will be
		}
		cells = deposing(cells)
	}
	return nil
}

func deposing(cells []Cell) []Cell {
	var kept []Cell
	for _, c := range cells {
		if c.deposes() {
			kept = append(kept, c)
		}
	}
	return kept
}

// over reports that no cell is begun any more.
func (r *run) over() bool {
	return r.result.Failed >= maxFailed || r.cfg.Budget > 0 && r.out.Elapsed() > r.cfg.Budget
}

// runCell runs one cell, on a cluster that has not run too many. One on which a cell
// failed is closed: the next one would only fail on what that left.
func (r *run) runCell(ctx context.Context, c Cell, round int) (err error) {
	if r.cluster == nil {
		if r.cluster, err = startCluster(ctx, r.cfg, r.support, nil); err != nil {
			return err
		}
	}
	result, failure := r.cluster.run(ctx, c, round, r.cfg.Seed)
	if ctx.Err() != nil {
		return ctx.Err() // it says nothing about the cell
	}
	if failure != nil {
		result.found.Note("%v", failure)
	}
	result.Wrong = result.found.Texts
	if len(result.Wrong) > 0 {
		r.keep(&result)
	}
	r.result.add(result)
	r.tell(result)
	if r.cluster.cells++; r.cluster.cells >= cellsPerCluster || len(result.Wrong) > 0 {
		return r.closeCluster()
	}
	return nil
}

func (r *run) closeCluster() error {
	if r.cluster == nil {
		return nil
	}
	r.result.Expired += r.cluster.certs.Expired()
	err := r.cluster.Close()
	r.cluster = nil
	return err
}

// again is the command that runs a cell again as it was.
func (r *run) again(c CellResult) string {
	text := fmt.Sprintf("scripts/chaos.sh --only '%s' --round %d --seed %d", c.Cell, c.Round, r.cfg.Seed)
	if r.cfg.LogStore != "" {
		text += " --log-store " + r.cfg.LogStore
	}
	if r.cfg.TLS {
		text += " --tls"
	}
	return text
}

// keep leaves all that is known of a failed cell in its cluster's directory: logs,
// the images of the disks, what was found, and the history.
func (r *run) keep(c *CellResult) {
	r.cluster.Keep()
	dir := r.cluster.Dir()
	c.Evidence = dir
	text := r.again(*c) + "\n" + strings.Join(c.Wrong, "\n") + "\n"
	err := errors.Join(
		linearizability.Save(filepath.Join(dir, "history"), r.again(*c), r.cluster.bank.History.Ops(), c.violations),
		os.WriteFile(filepath.Join(dir, "wrong.txt"), []byte(text), 0o644),
	)
	if err != nil {
		c.Wrong = append(c.Wrong, fmt.Sprintf("cannot save the evidence: %v", err))
	}
}

// tell tells a person about a cell that was run.
func (r *run) tell(c CellResult) {
	word := "ok"
	if len(c.Wrong) > 0 {
		word = "FAILED"
	}
	r.out.Say("%-36s %-6s %5.1fs  %3d transactions  %d failovers so far", c.Cell, word, c.Seconds, c.Transactions, r.result.Failovers)
	for _, text := range c.Wrong {
		r.out.Say("  WRONG: %s", text)
	}
	if len(c.Wrong) > 0 {
		r.out.Say("  the evidence is in %s; to repeat: %s", c.Evidence, r.again(c))
	}
}
