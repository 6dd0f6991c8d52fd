package sim

import "context"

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
