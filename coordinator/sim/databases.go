package sim

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file makes two participants databases that lose their latest commits, with or without a failover, and
// sometimes get them back. It checks that exactly the missing commits end up as damage, and that no consistent
// read succeeds while a loss is unreported (R9).

var databaseNames = participantNames[:2]

// database records how a database differs from its fake, which keeps every commit. It is guarded by World.mu.
type database struct {
	server   int                              // incremented by a failover
	restores int                              // how often the missing commits came back
	missing  map[txn.TxID]participants.Status // aborted, or prepared again
	everLost map[txn.TxID]participants.Branch
	reported map[txn.TxID]bool // passed to OnDamage
}

func newDatabases() map[string]*database {
	all := map[string]*database{}
	for _, name := range databaseNames {
		all[name] = &database{missing: map[txn.TxID]participants.Status{}, everLost: map[txn.TxID]participants.Branch{}, reported: map[txn.TxID]bool{}}
	}
	return all
}

// disturbDatabase makes a random database lose commits or get them back, and then starts some reads.
func (w *World) disturbDatabase() {
	name := databaseNames[w.rng.IntN(len(databaseNames))]
	if w.rng.IntN(4) == 0 {
		w.log("%s gets its missing commits back", name)
		w.mu.Lock()
		w.Restored += len(w.databases[name].missing)
		w.databases[name].restores++
		clear(w.databases[name].missing)
		w.mu.Unlock()
	} else {
		w.loseCommits(name, w.rng.IntN(2) == 0)
	}
	for range 2 {
		w.startRead(between(w.rng, 0, 400*time.Millisecond), nil)
	}
	w.sleep(between(w.rng, 0, 600*time.Millisecond))
}

// loseCommits takes a database back in time, but not to before the cluster began to check it.
func (w *World) loseCommits(name string, failover bool) {
	leader := w.leader()
	if leader == nil {
		return
	}
	p, _ := leader.node.Machine.Participant(name)
	count, lost := 1+w.rng.IntN(5), []txn.TxID{}
	w.mu.Lock()
	db := w.databases[name]
	for _, id := range slices.Backward(w.commits[name]) {
		tx, known := leader.node.Machine.Transaction(id)
		if len(lost) == count || !known || p.Lineage.Scope == 0 || tx.Staged.Index <= p.Lineage.Since {
			break
		}
		if _, gone := db.missing[id]; !gone {
			lost = append(lost, id)
			db.everLost[id], db.missing[id] = w.branch(id, tx.Branch(name)), participants.StatusAborted
			if w.rng.IntN(4) == 0 {
				db.missing[id] = participants.StatusPrepared
			}
		}
	}
	if failover {
		db.server++
	}
	w.LostCommits += len(lost)
	w.mu.Unlock()
	w.log("%s loses the commits %v (failover: %t)", name, lost, failover)
}

// checkDamage accepts damage only for a commit that a database has lost.
func (w *World) checkDamage(node string, d coordinator.Damage) {
	if slices.Contains(ledgerNames, d.Participant) {
		w.checkLedgerDamage(node, d)
		return
	}
	w.mu.Lock()
	db := w.databases[d.Participant]
	lost := db != nil && db.everLost[d.TxID].Number == d.Branch
	if lost {
		db.reported[d.TxID] = true
	}
	w.mu.Unlock()
	if !lost && !slices.Contains(xaResources, d.Participant) { // auditXA checks those
		w.violation("%s reports damage of %s at %s: %s, %s", node, d.TxID, d.Participant, d.Receipt, d.Evidence)
	}
}

// watchLosses notes the commits that are missing when a read begins. Call the result if the read succeeds.
func (w *World) watchLosses(at *process, name string) (check func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	db := w.databases[name]
	if db == nil {
		return func() {}
	}
	missing, restores := maps.Clone(db.missing), db.restores
	return func() {
		for id := range missing {
			w.mu.Lock()
			_, still := db.missing[id]
			unreported := still && db.restores == restores && !db.reported[id]
			w.mu.Unlock()
			if b, ok := branchAt(at, id, name); unreported && ok && b.Receipt != txn.HeuristicAbort && b.Resolved == txn.Undecided {
				w.violation("a read at %s succeeded although %s lacks the commit of %s, which is not reported", at.member.id, name, id)
			}
		}
	}
}

