package sim

import (
	"context"
	"slices"
	"time"
)

func (w *World) breakDisk(proc *process) repair {
	proc.member.disk.Break()
	return proc.member.disk.Repair
}

// hangLeadersDisk blocks the leader's disk until the node exits or a new term begins. No other fault is
// injected meanwhile: Raft never responds to a leadership transfer while its main loop is stuck in a write, and
// a goroutine that waited for the response would outlive the bubble.
func (w *World) hangLeadersDisk(leader *process) repair {
	m, before := leader.member, w.epoch
	m.disk.Hang()
	w.await(leaderTimeout, func() bool { return w.isDown(m) || w.epoch > before })
	m.disk.Repair()
	return noCleanup
}

// loseUnwritten crashes the leader while it is still writing entries that some followers already have, and
// isolates those followers before it restarts. None of those entries may have been treated as committed.
func (w *World) loseUnwritten(leader *process) repair {
	var have []*member // followers that form a majority together with the leader
	for _, m := range w.all() {
		if m != leader.member && len(have) < len(w.all())/2 {
			have = append(have, m)
		} else if m != leader.member {
			w.network.CutBoth(leader.member.id, m.id)
		}
	}
	w.awaitStep(Deciding, shortWait)
	leader.member.disk.Hang()
	w.sleep(between(w.rng, 5*time.Millisecond, lease))
	w.crash(leader)
	w.network.Heal()
	for _, m := range have {
		w.isolateMember(m)
	}
	w.sleep(between(w.rng, 0, time.Second)) // some transactions time out
	leader.member.disk.Repair()
	w.restart(leader.member)
	return noCleanup
}

// loseUnsynced kills followers inside a write and restarts them, so that they find entries
// that were never synced. The other followers' disks hang, which makes the leader depend on
// the restarted ones for a majority. Then every node loses power, and the leader stays down.
// Whatever was committed in between must survive.
func (w *World) loseUnsynced(leader *process) repair {
	w.awaitStep(Deciding, shortWait)
	followers := slices.DeleteFunc(w.running(), func(proc *process) bool { return proc == leader })
	for _, proc := range followers {
		proc.member.disk.Hang()
	}
	for _, proc := range followers[:(len(followers)+1)/2] {
		m := proc.member
		w.await(lease, m.disk.Busy)
		w.crash(proc)
		if m.disk.Unsynced() > 0 {
			w.log("%s leaves an unsynced write", m.id)
			w.Unsynced++
		}
		m.disk.Repair()
		w.restart(m)
		m.disk.Hang() // A later append would sync the earlier one too.
	}
	w.sleep(between(w.rng, lease, electionWait))
	w.checkCommittedIsDurable(leader)
	w.log("all nodes lose power")
	for _, proc := range w.running() {
		w.cutPower(proc)
	}
	for _, proc := range followers {
		proc.member.disk.Repair()
		if slices.Contains(w.all(), proc.member) { // It may have been removed meanwhile.
			w.restart(proc.member)
		}
	}
	return noCleanup
}

// checkCommittedIsDurable checks that a majority of disks has synced what a node has applied.
// The audit would rarely notice a lost decision, because the next leader prepares the
// transaction again and usually reaches the same one.
func (w *World) checkCommittedIsDurable(proc *process) {
	applied, disks := proc.node.Machine.AppliedIndex(), 0
	for _, m := range w.all() {
		if m.disk.Last() >= applied {
			disks++
		}
	}
	// The entry may have been committed before the newest voter was added.
	if need := (votersAt(proc)-1)/2 + 1; disks < need {
		w.violation("%s has applied entry %d, which is durable on %d disks; it needs %d", proc.member.id, applied, disks, need)
	}
}

// stallFollowersDisks blocks the followers' writes for longer than the leader lease. They still respond to
// heartbeats, so the leader normally keeps its role unless another fault is active.
func (w *World) stallFollowersDisks(leader *process) repair {
	var stalled []*member
	for _, proc := range w.running() {
		if proc != leader {
			stalled = append(stalled, proc.member)
			proc.member.disk.Hang()
		}
	}
	w.sleep(between(w.rng, lease, storeTimeout/2))
	for _, m := range stalled {
		m.disk.Repair()
	}
	return nil
}

// fileWrites is a little more than the writes of one flush of the history, so that a crash can
// come before any of them, or between the flush and the snapshot that relies on it.
const fileWrites = 40

// forceSnapshotTransfer crashes a follower and makes the leader truncate its log, so that the follower needs a
// snapshot. It reports whether it succeeded.
func (w *World) forceSnapshotTransfer(follower, leader *process) bool {
	w.crash(follower)
	if !w.fillLog(leader) {
		return false
	}
	w.sleep(2 * snapshotInterval)
	return true
}

// fillLog appends enough entries for a snapshot to become due.
func (w *World) fillLog(leader *process) bool {
	ctx, cancel := context.WithTimeout(context.Background(), leaderTimeout)
	defer cancel()
	for range snapshotThreshold + trailingLogs { // each barrier is a log entry
		if leader.node.Cluster.Barrier(ctx) != nil {
			return false
		}
	}
	return true
}

// crashInFlush cuts a node's power at a random write of the flush that belongs to a snapshot.
func (w *World) crashInFlush(leader *process) repair {
	killed := leader.member.disk.KillAtFileWrite(1 + w.rng.IntN(fileWrites))
	if w.fillLog(leader); w.awaitKill(killed) {
		w.log("%s loses power inside a flush", leader.member.id)
		w.InFlush++
	}
	return w.cutPower(leader)
}

// crashInTransfer cuts a follower's power while it stores the history that precedes a snapshot.
func (w *World) crashInTransfer(leader *process) repair {
	behind := w.follower(leader)
	if behind == leader {
		return nil
	}
	if !w.forceSnapshotTransfer(behind, leader) {
		return noCleanup
	}
	w.restart(behind.member)
	if behind = w.processOf(behind.member); behind == nil {
		return noCleanup
	}
	if w.awaitKill(behind.member.disk.KillAtFileWrite(1 + w.rng.IntN(fileWrites))) {
		w.log("%s loses power while it catches up", behind.member.id)
		w.InTransfer++
	}
	return w.cutPower(behind)
}

func (w *World) awaitKill(killed <-chan struct{}) bool {
	return w.await(2*snapshotInterval, func() bool {
		select {
		case <-killed:
			return true
		default:
			return false
		}
	})
}

// stopWhileSending restarts a follower that needs a snapshot, and isolates the leader while it sends the
// snapshot.
func (w *World) stopWhileSending(leader *process) repair {
	behind := w.follower(leader)
	if behind == leader {
		return nil
	}
	if !w.forceSnapshotTransfer(behind, leader) {
		return noCleanup
	}
	w.network.Narrow(leader.member.id, behind.member.id, minBandwidth)
	w.restart(behind.member)
	if behind = w.processOf(behind.member); behind == nil {
		return noCleanup
	}
	// A snapshot is small and arrives at once. The history that it refers to comes first.
	m := behind.node.Machine
	size, index := m.HistoryBytes(), m.HistoryIndex()
	if w.await(electionWait, func() bool {
		return behind.member.disk.Writing() > 0 || m.HistoryBytes() > size && m.HistoryIndex() == index
	}) {
		w.log("%s has begun to receive a snapshot", behind.member.id)
		w.Halves++
	}
	return w.isolate(leader)
}
