package drive_test

// The simulator's disaster recovery (R15). Some worlds take periodic backups, and sometimes lose every node.
// They restart from a backup, like "decree snapshot restore", or from a failed leader's log, like "decree
// cluster recover". Only the oracle remembers what the cluster lost. Participants keep their state, clients
// keep their answers, and earlier messages still arrive.

import (
	"maps"
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

const (
	saveInterval       = 300 * time.Millisecond
	maxClusterLifetime = time.Second           // in a world with restores
	restoreSkew        = 20 * time.Millisecond // the client clock skew that a restore allows for
)

// backup is the replicated state at one index, with the oracle's record of expired transactions.
type backup struct {
	cluster      txn.Cluster
	index        uint64
	states, last map[txn.TxID]*txn.Transaction
	open         []txn.TxID
}

func (w *world) copyState() backup {
	return backup{w.cluster, w.index, maps.Clone(w.states), maps.Clone(w.last), slices.Clone(w.open)}
}

// save models decree snapshot save.
func (w *world) save() {
	if w.faultsOff {
		return
	}
	if w.opened != 0 {
		w.saved = append(w.saved, w.copyState())
		w.logf("--- the state is saved, as of entry %d", w.index)
	}
	w.after(w.upTo(saveInterval), w.save)
}

// loseCluster destroys every node and restores one of the latest backups.
func (w *world) loseCluster() {
	switch {
	case w.faultsOff:
		return
	case len(w.saved) == 0:
		w.after(saveInterval, w.loseCluster)
		return
	}
	w.after(maxClusterLifetime/4+w.upTo(maxClusterLifetime), w.loseCluster)
	w.logf("--- every node is lost")
	nodes := w.deposed
	if w.leader != nil {
		nodes = append(nodes, w.leader)
		w.leader, w.failAtStep = nil, ""
		w.after(w.latency(), w.elect) // otherwise an election is already scheduled
	}
	w.deposed, w.inherited = nil, nil
	for _, l := range nodes {
		l.dead = true
	}
	for _, l := range nodes {
		l.failWaiters()
	}
	i := max(0, len(w.saved)-1-w.rng.IntN(3))
	w.restore(w.saved[i])
	w.saved = w.saved[:i+1] // later backups belong to the abandoned history
}

// recoveredState returns what decree cluster recover would make of a failed leader's log. Its last entries may
// be uncommitted, so their decisions are reverted to in doubt.
func (w *world) recoveredState(l *leader) backup {
	b := w.copyState()
	proven := b.index
	for _, e := range l.inFlight {
		b.index++
		cluster, err := b.cluster.Admit(e.header)
		if err != nil {
			w.violate("R3: a leader has proposed an entry of another's epoch: %v", err)
		}
		b.cluster = cluster
		for _, p := range e.proposals {
			if c, ok := p.command.(txn.CommitBatch); ok {
				changed, _ := stepBatch(txn.At{Cluster: cluster, Index: b.index}, b.states, c)
				for _, tx := range changed {
					b.states[tx.ID] = tx
				}
				continue
			}
			id := p.command.Transaction()
			if next, _, err := txn.Step(txn.At{Cluster: cluster, Index: b.index}, b.states[id], p.command); err == nil {
				b.states[id] = next
			}
		}
	}
	b.open = nil
	for id, tx := range b.states {
		if tx.Decided.Index > proven {
			tx = tx.InDoubt()
		}
		b.keep(id, tx)
	}
	slices.SortFunc(b.open, func(x, y txn.TxID) int { return slices.Compare(x[:], y[:]) })
	return b
}

func (b *backup) keep(id txn.TxID, tx *txn.Transaction) {
	if tx == nil {
		delete(b.states, id)
		delete(b.last, id)
		return
	}
	b.states[id], b.last[id] = tx, tx
	if !tx.State.Finished() {
		b.open = append(b.open, id)
	}
}

// restore restarts the cluster from a backup.
func (w *world) restore(b backup) {
	w.stats.restores++
	for id, tx := range w.last {
		w.recordLost(tx, b.last[id])
	}
	for id, tx := range b.states {
		if !tx.State.Decided() && w.lost[id] == nil {
			w.lost[id] = tx // it came from entries that were never committed
		}
	}
	w.cluster, w.index, w.states, w.last, w.open = w.reopen(b.cluster), b.index, maps.Clone(b.states), maps.Clone(b.last), slices.Clone(b.open)
	w.term, w.opened, w.restored = w.cluster.Epoch, w.cluster.Epoch, w.now
	w.logf("--- restored as of entry %d, in epoch %d: %d unfinished", w.index, w.term, len(w.open))
}

// reopen marks the state as restored. Like decree snapshot restore, it uses the time in milliseconds as the
// epoch. Sometimes a careless operator first tries the backup's own epoch.
func (w *world) reopen(c txn.Cluster) txn.Cluster {
	until := w.now.Add(restoreSkew)
	if w.chance(200) {
		if hasty, err := c.Reopen(txn.Restored{Epoch: c.Epoch, Until: until}); err == nil {
			return hasty
		}
	}
	again, err := c.Reopen(txn.Restored{Epoch: max(uint64(w.now)/1e6, c.Epoch+1), Until: until})
	if err != nil {
		w.violate("R15: nothing can be restored: %v", err)
	}
	return again
}

// recordLost records in the oracle a transaction that is missing or undecided in the backup.
func (w *world) recordLost(tx, copied *txn.Transaction) {
	if copied != nil && copied.State.Decided() {
		if copied.Decision() != tx.Decision() {
			w.violate("R15: %s comes back as %s, and was %s", w.name(tx.ID), copied.State, tx.State)
		}
		return
	}
	if was := w.lost[tx.ID]; was == nil || !was.State.Decided() {
		w.lost[tx.ID] = tx
	}
	if tx.State.Decided() {
		w.stats.lost++
	}
	if tx.Decision() == txn.Commit {
		w.countIfBatch(tx.ID, "a restore loses a commit")
	}
}

// checkAfterRestore checks that a restored cluster neither runs nor decides a transaction in doubt. An operator
// decides only such transactions, and never contradicts a decision that was observed.
func (w *world) checkAfterRestore(prev, next *txn.Transaction, c txn.Command) {
	id := next.ID
	was, inDoubt := w.lost[id]
	if _, staged := c.(txn.Stage); staged && prev == nil && inDoubt {
		w.violate("R11: %s is run again after a restore, and was %s before", w.name(id), was.State)
	}
	if !next.State.Decided() || prev != nil && prev.State.Decided() {
		return
	}
	_, byOperator := c.(txn.Arbitrate)
	unknown := prev == nil && id.Time() <= max(w.cluster.Restored.Until, w.cluster.Horizon)
	switch {
	case !byOperator && inDoubt:
		w.violate("R15: a %T decides %s, which was %s before a restore", c, w.name(id), was.State)
	case !byOperator:
		return
	case !inDoubt && !unknown:
		w.violate("R15: an operator decides %s, which is not in doubt: it was %s", w.name(id), stateOf(prev))
	case inDoubt && was.State.Decided() && was.Decision() == next.Decision():
		return // keep the oracle's record, which has the content
	case inDoubt && w.seen(was) && !w.reusedTxids[id]:
		w.violate("R15: an operator decides %s of %s, but it was observed to be %s", next.Decision(), w.name(id), was.State)
	}
	w.stats.arbitrations++
	w.countIfBatch(id, "an operator decides")
	w.lost[id] = next
	for _, member := range w.lost { // No one has observed the commit of these either.
		if batch, _ := member.Batch(); batch == id && next.Decision() == txn.Abort {
			w.lost[member.ID] = member.InDoubt()
		}
	}
}

// seen reports whether a client received the decision, or a participant committed because of it.
func (w *world) seen(tx *txn.Transaction) bool {
	if w.reported[tx.ID] != txn.Undecided {
		return true
	}
	return tx.Decision() == txn.Commit && slices.ContainsFunc(w.resources, func(r *resource) bool {
		return r.effects[branchID{tx.ID, tx.Branch(r.name)}] > 0
	})
}

// actualOutcome returns a transaction's state from the log, or from before a restore if the log has at most a
// matching tombstone.
func (w *world) actualOutcome(id txn.TxID) *txn.Transaction {
	tx, was := w.last[id], w.lost[id]
	if was != nil && was.State.Decided() && (tx == nil || tx.Tombstone() && tx.Decision() == was.Decision()) {
		return was
	}
	return tx
}

// ambiguous reports whether a txid was used with different contents and then lost, so that its branches at the
// participants cannot be attributed to either.
func (w *world) ambiguous(id txn.TxID) bool { return w.reusedTxids[id] && w.lost[id] != nil }

// restoreExplains reports whether a restore accounts for damage: the txid is ambiguous, or a commit reached a
// branch whose read-only vote was lost.
func (w *world) restoreExplains(k branchID, damage *participants.Heuristic) bool {
	return w.ambiguous(k.txid) || damage.Receipt == txn.HeuristicAbort && w.onlyRead(k)
}

// onlyRead reports whether a branch was read-only in a commit that a restore lost.
func (w *world) onlyRead(k branchID) bool {
	was := w.lost[k.txid]
	return was != nil && was.Decision() == txn.Commit && k.number <= len(was.Branches) && was.Branches[k.number-1].Vote == txn.VoteReadOnly
}
