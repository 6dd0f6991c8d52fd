package sim

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file makes a cluster forget commits, and plays the operator who repairs it (R19).

// The events that Tally.Disasters counts.
const (
	rolledBackOne  = "one disk was rolled back while another node lagged"
	rolledBackTwo  = "two disks were rolled back"
	rolledBackAll  = "all disks were rolled back"
	lostAll        = "all disks were lost"
	intactWon      = "the intact node repaired the others"
	haltedByRows   = "a database halted the cluster"
	haltedByMember = "a member reported a conflict"
	recovered      = "a halted node was recovered"
	restoredAgain  = "a second restore interrupted the first"
	keyAdopted     = "a retry met an adopted commit"
	keyHeld        = "a retry met a held transaction"
	batchAdopted   = "a batch was adopted"
	rowsDeleted    = "deleted rows left a scan incomplete"
	lateCommit     = "a commit of the old cluster arrived during a scan"
)

var disasterKinds = []string{rolledBackOne, rolledBackTwo, rolledBackAll, lostAll}

// minDowntime is longer than a node trusts its log after it has lost the leader.
const minDowntime = 6 * time.Second

func (w *World) countDisasterEvent(event string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.Disasters[event]++
}

func (w *World) logDisasterEvent(event string) {
	w.log("%s", event)
	w.countDisasterEvent(event)
}

// deletesRows reports whether the horizon of a world with disasters overtakes its backups.
func (p Plan) deletesRows() bool { return p.Disasters > 0 && p.Seed%5 == 0 }

// runDisasters replaces the rounds and the audit of other worlds.
func (w *World) runDisasters() {
	kind := int(w.plan.Seed % uint64(len(disasterKinds)))
	for n := 0; n < w.plan.Disasters && len(w.Violations()) == 0; n++ {
		if err := w.runDisaster(disasterKinds[kind]); err != nil {
			w.violation("%v", err)
			for _, proc := range w.running() {
				w.log("%s has %+v and %+v", proc.member.id, proc.node.Machine.Cluster(), proc.node.Machine.Recovery())
			}
		}
		kind = w.rng.IntN(len(disasterKinds))
	}
	w.stopNodes()
	w.clients.Wait()
}

func (w *World) runDisaster(kind string) (err error) {
	w.runPayments()
	w.takeBackup()
	if kind == lostAll {
		w.runLostPeriod()
		w.runLastPayments()
		w.logDisasterEvent(kind)
		err = w.rebuild(nil)
	} else {
		err = w.rollBack(kind)
	}
	if err != nil {
		return err
	}
	if err := w.settleDisaster(); err != nil {
		return err
	}
	w.startRetries(w.payments, time.Second)
	if err := w.settleDisaster(); err != nil {
		return err
	}
	w.inquireAboutRows()
	w.commitPayment(!w.plan.deletesRows(), ledgerNames...)
	w.settleBank()
	w.auditPayments()
	return nil
}

// runPayments returns in the middle of a burst.
func (w *World) runPayments() {
	w.startPayments()
	w.sleep(2 * w.shortDelay())
}

// commitPayment sends new payments until one has taken effect.
func (w *World) commitPayment(keyed bool, ledgers ...string) {
	for range 30 {
		p := w.newPayment(keyed, ledgers...)
		w.startClient(0, p.ID, func(c *client) { c.pay(p) })
		if w.await(electionWait, func() bool {
			w.mu.Lock()
			defer w.mu.Unlock()
			return !slices.ContainsFunc(ledgers, func(name string) bool { return len(w.runsOf(p, name)) == 0 })
		}) {
			return
		}
	}
	w.violation("no new payment commits (with a key: %t)", keyed)
}

// runLostPeriod does work that the cluster is going to forget.
func (w *World) runLostPeriod() {
	for range w.rng.IntN(3) {
		w.runPayments()
		if leader := w.leader(); leader != nil && w.rng.IntN(3) == 0 {
			w.transfer(leader)
			w.sleep(electionWait)
		}
	}
	if w.plan.deletesRows() {
		w.stopNodes()
		time.Sleep(20 * time.Minute)
		w.repairAll()
		w.sleep(3 * time.Second)
		w.await(finishTimeout, w.arbitrateNext) // An orphan is now older than the horizon, and a batch may lock every account.
		w.commitPayment(false, ledgerNames...)
	}
}

// runLastPayments leaves some commits that have reached one ledger or none, although their clients know of them.
func (w *World) runLastPayments() {
	w.runPayments()
	w.stallCommits(func() bool { return w.rng.IntN(3) > 0 })
	w.runPayments()
}

func (w *World) stallCommits(stall func() bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, name := range ledgerNames {
		w.bank.ledgers[name].stalls = stall()
	}
}

