package fsm

import (
	"errors"

	"github.com/decree-tx/decree/fsm/txn"
)

// ErrNoCluster means that the state comes from a cluster that never had a leader.
var ErrNoCluster = errors.New("the state comes from a cluster that never elected a leader")

// Reopen prepares a restored state for use. Such a state may lack decisions, which the cluster must
// not guess (R15; see [txn.Restored]). The machine must not belong to a running node, because the
// change is not logged and is saved only by the next snapshot. Reopen returns ErrNoCluster or an
// error from txn.Cluster.Reopen.
func (m *Machine) Reopen(r txn.Restored) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.err(); err != nil {
		return err
	}
	if m.state.clusterID == "" {
		return ErrNoCluster
	}
	s, before := m.state, m.state.cluster
	cluster, err := before.Reopen(r)
	if err != nil {
		return err
	}
	// A leader would raise the level too, but the time of the loss must be saved before that.
	hadRecovery := s.level.hasRecovery()
	s.cluster = cluster
	s.raiseLevel(Baseline)
	if !hadRecovery {
		s.recovery = txn.Recovery{Checked: before.Epoch}
	}
	halt := s.recovery.Scan.Halt
	if s.recovery = s.recovery.Reopen(before, cluster.Restored); before.Halted {
		s.recovery.Scan.Halt = halt
	}
	m.level.Store(uint32(m.state.level))
	return nil
}

// DismissOldCluster applies [txn.DismissOldCluster]. It follows Reopen, under the same conditions.
func (m *Machine) DismissOldCluster() {
	m.mu.Lock()
	defer m.mu.Unlock()
	_, m.state.recovery = txn.DismissOldCluster.Apply(m.state.cluster, m.state.recovery)
}

// Doubt reverts the decisions that were applied after a log index, and returns their number. The
// last entries of a log may never have been committed, and another leader may have decided
// differently (R15). The transactions keep their other data, and an operator decides them after
// Reopen.
//
// The machine must not belong to a running node, and those entries must not have changed its
// history store; see HistoryOptions.Frozen.
func (m *Machine) Doubt(after uint64) (decisions int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	old, fresh := m.state, newState()
	again := *old
	again.transactions, again.unfinished, again.damaged, again.retention, again.openAt, again.keyed = fresh.transactions, fresh.unfinished, fresh.damaged, fresh.retention, fresh.openAt, fresh.keyed
	again.damagedBytes = fresh.damagedBytes
	if again.recovery.Scan.Halt.Index > after { // Another leader may have continued instead.
		again.recovery.Scan.Halt = txn.Stamp{}
	}
	for i := range old.transactions.ascend() {
		t := i.transaction()
		if t.Decided.Index > after {
			decisions++
			t = t.InDoubt()
		}
		if t != nil {
			again.put(nil, t)
		}
	}
	m.state = &again
	return decisions
}
