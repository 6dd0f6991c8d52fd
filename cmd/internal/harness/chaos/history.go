package chaos

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
)

// This file runs the cells in which a node crashes while the transaction history is written to a
// disk or sent to a follower.

// historySteps are the failpoints of package fsm and its history store.
var historySteps = []step{
	{name: "during-flush", history: true},    // a table file exists, and the manifest does not list it
	{name: "between-flushes", history: true}, // the records are durable, and their keys are not
	{name: afterFlush, history: true},        // the history is durable, and the snapshot is not
	// A follower has stored records, and has not seen the end of the stream.
	{name: "during-transfer", history: true, transfer: true},
	// A follower has the whole history, and has not received the snapshot.
	{name: "after-transfer", history: true, transfer: true},
}

const afterFlush = "after-flush"

// historyCells are the crashes of a leader and of a follower at each history step.
func historyCells() []Cell {
	var cells []Cell
	for _, fault := range []string{"kill", "power"} {
		for _, victim := range []string{Leader, Follower} {
			for _, s := range historySteps {
				cells = append(cells, Cell{s.name, fault, victim})
			}
		}
	}
	return cells
}

// snapshotsToFallBehind is how many snapshots a leader begins before its log certainly lacks an
// entry that a stopped follower needs. The first may already have been in progress, the second
// keeps the entries since the first, and the fourth proves that the third has compacted the log.
const snapshotsToFallBehind = 4

// crashAtHistoryStep holds a node at the cell's step, crashes the victim and restarts it. It needs
// traffic, which causes the snapshots. The node that is held is the victim, or in a transfer the
// receiving follower.
func (r *cellRun) crashAtHistoryStep(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := r.reachHistoryStep(ctx); err != nil {
		return err
	}
	undo, err := r.cell.fault().inject(r)
	if err != nil {
		return errors.Join(err, r.release())
	}
	if err = r.release(); err == nil && r.cell.deposes() {
		err = r.awaitLeader(ctx, r.epoch, r.leader)
	}
	return errors.Join(err, r.awaitOthers(ctx), undo())
}

// chooseHeld picks the nodes of a history cell, and submits a keyed transaction that the interrupted
// flush or transfer has to carry.
func (r *cellRun) chooseHeld(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if r.leader, r.epoch, err = r.AwaitLeader(ctx, 0, nil); err != nil {
		return err
	}
	r.victim, r.held = r.chooseVictim(), r.leader
	if r.cell.Victim == Follower || r.cell.step().transfer {
		r.held = r.Others(r.leader)[r.choice()]
	}
	if err := r.awaitReady(ctx, r.leader); err != nil {
		return err
	}
	if r.cell.step().transfer {
		if err := r.held.Kill(); err != nil {
			return err
		}
	}
	return r.submitKeyed(ctx)
}

// reachHistoryStep returns once the held node waits at the cell's step.
func (r *cellRun) reachHistoryStep(ctx context.Context) error {
	if r.cell.step().transfer {
		for range snapshotsToFallBehind {
			if err := r.holdAt(ctx, r.leader, afterFlush); err != nil {
				return err
			}
			if err := remove(filepath.Join(r.failpoints(r.leader.Name()), afterFlush+".hit")); err != nil {
				return err
			}
		}
	}
	return r.holdAt(ctx, r.held, r.cell.Step)
}

// holdAt arms a failpoint, starts the node if it is down, and waits until the node is held there.
func (c *cluster) holdAt(ctx context.Context, n *localcluster.Node, step string) error {
	armed := filepath.Join(c.failpoints(n.Name()), step)
	if err := errors.Join(os.WriteFile(armed, nil, 0o644), n.StartEnded()); err != nil {
		return err
	}
	return localcluster.Await(ctx, n.Name()+" to be held at "+step, func(context.Context) (bool, error) {
		_, err := os.Stat(armed + ".hit")
		return err == nil, nil
	})
}

// submitKeyed commits a transaction with a new idempotency key, which all later audits send again.
func (r *cellRun) submitKeyed(ctx context.Context) error {
	o := probeOrder()
	o.Key = fmt.Sprintf("key-%d", len(r.bank.Ledger.Entries()))
	return r.bank.SubmitKeyed(ctx, o)
}

// auditKeys has each node lead in turn and sends it every key again, because only a leader looks
// keys up.
func (r *cellRun) auditKeys(ctx context.Context, result *CellResult) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for _, n := range r.Nodes {
		if err := r.MakeLeader(ctx, n); err != nil {
			return err
		}
		result.found.Add(r.bank.AuditKeys(ctx))
	}
	return r.cluster.awaitSettled(ctx)
}
