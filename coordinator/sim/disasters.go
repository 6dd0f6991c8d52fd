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

// Besides the losses and their circumstances, Tally.Disasters counts these events.
const (
	intactWon      = "the intact node repaired the others"
	haltedByRows   = "a database halted the cluster"
	haltedByMember = "a member reported a conflict"
	recovered      = "a halted node was recovered"
	restoredAgain  = "a second restore interrupted the first"
	keyAdopted     = "a retry met an adopted commit"
	keyHeld        = "a retry met a held transaction"
	batchAdopted   = "a batch was adopted"
	commitAborted  = "a forced abort met a committed row"
	rowsDeleted    = "deleted rows left a scan incomplete"
	lateCommit     = "a commit of the old cluster arrived during a scan"
)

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

// runDisasters replaces the rounds and the audit of other worlds.
func (w *World) runDisasters() {
	for n := 0; n < w.plan.Disasters && len(w.Violations()) == 0; n++ {
		d := w.plan.drawDisaster(n)
		w.log("the next disaster is %+v", d)
		if err := w.runDisaster(d); err != nil {
			w.violation("%v", err)
			for _, proc := range w.running() {
				w.log("%s has %+v and %+v", proc.member.id, proc.node.Machine.Cluster(), proc.node.Machine.Recovery())
			}
		}
		if w.liveCopy != nil {
			w.stopSite(w.liveCopy)
			w.liveCopy = nil
		}
		for _, c := range d.with {
			w.countDisasterEvent(combination(d.loss, c))
		}
	}
	w.stopNodes()
	w.clients.Wait()
}

