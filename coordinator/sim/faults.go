package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/participants/participanttest"
)

// fault is a kind of failure or operator action that can be injected into a cluster.
type fault struct {
	name   string
	weight int
	wait   time.Duration // how long to wait for a new term afterwards
	// do injects the fault and returns its repair, or nil if the fault is already over.
	do func(w *World, leader *process) repair
}

// repair undoes the parts of a fault that repairAll does not. repairAll itself heals links and restarts nodes.
type repair func()

func noCleanup() {}

// A fault that should end the term waits up to leaderTimeout for the next one. The others use these shorter
// waits.
const (
	electionWait = 400 * time.Millisecond
	shortWait    = 100 * time.Millisecond
)

// faults are chosen at random by weight. Those that end a term have higher weights.
var faults = []fault{
	{"the leader crashes", 14, leaderTimeout, (*World).crashNode},
	{"the leader loses power", 8, leaderTimeout, (*World).cutPower},
	{"a follower crashes", 4, shortWait, toFollower((*World).crashNode)},
	{"the leader is isolated", 14, leaderTimeout, (*World).isolate},
	{"a follower is isolated", 3, shortWait, toFollower((*World).isolate)},
	{"messages from the leader are dropped", 8, leaderTimeout, (*World).cutFromLeader},
	{"messages to the leader are dropped", 8, leaderTimeout, (*World).cutToLeader},
	{"one link loses one direction", 3, electionWait, (*World).cutOneWay},
	{"the cluster is partitioned", 6, electionWait, (*World).partition},
	{"leadership is transferred", 16, leaderTimeout, (*World).transfer},
	{"the leader is stopped", 4, leaderTimeout, (*World).stopNode},
	{"connections break", 3, electionWait, (*World).breakConnections},
	{"the leader's disk fails", 5, leaderTimeout, (*World).breakDisk},
	{"the leader's disk hangs", 4, leaderTimeout, (*World).hangLeadersDisk},
	{"the leader stalls", 8, leaderTimeout, (*World).stallLeader},
	{"a deposed leader still reaches the participants", 4, leaderTimeout, (*World).deposeStalledLeader},
	{"the leader loses what it has sent", 6, leaderTimeout, (*World).loseUnwritten},
	{"power fails after followers restart", 6, leaderTimeout, (*World).loseUnsynced},
	{"the leader loses power while it flushes its history", 6, leaderTimeout, (*World).crashInFlush},
	{"a follower loses power while it receives the history", 3, shortWait, (*World).crashInTransfer},
	{"a follower's disk fails", 2, shortWait, toFollower((*World).breakDisk)},
	{"the followers' disks stall", 4, shortWait, (*World).stallFollowersDisks},
	{"the leader stops while it sends a snapshot", 6, leaderTimeout, (*World).stopWhileSending},
	{"a link has low bandwidth", 4, shortWait, (*World).throttleLink},
	{"all nodes crash", 2, leaderTimeout, (*World).crashAll},
	{"all nodes restart while a database is down", 4, leaderTimeout, (*World).restartWithoutDatabase},
	{"all nodes get new addresses", 2, leaderTimeout, (*World).moveAll},
	{"connections reach the wrong member", 4, electionWait, (*World).swapAddresses},
	{"a lagging node restarts and reaches itself", 3, electionWait, (*World).restartAtPeersAddress},
	{"connections reach another cluster", 2, shortWait, (*World).meetOtherCluster},
	{"a second process runs on a copy of a disk", 2, shortWait, (*World).runCopy},
	{"a node loses its disk", 10, shortWait, (*World).loseDisk},
	{"a node gets a lost disk back", 6, shortWait, (*World).returnDisk},
	{"a lagging node reaches a replaced disk", 2, shortWait, (*World).runFormerDisk},
	{"a node is added", 3, shortWait, (*World).addNode},
	{"a node is removed", 2, shortWait, (*World).removeFollower},
	{"the leader is removed", 3, leaderTimeout, (*World).removeLeader},
	{"a participant is down", 4, shortWait, (*World).stopParticipant},
	{"the leader loses its route to a participant", 4, shortWait, (*World).cutRoute},
}