func branchAt(proc *process, id txn.TxID, name string) (txn.Branch, bool) {
	tx, known := proc.node.Machine.Transaction(id)
	if !known || tx.Branch(name) == 0 {
		return txn.Branch{}, false
	}
	return tx.Branches[tx.Branch(name)-1], true
}

// settleDatabases waits until the damage matches the databases. It then repeats that after one more loss, which
// the leader has to find without a failover or a read.
func (w *World) settleDatabases() {
	for _, name := range databaseNames {
		if w.awaitDamage(name) {
			w.loseCommits(name, false)
			w.awaitDamage(name)
		}
	}
}

func (w *World) awaitDamage(name string) bool {
	settled := w.await(finishTimeout, func() bool { return w.wrongDamage(name) == "" })
	if !settled {
		w.violation("after %s, %s", finishTimeout, w.wrongDamage(name))
	}
	return settled
}

// wrongDamage describes one difference between a database and the leader's record, or returns "".
func (w *World) wrongDamage(name string) string {
	leader := w.leader()
	if leader == nil {
		return "there is no leader"
	}
	if p, _ := leader.node.Machine.Participant(name); p.Lineage.Unchecked != 0 {
		return "the full check of " + name + " is still due"
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	db := w.databases[name]
	for id := range db.everLost {
		b, _ := branchAt(leader, id, name)
		status, missing := db.missing[id]
		// A commit that comes back before its transaction has finished is resolved, and is not checked again.
		if b.Resolved == txn.Commit && db.restores > 0 {
			continue
		}
		if status == participants.StatusPrepared || missing != (b.Receipt == txn.HeuristicAbort) {
			return fmt.Sprintf("%s has the receipt %q from %s (missing: %t, %s)", id, b.Receipt, name, missing, status)
		}
	}
	return ""
}

// databaseConnection is a database as one process sees it.
type databaseConnection struct {
	*checkedParticipant
	db      *database
	lineage participants.Lineage
}

// use records the present server in the lineage, as the SQL drivers do, and then calls f with World.mu held.
func (c databaseConnection) use(ctx context.Context, f func()) error {
	w := c.process.world
	if err := c.reachable(); err != nil {
		return err
	}
	w.mu.Lock()
	server := strconv.Itoa(c.db.server)
	w.mu.Unlock()
	if last, _ := c.lineage.Load(); last != server {
		if err := c.lineage.Save(ctx, last, server, last != ""); err != nil {
			return err
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	f()
	return nil
}

// Commit implements participants.Participant.
func (c databaseConnection) Commit(ctx context.Context, b participants.Branch) error {
	var status participants.Status
	err := c.use(ctx, func() {
		if status = c.db.missing[b.TxID]; status == participants.StatusPrepared {
			delete(c.db.missing, b.TxID)
		}
	})
	if err != nil {
		return err
	}
	if status == participants.StatusAborted {
		return &participants.Heuristic{Receipt: txn.HeuristicAbort, Detail: "the branch is neither prepared nor committed"}
	}
	return c.checkedParticipant.Commit(ctx, b)
}

// Recover implements participants.Participant.
func (c databaseConnection) Recover(ctx context.Context, cluster string) ([]participants.Branch, error) {
	prepared, err := c.checkedParticipant.Recover(ctx, cluster)
	if err != nil {
		return nil, err
	}
	err = c.use(ctx, func() {
		for id, status := range c.db.missing {
			if status == participants.StatusPrepared {
				prepared = append(prepared, c.db.everLost[id])
			}
		}
	})
	return prepared, err
}

// CheckCommits implements participants.CommitChecker. The answer is a little old when it arrives.
func (c databaseConnection) CheckCommits(ctx context.Context, branches []participants.Branch) ([]participants.Status, error) {
	defer time.Sleep(time.Millisecond)
	statuses := make([]participants.Status, len(branches))
	for i, b := range branches {
		if statuses[i] = c.process.world.fakes[c.name].State(b); statuses[i] == participants.StatusUnknown {
			statuses[i] = participants.StatusAborted
		}
	}
	return statuses, c.use(ctx, func() {
		for i, b := range branches {
			if status, missing := c.db.missing[b.TxID]; missing {
				statuses[i] = status
			}
		}
	})
}