// stopNodes kills all nodes but the given ones, including those that wait for their admission.
func (w *World) stopNodes(except ...*member) {
	for _, m := range w.all() {
		if m.cancelStart != nil {
			m.cancelStart()
		}
		if proc := w.processOf(m); proc != nil && !slices.Contains(except, m) {
			w.crash(proc)
		}
	}
	w.stallCommits(func() bool { return false })
}

// replaceDisk gives a stopped member another disk.
func (w *World) replaceDisk(m *member, disk *clustertest.Disk) {
	disk.Slow(100*time.Microsecond, time.Millisecond)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.members[m.id] = &member{id: m.id, initial: true, disk: disk, former: m.disk}
}

// rollBack returns some disks to snapshots. One ledger, the witness, stays reachable and has a later commit.
func (w *World) rollBack(kind string) error {
	all, snapshots := w.all(), map[*member]*clustertest.Disk{}
	w.rng.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	for _, m := range all[:1+slices.Index(disasterKinds, kind)] {
		snapshots[m] = m.disk.Copy(m.id)
		w.sleep(w.shortDelay() / 4)
	}
	w.sleep(shortWait) // The entries in the snapshots commit; see startLagging.
	w.runLostPeriod()
	// The last node has every commit, or lacks that of the witness. A smaller loss might leave no row.
	lagging, intact, witness := all[1], all[2], w.rng.IntN(len(ledgerNames))
	if kind == rolledBackTwo && w.rng.IntN(3) == 0 {
		lagging = intact
	}
	w.startLagging(lagging)
	w.commitPayment(false, ledgerNames[witness])
	w.sleep(2 * heartbeat) // A follower protects an entry only once it knows that the entry is committed.
	if w.rng.IntN(4) > 0 {
		w.runLastPayments()
	}

	w.stopNodes(slices.DeleteFunc(slices.Clone(all), func(m *member) bool { return snapshots[m] != nil || w.rng.IntN(2) == 0 })...)
	w.logDisasterEvent(kind)
	w.log("the nodes are in the order %s, %s, %s; %s has lagged, and %s is the witness", all[0].id, all[1].id, intact.id, lagging.id, ledgerNames[witness])
	w.waitWhileDown()
	w.rolledBack.Store(true)
	for m, disk := range snapshots {
		w.replaceDisk(m, disk)
	}
	w.network.Heal()
	late := w.rng.IntN(2) == 0
	if late {
		w.isolateMember(intact)
	}
	if late && kind == rolledBackOne && w.rng.IntN(2) == 0 {
		w.startWithoutLedgers()
	} else {
		w.disturbStart(ledgerNames[1-witness])
	}
	w.repairAll()
	if w.sleep(2 * time.Second); len(w.Violations()) > 0 {
		return errors.New("the rollback has done harm")
	}

	if !w.await(finishTimeout, func() bool { w.repairAll(); return w.leader() != nil }) {
		return errors.New("there is no leader after the rollback")
	}
	for _, proc := range w.running() {
		if proc.node.Machine.Cluster().Halted {
			return w.endHalt(proc)
		}
	}
	if kind == rolledBackAll || lagging == intact {
		return errors.New("the cluster has lost commits, but has not halted")
	}
	w.logDisasterEvent(intactWon)
	w.rolledBack.Store(false)
	return nil
}

// startLagging isolates a member once it is a follower. A leader would keep decisions that its successor has replaced.
// A rollback could bring those back, and decree finds that only afterwards, as damage.
func (w *World) startLagging(m *member) {
	w.await(finishTimeout, func() bool {
		leader := w.leader()
		if leader != nil && leader.member == m {
			w.transfer(leader)
			w.sleep(electionWait)
		}
		return leader != nil && leader.member != m
	})
	w.isolateMember(m)
	w.sleep(electionWait) // Until its connections time out, entries could still reach it when the network heals.
}

func (w *World) waitWhileDown() {
	time.Sleep(minDowntime)
	if len(w.running()) == 0 && w.rng.IntN(2) == 0 {
		time.Sleep(between(w.rng, 0, 30*time.Minute))
	}
}

// disturbStart starts the nodes while clients retry. A ledger may be down, and the first leaders may crash.
func (w *World) disturbStart(ledger string) {
	if w.rng.IntN(3) == 0 {
		reconnect := w.cutRoutesTo(ledger)
		defer reconnect()
	}
	w.epoch = 0
	recent := w.payments[max(0, len(w.payments)-30):]
	w.startRetries(recent, shortWait)
	for crashes := w.rng.IntN(3); ; crashes-- {
		for _, m := range w.all() {
			w.restartIfDown(m)
		}
		w.await(leaderTimeout, func() bool { return w.leader() != nil })
		w.startPayments()
		time.Sleep(w.shortDelay() / 4)
		leader := w.leader()
		if crashes == 0 || leader == nil {
			break
		}
		w.log("%s crashes", leader.member.id)
		w.crash(leader)
	}
	period := between(w.rng, 0, 3*time.Second)
	w.startRetries(recent, period)
	w.sleep(period)
}