// injectFault injects a random fault and waits for a new term. Three times out of four it then repairs all
// faults.
func (w *World) injectFault() {
	leader := w.leader()
	if leader == nil {
		w.repairAll()
		if w.await(leaderTimeout, func() bool { return w.leader() != nil }); w.leader() == nil {
			w.noLeader()
			return
		}
		leader = w.leader()
	}
	w.leaderless = 0
	if w.majorityAtRisk() && w.rng.IntN(8) > 0 {
		w.repairAll()
	}
	f := w.drawFault()
	before := w.epoch
	inProgress := w.countSteps(leader)
	w.log("%s (leader %s; %s)", f.name, leader.member.id, inProgress)
	w.disturbed = true
	if r := f.do(w, leader); r != nil {
		w.repairs = append(w.repairs, r)
	}
	w.await(f.wait, func() bool { return w.epoch > before })
	w.Faults[f.name]++
	if w.epoch > before {
		w.Ended[f.name]++
		w.recordInterrupted(inProgress)
	}
	w.sleep(between(w.rng, 0, 30*time.Millisecond))
	if w.rng.IntN(4) > 0 {
		w.repairAll()
	}
}

// maxLeaderless is how many consecutive waits for a leader may fail while no fault is active.
const maxLeaderless = 20

// noLeader records that there is no leader although no fault is active, and ends the world if that persists.
// This checks liveness: unfinished transactions can only be finished by a leader (R10).
func (w *World) noLeader() {
	if w.leaderless++; w.leaderless < maxLeaderless {
		return
	}
	w.violation("no leader after %d waits of %s, although no fault is active", maxLeaderless, leaderTimeout)
	for _, proc := range w.running() {
		w.log("%s: %+v; on its disk %s", proc.member.id, proc.node.Cluster.Status(), proc.member.disk.Contents())
	}
	w.stuck = true
}

func (w *World) drawFault() fault {
	total := 0
	for _, f := range faults {
		total += f.weight
	}
	n := w.rng.IntN(total)
	for _, f := range faults {
		if n -= f.weight; n < 0 {
			return f
		}
	}
	panic("unreachable: the fault weights changed during selection")
}

// majorityAtRisk reports whether one more fault could cost the cluster its majority.
func (w *World) majorityAtRisk() bool {
	return len(w.repairs) > 0 && len(w.repairs)+1 > (len(w.all())-1)/2
}

// repairAll repairs all faults, newest first, and restarts the nodes that are down.
func (w *World) repairAll() {
	if len(w.repairs) > 0 {
		w.log("all faults are repaired")
		w.disturbed = true // a repair can also cause an election
	}
	for i := len(w.repairs) - 1; i >= 0; i-- {
		w.repairs[i]()
	}
	w.repairs = nil
	w.network.Heal()
	for _, m := range w.all() {
		w.restartIfDown(m)
	}
}

func (w *World) restartIfDown(m *member) {
	if w.isDown(m) && slices.Contains(w.all(), m) { // It may have left the cluster.
		m.disk.Repair()
		w.restart(m)
	}
}

func (w *World) restart(m *member) {
	if !w.isDown(m) {
		return // An earlier start is still waiting for admission, or has just succeeded.
	}
	off := w.clockOffset()
	w.log("%s restarts%s", m.id, describeOffset(off))
	w.disturbed = true
	if m.former != nil {
		w.startInBackground(m, off)
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), finishTimeout)
	defer cancel()
	switch err := w.start(ctx, m, off); {
	case err == nil:
	case errors.Is(err, cluster.ErrRemoved):
		w.log("%s was removed", m.id)
		w.dropMember(m)
	default:
		w.violation("%s failed to start: %v", m.id, err)
	}
}

func describeOffset(off time.Duration) string {
	if off == 0 {
		return ""
	}
	return fmt.Sprintf(", its clock off by %s", off.Round(time.Second))
}

func (w *World) follower(leader *process) *process {
	var others []*process
	for _, proc := range w.running() {
		if proc != leader {
			others = append(others, proc)
		}
	}
	if len(others) == 0 {
		return leader
	}
	return others[w.rng.IntN(len(others))]
}

// toFollower returns a fault that targets a random follower instead of the leader.
func toFollower(do func(*World, *process) repair) func(*World, *process) repair {
	return func(w *World, leader *process) repair { return do(w, w.follower(leader)) }
}

func (w *World) crashNode(proc *process) repair {
	w.crash(proc)
	return noCleanup
}

// cutPower crashes a node and loses the writes that its disk has not synced.
func (w *World) cutPower(proc *process) repair {
	w.crash(proc)
	proc.member.disk.PowerCut()
	return noCleanup
}

func (w *World) crashAll(*process) repair {
	for _, proc := range w.running() {
		w.crash(proc)
	}
	w.sleep(between(w.rng, 0, 50*time.Millisecond))
	w.repairAll()
	return nil
}

