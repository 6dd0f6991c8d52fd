package banktest

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/bank"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/coordinator/linearizability"
	"github.com/decree-tx/decree/fsm/support/async"
)

const (
	// The pause between live audits is at least livePause, and at least livePauses times the
	// duration of the last audit. An audit reads all data and must not dominate the load.
	livePause  = 2 * time.Second
	livePauses = 10
)

// liveAudit holds the results of the audits that ran during the transfers.
type liveAudit struct {
	count int
	found bank.Findings
}

// auditLive audits the databases in turn until ctx ends. A database may not respond during a fault.
func (r *run) auditLive(ctx context.Context) error {
	for {
		start := time.Now()
		for _, o := range r.bank.Stores {
			live, ok := o.(bank.Live)
			if !ok || ctx.Err() != nil {
				continue
			}
			if err := r.auditStore(ctx, live); err != nil && !localcluster.Ended(ctx) && len(r.cfg.Faults) == 0 {
				return fmt.Errorf("read %s: %w", o.Name(), err)
			}
		}
		if !async.Sleep(ctx, max(livePause, livePauses*time.Since(start))) {
			return nil
		}
	}
}

func (r *run) auditStore(ctx context.Context, store bank.Live) error {
	before := r.bank.Ledger.Entries()
	contents, err := store.Posted(ctx, r.bank.ClusterID())
	if err != nil {
		return err
	}
	running := r.bank.Ledger.Running() // Read first, so that an order that finishes meanwhile is not missed.
	found := bank.AuditPosted(before, r.bank.Ledger.Entries(), running, contents)
	for _, text := range found.Texts {
		r.out.Say("WRONG: %s", text)
	}
	r.live.count++
	r.live.found.Add(found)
	return nil
}

// evidence holds the audit's inputs and results. The databases are deleted after the test, so it is
// the only way to trace a transaction or an account after a failure.
type evidence struct {
	bank.Evidence
	audit      bank.Audit
	history    []linearizability.Op
	judged     bank.Findings
	violations []linearizability.Violation
}

// audit reads every node and participant and compares them with the responses to clients.
func (r *run) audit(ctx context.Context) ([]bank.Check, error) {
	ctx, cancel := context.WithTimeout(ctx, r.stepTimeout()+r.out.Elapsed()) // after a long test there is much to read
	defer cancel()
	collected, err := r.bank.Collect(ctx)
	if err != nil {
		return nil, err
	}
	checks := r.checks(collected)
	r.status.AfterAudit(ctx, r.evidence.audit)
	text := fmt.Sprintf("checked %d times after clients had been failing for 10s or the audit found a difference", r.status.Asked)
	return append(checks, bank.NewCheck("status", text, r.status.Found)), nil
}

// checks audits the collected evidence.
func (r *run) checks(read bank.Evidence) []bank.Check {
	r.evidence.Evidence = read
	r.evidence.judged, r.evidence.violations = read.AuditHistory(r.bank.History)
	r.evidence.history = r.bank.History.Ops()
	found := read.Audit(r.bank.Ledger.Refusals())
	r.evidence.audit = found
	branches, resolved := 0, 0
	for _, c := range read.Contents {
		branches += len(c.Branches)
	}
	for _, e := range read.Entries {
		if e.Resolved {
			resolved++
		}
	}
	var settled []string
	for _, p := range r.phases {
		found.Prepared.Add(p.settling.findings())
		settled = append(settled, p.settling.took.Round(time.Millisecond).String())
	}
	all := []bank.Check{
		bank.NewCheck("answers", fmt.Sprintf("%d orders, all with an outcome; %d needed a retry to get it", len(read.Entries), resolved), found.Answers),
		bank.NewCheck("nodes", read.NodeNames()+" agree with each other and with the clients on every transaction", found.Nodes),
		bank.NewCheck("history", fmt.Sprintf("all %d calls and reads are consistent with decisions that never change", len(r.evidence.history)), r.evidence.judged),
		bank.NewCheck("branches", fmt.Sprintf("%d found in the participants, all matching the log", branches), found.Branches),
		bank.NewCheck("heuristics", "none", found.Damage),
		bank.NewCheck("prepared", "nothing is left prepared or unfinished "+strings.Join(settled, ", ")+" after the load stopped", found.Prepared),
		bank.NewCheck("money", fmt.Sprintf("%d, the same as at the start; every balance matches the committed orders", read.Total), found.Money),
		bank.NewCheck("meanwhile", fmt.Sprintf("in %d database reads during the run, the balances matched the marker rows", r.live.count), r.live.found),
	}
	if len(r.cfg.Faults) > 0 {
		all = append(all, bank.NewCheck("recovery", "the cluster had a leader again after each fault", r.faults.found))
	}
	if r.cfg.Failovers > 0 {
		all = append(all, r.checkFailovers())
	}
	return all
}

// checkFailovers checks that the requested number of failovers happened.
func (r *run) checkFailovers() bank.Check {
	seen := r.epochs.failovers()
	var found bank.Findings
	if seen < r.cfg.Failovers {
		found.Note("only %d of the %d requested", seen, r.cfg.Failovers)
	}
	return bank.NewCheck("failovers", fmt.Sprintf("%d (%d requested)", seen, r.cfg.Failovers), found)
}

// save writes the evidence with one record on each line, for grep. It also saves the history, its
// violations and the command that repeats the test.
func (e evidence) save(dir, command string) (path string, err error) {
	if err := linearizability.Save(filepath.Join(dir, "history"), command, e.history, e.violations); err != nil {
		return "", err
	}
	path = filepath.Join(dir, "evidence.txt")
	file, err := os.Create(path) // in our own directory
	if err != nil {
		return "", err
	}
	w := bufio.NewWriter(file)
	for _, entry := range e.Entries {
		outcome := entry.Result.Outcome.String()
		if entry.Err != nil {
			outcome = entry.Err.Error()
		}
		fmt.Fprintf(w, "order %s at %s: %v: %s %s\n", entry.TxID, entry.Submitted.UTC().Format("15:04:05.000"), entry.Moves, outcome, entry.Result.Reason.Detail)
	}
	for _, view := range e.Nodes {
		for _, txid := range slices.Sorted(maps.Keys(view.Transactions)) {
			fmt.Fprintf(w, "node %s has %s: %v\n", view.Node, txid, view.Transactions[txid])
		}
	}
	for _, c := range e.Contents {
		for _, account := range slices.Sorted(maps.Keys(c.Balances)) {
			fmt.Fprintf(w, "%s holds account %s: %d\n", c.Participant, account, c.Balances[account])
		}
		for branch, status := range c.Branches {
			fmt.Fprintf(w, "%s holds branch %s: %s\n", c.Participant, branch, status)
		}
	}
	return path, errors.Join(w.Flush(), file.Close())
}
