package sim

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file plays an operator who acts during a disaster, without waiting until the cluster has read its databases.

var operator = fsm.Operator{Who: "sim", Why: "a disaster"}

// operate runs a command at the leader, if there is one.
func (w *World) operate(what string, command func(context.Context, *process) error) error {
	leader := w.leader()
	if leader == nil {
		return coordinator.ErrNotLeader
	}
	ctx, cancel := context.WithTimeout(context.Background(), leaderTimeout)
	defer cancel()
	err := command(ctx, leader)
	w.log("an operator %s: %v", what, err)
	return err
}

// act runs one of operatorActs.
func (w *World) act(act string) {
	switch act {
	case abortsCommit:
		w.abortCommit(false)
	case forcesAbort:
		w.abortCommit(true)
	case decides:
		w.arbitrateNext()
	case acceptsKeys:
		w.operate("accepts the keys", func(ctx context.Context, at *process) error { return at.node.AcceptKeys(ctx, operator) })
	case pauses:
		if name := w.anyLedger(); w.rng.IntN(2) == 0 {
			w.pauseLedger(name)
		} else {
			w.resumeLedger(name)
		}
	case dismisses:
		w.dismissLostLog()
	}
}

func (w *World) pauseLedger(name string) {
	w.everPaused[name] = true
	w.operate("pauses "+name, func(ctx context.Context, at *process) error {
		_, err := at.node.Pause(ctx, operator, name)
		return err
	})
}

func (w *World) resumeLedger(name string) {
	w.operate("resumes "+name, func(ctx context.Context, at *process) error {
		_, _, err := at.node.Resume(ctx, operator, name, coordinator.CheckFirst)
		return err
	})
}

// resumeLedgers returns once no ledger is paused, or the cluster has halted or must be recovered.
func (w *World) resumeLedgers() {
	for _, name := range ledgerNames {
		if !w.await(finishTimeout, func() bool {
			leader := w.leader()
			if leader == nil {
				w.repairAll()
				return w.protectingMajority() != nil
			}
			if p, _ := leader.node.Machine.Participant(name); !p.IsPaused() || leader.node.Machine.Cluster().Halted {
				return true
			}
			w.resumeLedger(name)
			w.sleep(shortWait)
			return false
		}) {
			w.violation("%s cannot be resumed", name)
		}
	}
}

// protectingMajority returns the members that have exited to protect a committed entry, if they are a majority. No
// leader can then log a halt, and a restart leads to the same exits.
func (w *World) protectingMajority() []*member {
	all := w.all()
	w.mu.Lock()
	defer w.mu.Unlock()
	if protecting := slices.DeleteFunc(all, func(m *member) bool { return !m.protects }); len(protecting) > len(all)/2 {
		return protecting
	}
	return nil
}

// provenCommits returns the txids that have a committed row, oldest first. If some of them are still prepared at
// another ledger, it returns only those, because an abort would split them.
func (w *World) provenCommits() []txn.TxID {
	w.mu.Lock()
	defer w.mu.Unlock()
	var all, half []txn.TxID
	for i, name := range ledgerNames {
		l := w.bank.ledgers[name]
		for _, r := range l.commits() {
			for _, m := range r.markers() {
				if l.status(m) != participants.StatusCommitted {
					continue
				}
				all = append(all, m.txid)
				for other := range w.bank.ledgers[ledgerNames[1-i]].prepared {
					if other.txid == r.txid {
						half = append(half, m.txid)
					}
				}
			}
		}
	}
	if len(half) > 0 {
		return half
	}
	slices.SortFunc(all, func(a, b txn.TxID) int { return slices.Compare(a[:], b[:]) })
	return all
}

// abortCommit tries to abort a recent transaction that has a committed row.
func (w *World) abortCommit(force bool) {
	ids := w.provenCommits()
	if ids = ids[max(0, len(ids)-20):]; len(ids) == 0 {
		return
	}
	id := ids[w.rng.IntN(len(ids))]
	w.mu.Lock()
	w.hurried[id] = true
	w.mu.Unlock()
	what, undo := "aborts ", func() {}
	if force {
		what, undo = "forces the abort of ", w.markForced(id)
	}
	w.operate(what+id.String(), func(ctx context.Context, at *process) error {
		decided, err := at.node.Coordinator.Arbitrate(ctx, []txn.Command{txn.Arbitrate{ID: id, Decision: txn.Abort}}, force)
		aborted := len(decided) > 0 && decided[0].Decision() == txn.Abort
		switch {
		case aborted && !w.isForced(id):
			w.violation("an operator has aborted %s without force, although it has a committed row", id)
		case aborted && force:
			w.countDisasterEvent(commitAborted)
		case err == nil, errors.Is(err, txn.ErrNotLost), errors.Is(err, txn.ErrLost):
			undo()
		}
		return err
	})
}

// markForced marks a transaction, and its members if it is a batch.
func (w *World) markForced(id txn.TxID) (undo func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	before := maps.Clone(w.forced)
	for _, l := range w.bank.ledgers {
		for _, r := range l.wal {
			for _, m := range r.markers() {
				if r.txid == id || m.txid == id {
					w.forced[m.txid] = true
				}
			}
		}
	}
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.forced = before
	}
}

func (w *World) isForced(id txn.TxID) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.forced[id] || w.abandoned.Load()
}

// dismissLostLog accepts the loss of the commits since the snapshots. If nothing was lost, it excuses nothing.
func (w *World) dismissLostLog() {
	before := w.abandoned.Load()
	w.abandoned.Store(w.rolledBack.Load() || before)
	kind, what := txn.DismissFindings, "dismisses the lost log"
	if w.rng.IntN(2) == 0 {
		kind, what = txn.DismissUnread, "ends the wait for unread databases"
	}
	err := w.operate(what, func(ctx context.Context, at *process) error {
		return at.node.Dismiss(ctx, operator, kind, false)
	})
	if err != nil && !errors.Is(err, coordinator.ErrOutcomeUnknown) {
		w.abandoned.Store(before)
	}
}

// actDuringOutage lets time pass while the operator acts and leaders fail.
func (w *World) actDuringOutage(d disaster) {
	acts := slices.DeleteFunc(slices.Clone(operatorActs), func(act string) bool {
		return !d.has(act) || act == dismisses && d.loss != restartedAll && !w.rolledBack.Load()
	})
	for end := time.Now().Add(d.outage); time.Now().Before(end); w.sleep(between(w.rng, 0, d.outage/4)) {
		if len(acts) > 0 {
			w.act(acts[w.rng.IntN(len(acts))])
		}
		if leader := w.leader(); leader != nil && w.rng.IntN(12) == 0 { // Its successor must inherit its doubts.
			w.log("%s crashes", leader.member.id)
			w.crash(leader)
			w.restartIfDown(leader.member)
		}
	}
}