// restartWithoutDatabase makes the first leaders after a full restart unable to compare one database with the log.
func (w *World) restartWithoutDatabase(leader *process) repair {
	name := databaseNames[w.rng.IntN(len(databaseNames))]
	if w.plan.Batches {
		name = w.anyLedger()
	}
	reconnect := w.cutRoutesTo(name)
	w.crashAll(leader)
	w.sleep(w.outage())
	return reconnect
}

// cutRoutesTo disconnects all nodes from a participant.
func (w *World) cutRoutesTo(name string) repair {
	all := w.all()
	set := func(cut bool) {
		for _, m := range all {
			w.routes.set(m.id, name, cut)
		}
	}
	w.log("%s is unreachable", name)
	set(true)
	return func() { set(false) }
}

// moveAll restarts all nodes at new addresses. Nodes without peers cannot move, so it does nothing if
// there are any, and addNode does nothing after a move.
func (w *World) moveAll(*process) repair {
	for _, m := range w.all() {
		if !m.initial || w.plan.LostDisks {
			return nil
		}
	}
	for _, proc := range w.running() {
		w.crash(proc)
	}
	w.moves++
	w.log("all nodes are at new addresses")
	w.repairAll()
	return nil
}

func (w *World) stopNode(proc *process) repair {
	w.stop(proc)
	return noCleanup
}

func (w *World) isolate(proc *process) repair { return w.isolateMember(proc.member) }

func (w *World) isolateMember(one *member) repair {
	for _, m := range w.all() {
		if m != one {
			w.network.CutBoth(one.id, m.id)
		}
	}
	return noCleanup
}

// cutFromLeader drops the messages that the leader sends, but not those that it receives.
func (w *World) cutFromLeader(leader *process) repair {
	for _, m := range w.all() {
		if m != leader.member {
			w.network.Cut(leader.member.id, m.id)
		}
	}
	return noCleanup
}

// cutToLeader drops the messages to the leader, while its heartbeats still arrive.
func (w *World) cutToLeader(leader *process) repair {
	for _, m := range w.all() {
		if m != leader.member {
			w.network.Cut(m.id, leader.member.id)
		}
	}
	return noCleanup
}

func (w *World) cutOneWay(*process) repair {
	all := w.all()
	from := w.rng.IntN(len(all))
	to := (from + 1 + w.rng.IntN(len(all)-1)) % len(all)
	w.network.Cut(all[from].id, all[to].id)
	return noCleanup
}

// partition splits the nodes into two sides. The leader may be on either.
func (w *World) partition(*process) repair {
	all := w.all()
	side := make(map[*member]bool)
	for _, n := range w.rng.Perm(len(all))[:1+w.rng.IntN(len(all)-1)] {
		side[all[n]] = true
	}
	for _, a := range all {
		for _, b := range all {
			if side[a] && !side[b] {
				w.network.CutBoth(a.id, b.id)
			}
		}
	}
	return noCleanup
}

func (w *World) transfer(leader *process) repair {
	w.runAdminCall(func(ctx context.Context) { leader.node.Cluster.TransferLeadership(ctx, "") })
	return nil
}

// runAdminCall runs an operator's call in the background.
func (w *World) runAdminCall(call func(context.Context)) {
	w.adminCalls.Add(1)
	w.clients.Go(func() {
		defer w.adminCalls.Add(-1)
		ctx, cancel := context.WithTimeout(context.Background(), leaderTimeout)
		defer cancel()
		call(ctx)
	})
}

func (w *World) breakConnections(leader *process) repair {
	proc := w.follower(leader)
	if w.rng.IntN(2) == 0 {
		proc = leader
	}
	for _, m := range w.all() {
		proc.host.Reset(m.id)
	}
	return nil
}

// stallLeader approximates a process that is paused and later resumes, still believing that it is the leader.
// Its Raft is blocked in a write, it is cut off from nodes and participants, and its requests are still pending
// when another node takes over. It resumes either before or after messages about the new term can reach it.
func (w *World) stallLeader(leader *process) repair {
	m, before := leader.member, w.epoch
	w.stallRaft(leader)
	for _, name := range participantNames {
		w.routes.set(m.id, name, true)
	}
	w.await(storeTimeout/2, func() bool { return w.epoch > before })
	w.network.Heal()
	w.sleep(between(w.rng, 0, 300*time.Millisecond))
	w.log("%s resumes", m.id)
	w.disturbed = true
	m.disk.Repair()
	for _, name := range participantNames {
		w.routes.set(m.id, name, false)
	}
	return nil
}

