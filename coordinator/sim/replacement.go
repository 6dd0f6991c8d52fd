package sim

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
)

// These faults occur in worlds with Plan.LostDisks. No operator acts: the nodes replace a member while the later
// faults continue.

// loseDisk restarts a random member on an empty disk.
func (w *World) loseDisk(*process) repair {
	if m := w.memberToLose(); m != nil {
		w.log("%s loses its disk", m.id)
		w.LostDisks++
		w.swapDisk(m, w.newDisk(m.id))
	}
	return nil
}

// returnDisk restarts a member on its previous disk, at any stage of that disk's replacement.
func (w *World) returnDisk(leader *process) repair {
	w.loseDisk(leader)
	if m := w.memberToLose(); m != nil && m.former != nil {
		w.log("%s gets its previous disk back", m.id)
		w.ReturnedDisks++
		w.swapDisk(m, m.former)
	}
	return nil
}

func (w *World) swapDisk(m *member, disk *clustertest.Disk) {
	if m.cancelStart != nil {
		m.cancelStart()
	}
	if proc := w.processOf(m); proc != nil {
		w.crash(proc)
	}
	m.disk.Kill() // its process may be exiting
	next := &member{id: m.id, initial: true, disk: disk, former: m.disk}
	w.mu.Lock()
	w.members[m.id] = next
	w.mu.Unlock()
	w.restartIfDown(next)
	w.sleep(between(w.rng, 0, 3*heartbeat))
}

// startInBackground starts a member that may have to wait for its admission.
func (w *World) startInBackground(m *member, off time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), finishTimeout)
	ended := make(chan struct{})
	m.cancelStart = func() { cancel(); <-ended }
	w.setStarting(m, true)
	w.exits.Go(func() {
		defer close(ended)
		if err := w.start(ctx, m, off); err != nil && !errors.Is(err, context.Canceled) {
			w.violation("%s failed to start: %v", m.id, err)
		}
	})
	w.await(lease, func() bool { return w.processOf(m) != nil })
}

// memberToLose returns a member without whose disk a majority still has its data, or nil.
func (w *World) memberToLose() *member {
	if !w.plan.LostDisks {
		return nil
	}
	candidates := w.all()
	switch lost, tolerated := w.awaitingVote(), (len(candidates)-1)/2; {
	case len(lost) > tolerated:
		return nil
	case len(lost) == tolerated:
		candidates = lost
	}
	return candidates[w.rng.IntN(len(candidates))]
}

// awaitingVote returns the members whose disks were swapped, and that not every node has counted as a voter since.
func (w *World) awaitingVote() (waiting []*member) {
	for _, m := range w.all() {
		if m.former != nil && !m.admitted {
			if m.admitted = w.votesEverywhere(m); !m.admitted {
				waiting = append(waiting, m)
			}
		}
	}
	return waiting
}

func (w *World) votesEverywhere(m *member) bool {
	own := w.processOf(m)
	if own == nil || own.node.Cluster.Ready(context.Background()) != nil {
		return false
	}
	committed := own.node.Cluster.Status().CommitIndex
	return !slices.ContainsFunc(w.all(), func(other *member) bool {
		proc := w.processOf(other)
		if proc == nil {
			return true
		}
		s := proc.node.Cluster.Status()
		return s.LastIndex < committed || !slices.ContainsFunc(s.Members, func(x cluster.Member) bool { return x.ID == m.id && x.Voter })
	})
}

// awaitReplacements repairs all faults, and reports whether every member then gets a vote.
func (w *World) awaitReplacements() bool {
	whole := w.await(finishTimeout, func() bool {
		w.repairAll()
		return len(w.awaitingVote()) == 0
	})
	if !whole {
		w.violation("%d members were not admitted, although no fault is active", len(w.awaitingVote()))
		w.stuck = true
	}
	return whole
}

// runFormerDisk replaces a member, and lets another one miss some commits. That one then reaches only a process on
// the replaced disk, with which it would be a majority of three.
func (w *World) runFormerDisk(*process) repair {
	const host = "former"
	if !w.plan.LostDisks || !w.awaitReplacements() {
		return nil
	}
	all := w.all()
	order := w.rng.Perm(len(all))
	replaced, behind := all[order[0]], all[order[1]]
	w.swapDisk(replaced, w.newDisk(replaced.id))
	if !w.awaitReplacements() {
		return nil
	}
	disk := replaced.disk.Copy("former " + replaced.id)
	before := disk.Last()
	w.isolateMember(behind)
	w.network.Misroute(behind.id, w.addressOf(replaced), clustertest.Address(host))
	for _, m := range all {
		if m != behind {
			w.network.CutBoth(host, m.id)
		}
	}
	w.startClients(0)
	w.sleep(electionWait)
	former := w.startOutsider(member{id: replaced.id, initial: true, disk: disk}, host)
	if former == nil {
		return noCleanup
	}
	w.log("the former disk of %s starts, and reaches only %s", replaced.id, behind.id)
	w.ReturnedDisks++
	term := former.node.Cluster.Status().Term
	w.sleep(between(w.rng, electionWait, time.Second))
	if s := former.node.Cluster.Status(); disk.Last() != before || s.Term != term {
		w.violation("the former disk of %s has taken part in the cluster: %+v", replaced.id, s)
	}
	w.stopOutsider(former)
	return noCleanup
}
