package sim

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/coordinator/node"
)

// These faults break Raft's assumption that a connection reaches the one process of the member that was dialed.

func (w *World) addressOf(m *member) string {
	if m.initial {
		return w.initialAddress(m.id)
	}
	return clustertest.Address(m.id)
}

// swapAddresses makes a third of the routes lead to a random member, which may be the sender.
func (w *World) swapAddresses(*process) repair {
	all := w.all()
	for _, from := range w.running() {
		for _, to := range all {
			if w.rng.IntN(3) == 0 {
				w.network.Misroute(from.member.id, w.addressOf(to), w.addressOf(all[w.rng.IntN(len(all))]))
				from.host.Reset(to.id)
			}
		}
	}
	return noCleanup
}

// restartAtPeersAddress lets a follower miss some commits. Then all nodes restart, that follower first, and it
// reaches itself under enough names for a majority. The others start before its routes are correct again.
func (w *World) restartAtPeersAddress(leader *process) repair {
	behind := w.follower(leader)
	w.crash(behind)
	w.startClients(0)
	w.sleep(between(w.rng, shortWait, electionWait))
	for _, proc := range w.running() {
		w.crash(proc)
	}
	m := behind.member
	others := slices.DeleteFunc(w.all(), func(other *member) bool { return other == m })
	for _, other := range others[:(len(others)+1)/2] {
		w.network.Misroute(m.id, w.addressOf(other), w.addressOf(m))
	}
	w.restartIfDown(m)
	w.sleep(between(w.rng, electionWait, 3*electionWait))
	for _, other := range others {
		w.restartIfDown(other)
	}
	return noCleanup
}

// startOutsider starts a process that is configured like the member m, but has its own host and disk. It is not
// part of the world's cluster, and cannot reach the participants. It returns nil after a violation.
func (w *World) startOutsider(m member, host string) *process {
	proc := w.newProcess(&m, host)
	proc.dead.Store(true)
	cfg := proc.config()
	cfg.Cluster.Bind, cfg.Cluster.Advertise = clustertest.Address(host), w.addressOf(&m)
	ctx, cancel := context.WithTimeout(context.Background(), finishTimeout)
	defer cancel()
	var err error
	if proc.node, err = node.Open(ctx, cfg); err != nil {
		w.violation("%s failed to start: %v", host, err)
		return nil
	}
	close(proc.ready)
	return proc
}

func (w *World) stopOutsider(proc *process) {
	select {
	case err := <-proc.exit:
		w.violation("the process on the disk %s exits: %v", proc.member.disk, err)
	default:
	}
	proc.kill()
	proc.awaitEnd()
}

// meetOtherCluster starts a second cluster with the same node IDs and advertised addresses, and makes some routes
// of each cluster lead into the other.
func (w *World) meetOtherCluster(leader *process) repair {
	const prefix = "other-"
	peers := w.initialPeers()
	others := make([]*process, len(peers))
	var starts sync.WaitGroup
	for i, p := range peers {
		for _, to := range peers {
			w.network.Misroute(prefix+p.ID, to.RaftAddress, clustertest.Address(prefix+to.ID))
		}
		m := member{id: p.ID, initial: true, disk: clustertest.NewDisk(prefix+p.ID, w.rng.Uint64())}
		starts.Go(func() { others[i] = w.startOutsider(m, prefix+p.ID) })
	}
	starts.Wait()
	others = slices.DeleteFunc(others, func(proc *process) bool { return proc == nil })
	w.sleep(between(w.rng, 0, electionWait)) // It may not have a leader or a cluster ID yet.
	crossed := peers[w.rng.IntN(len(peers))]
	for _, proc := range others {
		w.network.Misroute(prefix+proc.member.id, crossed.RaftAddress, crossed.RaftAddress)
		proc.host.Reset(prefix + crossed.ID)
	}
	for _, proc := range w.running() {
		w.network.Misroute(proc.member.id, crossed.RaftAddress, clustertest.Address(prefix+crossed.ID))
		proc.host.Reset(crossed.ID)
	}
	w.transfer(leader)
	w.sleep(electionWait)
	for _, proc := range others {
		if proc.node.Machine.ClusterID() == w.cluster || len(proc.node.Machine.Participants()) > 0 {
			w.violation("node %s of another cluster has applied this cluster's log", proc.member.id)
		}
		w.stopOutsider(proc)
	}
	return noCleanup
}

// runCopy starts a second process on a copy of a node's disk, sends all new connections for that node to the copy,
// and forces an election. It first repairs all other faults, because only a node that is in contact with the
// original can distinguish the copy from a restart.
func (w *World) runCopy(*process) repair {
	const host = "copy"
	w.repairAll()
	settled := func() bool {
		procs := w.running()
		return w.adminCalls.Load() == 0 && len(w.awaitingVote()) == 0 && len(procs) == len(w.all()) && allInContact(procs)
	}
	if !w.await(leaderTimeout, settled) {
		return nil
	}
	w.sleep(rpcTimeout + 3*heartbeat) // The nodes open their ping connections.
	leader, procs := w.leader(), w.running()
	if leader == nil || !settled() {
		return nil
	}
	original := procs[w.rng.IntN(len(procs))]
	disk := original.member.disk.Copy("copy of " + original.member.id)
	before := disk.Last()
	w.startClients(0)
	w.sleep(between(w.rng, 0, shortWait))
	second := w.startOutsider(member{id: original.member.id, initial: original.member.initial, disk: disk}, host)
	if second == nil {
		return nil
	}
	w.log("a copy of %s starts", original.member.id)
	w.Copies++
	term := second.node.Cluster.Status().Term
	for _, proc := range procs {
		w.network.Misroute(proc.member.id, w.addressOf(original.member), clustertest.Address(host))
	}
	if leader == original {
		w.transfer(leader)
	} else {
		w.crash(leader)
	}
	w.sleep(between(w.rng, electionWait, time.Second))
	if s := second.node.Cluster.Status(); disk.Last() != before || s.Term != term || s.Leader != (cluster.Peer{}) {
		w.violation("the copy of %s has taken part in the cluster: %+v", original.member.id, s)
	}
	w.stopOutsider(second)
	return noCleanup
}

// allInContact reports whether the processes are exactly the members, and each has met all the others.
func allInContact(procs []*process) bool {
	for _, a := range procs {
		members := a.node.Cluster.Status().Members
		for _, b := range procs {
			id := b.member.id
			listed := slices.ContainsFunc(members, func(m cluster.Member) bool { return m.ID == id })
			if !listed || len(members) != len(procs) || a.node.Cluster.ProcessID(id) != b.node.Cluster.ProcessID(id) {
				return false
			}
		}
	}
	return true
}