// stallRaft isolates a leader while its Raft is inside a write, so that it cannot step down.
func (w *World) stallRaft(leader *process) {
	leader.member.disk.Hang()
	// It takes two writes to block Raft's main loop, because the leader's first write is asynchronous.
	w.runAdminCall(func(ctx context.Context) { leader.node.Cluster.Barrier(ctx) })
	w.runAdminCall(func(ctx context.Context) { putParticipant(ctx, leader, participantNames[0]) })
	w.sleep(time.Millisecond)
	w.isolate(leader)
}

// deposeStalledLeader lets another node take over and commit transactions, while the old leader still believes
// that it leads, can reach the participants, and receives consistent reads.
func (w *World) deposeStalledLeader(leader *process) repair {
	before := w.epoch
	w.stallRaft(leader)
	w.await(storeTimeout/2, func() bool { return w.epoch > before })
	for range 2 {
		w.startClients(0)
		w.startRead(between(w.rng, 0, shortWait), leader)
	}
	w.sleep(between(w.rng, shortWait, 2*shortWait))
	w.log("%s resumes", leader.member.id)
	w.disturbed = true
	leader.member.disk.Repair()
	return noCleanup
}

// minBandwidth is the bytes per second that a link needs to carry 256 KiB within rpcTimeout.
const minBandwidth = (256 << 10) * int(time.Second/rpcTimeout)

func (w *World) throttleLink(leader *process) repair {
	to := w.follower(leader).member
	w.network.Narrow(leader.member.id, to.id, minBandwidth)
	w.network.Narrow(to.id, leader.member.id, minBandwidth)
	return noCleanup
}

// Membership changes keep the number of voters within these limits.
const minVoters, maxVoters = 3, 5

func votersAt(proc *process) int {
	n := 0
	for _, m := range proc.node.Cluster.Status().Members {
		if m.Voter {
			n++
		}
	}
	return n
}

// addNode starts a node without peers and asks the leader to add it. Both steps continue in the background
// during later faults.
func (w *World) addNode(leader *process) repair {
	if votersAt(leader) >= maxVoters || len(w.all()) > maxVoters || w.moves > 0 || w.plan.LostDisks {
		return nil
	}
	m, off := w.newMember(), w.clockOffset()
	w.runAdminCall(func(ctx context.Context) {
		if err := w.start(ctx, m, off); err != nil {
			w.log("%s gives up waiting to be added", m.id)
			w.dropMember(m)
		}
	})
	w.runAdminCall(func(ctx context.Context) {
		at := cluster.Peer{ID: m.id, RaftAddress: clustertest.Address(m.id)}
		for ctx.Err() == nil {
			if proc := w.leader(); proc != nil && proc.node.Cluster.AddNode(ctx, at) == nil {
				w.log("%s is added", m.id)
				return
			}
			time.Sleep(50 * time.Millisecond)
		}
	})
	return nil
}

func (w *World) removeFollower(leader *process) repair {
	return w.remove(leader, w.follower(leader).member)
}

func (w *World) removeLeader(leader *process) repair { return w.remove(leader, leader.member) }

// remove asks the leader to remove a node, which exits when it learns of that. At minVoters it adds one
// instead.
func (w *World) remove(leader *process, m *member) repair {
	if votersAt(leader) <= minVoters || w.plan.LostDisks {
		return w.addNode(leader)
	}
	w.runAdminCall(func(ctx context.Context) { leader.node.Cluster.RemoveNode(ctx, m.id) })
	return nil
}

// outage returns how long a participant is unreachable. It often exceeds the second for which the coordinator
// holds back a receipt while it waits for those of the other branches.
func (w *World) outage() time.Duration { return between(w.rng, 0, 2500*time.Millisecond) }

// stopParticipant makes a random participant drop all prepares, commits and aborts until it is repaired.
func (w *World) stopParticipant(*process) repair {
	f := w.fakes[participantNames[w.rng.IntN(len(participantNames))]]
	ops := []participanttest.Op{participanttest.Prepare, participanttest.Commit, participanttest.Abort}
	for _, op := range ops {
		f.Script(op, participanttest.AnyTx, participanttest.Answer{Fate: participanttest.Dropped, Stay: true})
	}
	w.sleep(w.outage())
	return func() {
		for _, op := range ops {
			f.Unscript(op, participanttest.AnyTx)
		}
	}
}

// cutRoute disconnects only the leader from a random participant.
func (w *World) cutRoute(leader *process) repair {
	id, name := leader.member.id, participantNames[w.rng.IntN(len(participantNames))]
	w.routes.set(id, name, true)
	w.sleep(w.outage())
	return func() { w.routes.set(id, name, false) }
}
