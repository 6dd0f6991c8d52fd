package fsm

import (
	"errors"

	"github.com/decree-tx/decree/fsm/txn"
)

// ErrNoCluster is a state in which there was never a leader.
var ErrNoCluster = errors.New("the state comes from a cluster that never elected a leader")

// Reopen lets a state go on that may be older than what was decided (rule R15; see
// [txn.Restored]). The machine must not belong to a running node: the change is in no log,
// and travels in the next snapshot. The errors are ErrNoCluster and those of
// txn.Cluster.Reopen.
func (m *Machine) Reopen(r txn.Restored) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.err(); err != nil {
		return err
	}
	if m.state.clusterID == "" {
		return ErrNoCluster
	}
	cluster, err := m.state.cluster.Reopen(r)
	if err != nil {
		return err
	}
	m.state.cluster, m.state.level = cluster, max(m.state.level, LevelRestore)
	m.level.Store(uint32(m.state.level))
	return nil
}

// Doubt takes back the decisions that were applied after an index, and returns how many:
// the cluster may never have committed a log's last entries, and another leader may have
// decided otherwise (rule R15). All else that is known of these transactions stays, and
// after Reopen an operator decides them. The machine must not belong to a running node,
// and those entries must have left its history store unchanged; see HistoryOptions.Frozen.
func (m *Machine) Doubt(after uint64) (decisions int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	old, fresh := m.state, newState()
	again := *old
	again.transactions, again.unfinished, again.damaged, again.retention, again.openAt, again.keyed = fresh.transactions, fresh.unfinished, fresh.damaged, fresh.retention, fresh.openAt, fresh.keyed
	again.damagedBytes = fresh.damagedBytes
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