func (w *World) runDisaster(d disaster) (err error) {
	w.settled.Store(int64(len(w.payments)))
	snapshots := w.takeSnapshots(d)
	if d.has(earlyCopy) || d.has(lateCopy) {
		w.runLiveCopy(d, snapshots)
	}
	if len(w.Violations()) > 0 {
		return nil
	}
	w.runLostPeriod()
	if d.loss == lostAll || d.loss == restartedAll {
		err = w.stopAllNodes(d)
	} else {
		err = w.rollBack(d, snapshots)
	}
	if err != nil || len(w.Violations()) > 0 {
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
	w.commitPayment(!w.plan.deletesRows() && !w.abandoned.Load(), ledgerNames...)
	w.settleBank()
	w.auditPayments()
	return nil
}

// takeSnapshots takes a backup and copies all disks, usually in the middle of a burst.
func (w *World) takeSnapshots(d disaster) map[*member]*clustertest.Disk {
	w.runPayments()
	if d.has(earlyCopy) { // With unfinished work, it would look like the cluster after a restart.
		w.clients.Wait()
		w.settleBank()
		w.sleep(time.Second)
	}
	if d.has(pausedEarly) {
		w.pauseLedger(d.witness)
		defer w.resumeLedgers()
	}
	w.takeBackup()
	snapshots := map[*member]*clustertest.Disk{}
	for _, m := range w.all() {
		snapshots[m] = m.disk.Copy(m.id)
		w.sleep(w.shortDelay() / 4)
	}
	w.sleep(shortWait) // The entries in the snapshots commit; see startLagging.
	return snapshots
}

// stopAllNodes ends with a restart or a restore.
func (w *World) stopAllNodes(d disaster) error {
	w.runLastPayments()
	w.strike(d)
	if d.loss == lostAll {
		return w.rebuild(d, nil)
	}
	w.waitWhileDown()
	w.disturbStart(d)
	return nil
}

// strike stops all nodes but the given ones.
func (w *World) strike(d disaster, except ...*member) {
	if d.has(pausedLate) {
		w.pauseLedger(w.anyLedger())
	}
	w.stopNodes(except...)
	w.logDisasterEvent(d.loss)
	if d.has(newCluster) {
		w.runNewCluster(d)
	}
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
		w.skipTime(20 * time.Minute)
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

// rollBack returns some disks to their snapshots. One ledger, the witness, has a later commit.
func (w *World) rollBack(d disaster, snapshots map[*member]*clustertest.Disk) error {
	all := w.all()
	w.rng.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	old := all[:1+slices.Index(losses, d.loss)]
	// The last node has every commit, or lacks that of the witness. A smaller loss might leave no row.
	lagging, intact := all[1], all[2]
	if d.loss == rolledBackTwo && w.rng.IntN(3) == 0 {
		lagging = intact
	}
	w.startLagging(lagging)
	w.commitPayment(false, d.witness)
	w.sleep(2 * heartbeat) // A follower protects an entry only once it knows that the entry is committed.
	if w.rng.IntN(4) > 0 {
		w.runLastPayments()
	}

	w.strike(d, slices.DeleteFunc(slices.Clone(all), func(m *member) bool { return slices.Contains(old, m) || w.rng.IntN(2) == 0 })...)
	w.log("the nodes are in the order %s, %s, %s, and %s has lagged", all[0].id, all[1].id, intact.id, lagging.id)
	w.waitWhileDown()
	w.rolledBack.Store(true)
	for _, m := range old {
		w.replaceDisk(m, snapshots[m])
	}
	w.network.Heal()
	late := w.rng.IntN(2) == 0
	if late {
		w.isolateMember(intact)
	}
	if late && d.loss == rolledBackOne && w.rng.IntN(2) == 0 {
		w.startWithoutLedgers()
	} else {
		w.disturbStart(d)
	}
	w.repairAll()
	w.resumeLedgers()
	if w.sleep(2 * time.Second); len(w.Violations()) > 0 {
		return errors.New("the rollback has done harm")
	}

	if !w.await(finishTimeout, func() bool { w.repairAll(); return w.leader() != nil || w.protectingMajority() != nil }) {
		return errors.New("there is no leader after the rollback")
	}
	if protecting := w.protectingMajority(); protecting != nil {
		// The manual says to stop all nodes, and to recover from one that has exited.
		w.log("a majority has exited to protect its committed entries")
		return w.rebuild(d, protecting[w.rng.IntN(len(protecting))])
	}
	for _, proc := range w.running() {
		if proc.node.Machine.Cluster().Halted {
			return w.endHalt(d, proc)
		}
	}
	if w.abandoned.Load() {
		return nil
	}
	if d.loss == rolledBackAll || lagging == intact {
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
		w.skipTime(between(w.rng, 0, 30*time.Minute))
	}
}

// skipTime lets a long time pass while the nodes are down. A live copy is down too, because heartbeats cost CPU time.
func (w *World) skipTime(d time.Duration) {
	if w.liveCopy != nil {
		w.stopSite(w.liveCopy)
		defer w.startSite(w.liveCopy)
	}
	time.Sleep(d)
}

// disturbStart starts the nodes while clients retry and the operator acts. The first leaders may crash.
func (w *World) disturbStart(d disaster) {
	for _, name := range d.unreachable() {
		reconnect := w.cutRoutesTo(name)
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
	w.startRetries(recent, d.outage)
	w.actDuringOutage(d)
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
func (w *World) endHalt(d disaster, halted *process) error {
	for _, f := range halted.node.Machine.Recovery().Findings {
		if f.Node != "" {
			w.logDisasterEvent(haltedByMember)
		} else {
			w.logDisasterEvent(haltedByRows)
		}
	}
	if w.rng.IntN(4) == 0 {
		return w.rebuild(d, nil)
	}
	w.countDisasterEvent(recovered)
	return w.rebuild(d, w.all()[w.rng.IntN(w.plan.Nodes)])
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
func (w *World) rebuild(d disaster, survivor *member) error {
	w.stopNodes()
	w.waitWhileDown()
	backup := w.rng.IntN(len(w.backups))
	if survivor != nil {
		w.log("%s is recovered", survivor.id)
	} else {
		w.log("backup %d is restored", backup)
	}
	first, err := w.restoreMember(survivor, w.backups[backup], w.rng.IntN(2) == 0)
	if err != nil {
		return err
	}
	for _, m := range w.all() {
		w.replaceDisk(m, w.newDisk(m.id))
	}
	w.replaceDisk(first, first.disk)
	w.rolledBack.Store(false)
	w.disturbStart(d)
	if w.rng.IntN(4) > 0 {
		return nil
	}
	w.takeBackup()
	w.runLastPayments()
	w.logDisasterEvent(restoredAgain)
	return w.rebuild(d, nil)
}

// restoreMember returns a member with a new disk, from a survivor or else from a backup.
func (w *World) restoreMember(survivor *member, backup []byte, downFor bool) (*member, error) {
	dir, err := os.MkdirTemp(w.plan.RestoreIn, "")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	m := &member{id: cmp.Or(survivor, w.all()[0]).id, dir: dir, disk: w.newDisk("rebuilt")}
	restored := txn.Restored{Epoch: uint64(time.Now().UnixMilli()), Until: txn.Time(time.Now().UnixNano()).Add(between(w.rng, 0, time.Second))}
	if survivor != nil {
		err = cmp.Or(survivor.disk.Export(dir), m.recover(restored, downFor))
	} else {
		err = m.restore(bytes.NewReader(backup), restored, downFor)
	}
	return m, cmp.Or(err, m.disk.Import(dir))
}

// settleDisaster decides what is unresolved, and waits until the scan and all payments have finished.
func (w *World) settleDisaster() error {
	w.awaitReplacements()
	w.resumeLedgers()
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
	// Until a request names a ledger, the cluster may be a copy, and leaves the branches alone that are newer than its start.
	p := w.newPayment(false, ledgerNames...)
	w.startClient(0, p.ID, func(c *client) { c.pay(p) })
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
