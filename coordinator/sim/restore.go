package sim

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/coordinator/node"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// restoreBank takes a backup during a burst of transfers, destroys every node, and restores the backup into a real
// data directory, as decree snapshot restore does (R15). It then runs more transfers and audits the ledgers.
func (w *World) restoreBank() error {
	for _, proc := range w.running() {
		w.crash(proc)
	}
	w.exits.Wait()
	w.repairAll() // A new leader has not suspended batches.
	w.await(finishTimeout, func() bool { return w.leader() != nil })
	w.sleep(shortWait)
	leader := w.leader()
	if leader == nil {
		return errors.New("there is no leader")
	}
	w.startTransfers()
	w.startTransfers()
	w.sleep(w.shortDelay() / 2)
	var backup bytes.Buffer
	state, err := leader.node.Machine.Copy()
	if err != nil {
		return err
	}
	if err := state.WriteSnapshot(&backup); err != nil {
		return err
	}
	for end := time.Now().Add(time.Second); !w.hasPreparedBatch() && time.Now().Before(end); {
		time.Sleep(time.Millisecond / 2)
	}
	time.Sleep(w.shortDelay() / 8)
	w.log("all nodes are lost, and the backup of entry %d is restored", state.Index)
	for _, proc := range w.running() {
		w.crash(proc)
		w.dropMember(proc.member)
	}
	w.clients.Wait()

	m := w.newMember()
	if m.dir, err = os.MkdirTemp(w.plan.RestoreIn, m.id); err != nil {
		return err
	}
	last := leader.node.Machine.Cluster()
	restored := txn.Restored{Epoch: last.Epoch + 100, Until: last.Now.Add(time.Hour)}
	if err := m.restore(&backup, restored, restored.Epoch%2 == 0); err != nil {
		return err
	}
	// The node's clock may not have reached restored.Until when clients with faster clocks submit again.
	if err := w.start(context.Background(), m, time.Until(restored.Until.Std())-between(w.rng, 0, 4*time.Second)); err != nil {
		return err
	}
	if !w.await(finishTimeout, w.arbitrateNext) {
		return errors.New("some transactions stay unresolved")
	}
	w.startTransfers()
	w.clients.Wait()
	w.sleep(4 * time.Second)
	w.settleBank()
	w.auditLedgers(w.processOf(m))
	return nil
}

func (w *World) hasPreparedBatch() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, l := range w.bank.ledgers {
		for m := range l.prepared {
			if m.txid.IsBatch() {
				return true
			}
		}
	}
	return false
}

func (m *member) restore(backup io.Reader, r txn.Restored, downFor bool) error {
	return cluster.Restore(m.dir, func(historyDir string, write func(cluster.SingleNode) error) (err error) {
		state := fsm.New(fsm.Options{})
		if err := state.OpenHistory(fsm.HistoryOptions{Dir: historyDir}); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, state.CloseHistory()) }()
		if err := cmp.Or(state.Restore(io.NopCloser(backup)), reopen(state, r, downFor)); err != nil {
			return err
		}
		return write(cluster.SingleNode{ID: m.id, RaftAddress: clustertest.Address(m.id), Term: r.Epoch, Index: state.AppliedIndex(), State: state})
	}, hclog.NewNullLogger())
}

// reopen does what a restore does, with or without --down-for.
func reopen(state *fsm.Machine, r txn.Restored, downFor bool) error {
	err := state.Reopen(r)
	if downFor {
		state.DismissOldCluster()
	}
	return err
}

// recover does what decree cluster recover does.
func (m *member) recover(r txn.Restored, downFor bool) (err error) {
	s, _, err := cluster.OpenSurvivor(m.dir, hclog.NewNullLogger())
	if err != nil {
		return err
	}
	state := &node.Proven{Machine: fsm.New(fsm.Options{})}
	defer func() { err = errors.Join(err, state.CloseHistory(), s.Close()) }()
	if err := state.OpenHistory(fsm.HistoryOptions{Dir: filepath.Join(m.dir, cluster.HistoryDir), Frozen: true}); err != nil {
		return err
	}
	if err := s.Replay(state, nil); err != nil {
		return err
	}
	state.Doubt(state.Index())
	if err := reopen(state.Machine, r, downFor); err != nil {
		return err
	}
	_, err = s.Recover(func(historyDir string, write func(cluster.SingleNode) error) error {
		single := cluster.SingleNode{ID: m.id, RaftAddress: clustertest.Address(m.id), Term: r.Epoch, Index: s.Last, State: state.Machine}
		return errors.Join(state.ForkHistory(historyDir), write(single), state.CloseHistory())
	})
	return err
}

// arbitrateNext is an operator who decides one unresolved transaction, batches first. It follows the participants'
// evidence or a client's answer, and otherwise aborts, even if a ledger has not answered. It reports whether none is left.
func (w *World) arbitrateNext() (done bool) {
	leader := w.leader()
	if leader == nil {
		return false
	}
	ctx, c := context.Background(), leader.node.Coordinator
	list, unreachable, _, err := c.Unresolved(ctx)
	if err != nil {
		return false
	}
	if len(list) == 0 {
		return !slices.ContainsFunc(ledgerNames, func(name string) bool { return unreachable[name] != nil })
	}
	id := list[max(0, slices.IndexFunc(list, func(u coordinator.Unresolved) bool { return u.ID.IsBatch() }))].ID
	if !id.IsBatch() && w.hasPreparedBatch() {
		return false // A batch hides the marker rows of its members until it has ended.
	}
	u, err := c.Evidence(ctx, id)
	if err != nil {
		return false
	}
	decision := cmp.Or(u.Decided(), w.toldAbout(id), txn.Abort)
	_, err = c.Arbitrate(ctx, []txn.Command{txn.Arbitrate{ID: id, Decision: decision}}, false)
	w.log("an operator decides %s: %s (%v)", id, decision, err)
	if err == nil && id.IsBatch() {
		w.countBatchEvent(batchArbitrated)
	}
	return false
}

// toldAbout returns the decision that a client received for a transaction, or for a member of it.
func (w *World) toldAbout(id txn.TxID) txn.Decision {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, t := range w.bank.transfers {
		if t.told == nil {
			continue
		}
		if batch, _ := t.told.Batch(); t.told.ID == id || batch == id {
			return t.told.Decision()
		}
	}
	for _, l := range w.bank.ledgers { // Without marker rows, the operator has to look at the application's data.
		for m, status := range l.markers {
			if m.txid == id && l.fence.Expired(id) && status == participants.StatusCommitted {
				return txn.Commit
			}
		}
	}
	return w.outcomes[id]
}