// startWithoutLedgers makes an isolated node the only witness. It returns to the cluster just after the election.
func (w *World) startWithoutLedgers() {
	for _, name := range ledgerNames {
		reconnect := w.cutRoutesTo(name)
		defer reconnect()
	}
	for _, m := range w.all() {
		w.restartIfDown(m)
	}
	w.await(leaderTimeout, func() bool { return w.leader() != nil })
	w.network.Heal()
	w.startRetries(w.payments, 3*time.Second)
	w.sleep(3 * time.Second)
}

// endHalt recovers any one of the nodes, or restores a backup.
func (w *World) endHalt(halted *process) error {
	for _, f := range halted.node.Machine.Recovery().Findings {
		if f.Node != "" {
			w.logDisasterEvent(haltedByMember)
		} else {
			w.logDisasterEvent(haltedByRows)
		}
	}
	if w.rng.IntN(4) == 0 {
		return w.rebuild(nil)
	}
	w.countDisasterEvent(recovered)
	return w.rebuild(w.all()[w.rng.IntN(w.plan.Nodes)])
}

func (w *World) takeBackup() {
	if leader := w.leader(); leader != nil {
		var backup bytes.Buffer
		state, err := leader.node.Machine.Copy()
		if err == nil {
			err = state.WriteSnapshot(&backup)
		}
		if err != nil {
			w.violation("backup: %v", err)
		}
		w.log("backup %d is taken", len(w.backups))
		w.backups = append(w.backups, backup.Bytes())
	}
}

// rebuild starts a new cluster from a survivor, or from any earlier backup if that is nil. The other nodes start empty.
func (w *World) rebuild(survivor *member) error {
	w.stopNodes()
	w.waitWhileDown()
	dir, err := os.MkdirTemp(w.plan.RestoreIn, "")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	first := &member{id: cmp.Or(survivor, w.all()[0]).id, dir: dir, disk: w.newDisk("rebuilt")}
	restored := txn.Restored{Epoch: uint64(time.Now().UnixMilli()), Until: txn.Time(time.Now().UnixNano()).Add(between(w.rng, 0, time.Second))}
	if survivor != nil {
		w.log("%s is recovered", survivor.id)
		err = cmp.Or(survivor.disk.Export(dir), first.recover(restored))
	} else {
		n := w.rng.IntN(len(w.backups))
		w.log("backup %d is restored", n)
		err = first.restore(bytes.NewReader(w.backups[n]), restored)
	}
	if err := cmp.Or(err, first.disk.Import(dir)); err != nil {
		return err
	}
	for _, m := range w.all() {
		w.replaceDisk(m, w.newDisk(m.id))
	}
	w.replaceDisk(first, first.disk)
	w.rolledBack.Store(false)
	w.disturbStart(w.anyLedger())
	if w.rng.IntN(4) > 0 {
		return nil
	}
	w.takeBackup()
	w.runLastPayments()
	w.logDisasterEvent(restoredAgain)
	return w.rebuild(nil)
}

// settleDisaster decides what is unresolved, and waits until the scan and all payments have finished.
func (w *World) settleDisaster() error {
	w.awaitReplacements()
	var pending map[string]string
	if !w.await(finishTimeout/4, func() bool {
		w.sleep(shortWait)
		w.mu.Lock()
		idle := w.clientCount == 0
		w.mu.Unlock()
		leader := w.leader()
		if leader == nil || !w.arbitrateNext() {
			return false
		}
		pending, _ = leader.node.Coordinator.PendingScans()
		return idle && len(pending) == 0
	}) {
		return fmt.Errorf("some transactions stay unresolved, or the scan does not finish: %v", pending)
	}
	w.settleBank()
	w.countScanResults()
	return nil
}

func (w *World) countScanResults() {
	state := w.running()[0].node.Machine
	w.mu.Lock()
	defer w.mu.Unlock()
	if scan := state.Recovery().Scan; scan.Required && !scan.Complete {
		w.Disasters[rowsDeleted]++
	}
	for m, status := range w.bank.ledgers[ledgerNames[0]].markers {
		if m.txid.IsBatch() && status == participants.StatusCommitted {
			if tx, known := state.Transaction(m.txid); known && tx.Recovered {
				w.Disasters[batchAdopted]++
				return
			}
		}
	}
}
