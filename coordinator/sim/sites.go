package sim

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/coordinator/node"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file runs a second cluster on the same participants: a copy of the disks, or a new and empty one.

// site is a cluster on a network of its own, which has the node IDs of the world's cluster.
type site struct {
	name    string // also its name in World.routes
	network *clustertest.Network
	disks   map[string]*clustertest.Disk // by node ID

	mu    sync.Mutex
	procs []*process // guarded by mu
}

// startSite returns once the site has a leader.
func (w *World) startSite(s *site) {
	w.log("%s starts", s.name)
	s.network = clustertest.NewNetwork()
	ctx, cancel := context.WithTimeout(context.Background(), finishTimeout)
	defer cancel()
	var starts sync.WaitGroup
	for id, disk := range s.disks {
		proc := w.newProcess(&member{id: id, initial: true, disk: disk}, id)
		proc.site, proc.host = s, s.network.Host(id)
		starts.Go(func() {
			var err error
			if proc.node, err = node.Open(ctx, proc.config()); err != nil {
				w.violation("%s of %s failed to start: %v", id, s.name, err)
				return
			}
			close(proc.ready)
			s.mu.Lock()
			defer s.mu.Unlock()
			s.procs = append(s.procs, proc)
		})
	}
	starts.Wait()
	if !w.await(finishTimeout, func() bool { return s.leader() != nil }) {
		w.violation("%s has no leader", s.name)
	}
}

func (s *site) leader() *process {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, proc := range s.procs {
		if proc.node.Coordinator.Leads() {
			return proc
		}
	}
	return nil
}

func (w *World) stopSite(s *site) {
	s.mu.Lock()
	procs := s.procs
	s.procs = nil
	s.mu.Unlock()
	for _, proc := range procs {
		proc.kill()
		w.exits.Go(proc.awaitEnd)
	}
}

// cutSite makes the disaster's databases unreachable for a site too.
func (w *World) cutSite(s *site, d disaster, cut bool) {
	for _, name := range d.unreachable() {
		w.routes.set(s.name, name, cut)
	}
}

// newCopy returns a site on copies of the snapshots, or a rehearsal that has restored the last backup.
func (w *World) newCopy(d disaster, snapshots map[*member]*clustertest.Disk) *site {
	s := &site{name: "the copy", disks: map[string]*clustertest.Disk{}}
	for m, disk := range snapshots {
		s.disks[m.id] = disk.Copy("copy of " + m.id)
	}
	if !d.has(rehearsal) || len(w.backups) == 0 {
		return s
	}
	first, err := w.restoreMember(nil, w.backups[len(w.backups)-1], false)
	if err != nil {
		w.violation("restore for a rehearsal: %v", err)
		return s
	}
	s.name = "the rehearsal"
	for id := range s.disks {
		s.disks[id] = w.newDisk("empty " + id)
	}
	s.disks[first.id] = first.disk
	return s
}

// runLiveCopy starts a copy of the cluster, which keeps running until the disaster is over.
func (w *World) runLiveCopy(d disaster, snapshots map[*member]*clustertest.Disk) {
	if d.has(lateCopy) {
		w.commitPayment(false, ledgerNames...)
	}
	s := w.newCopy(d, snapshots)
	w.liveCopy = s
	w.cutSite(s, d, true)
	w.startSite(s)
	w.sleep(1500 * time.Millisecond) // The txids that follow are newer than its start, although clients' clocks differ.
	if at := s.leader(); at != nil && d.has(copyFailover) {
		w.log("%s changes its leader", s.name)
		w.transfer(at)
		w.sleep(electionWait)
	}

	// The copy finds prepared branches that its log lacks, with or without a commit from after its start.
	if w.rng.IntN(2) == 0 {
		w.commitPayment(false, d.witness)
	}
	w.stallCommits(func() bool { return true })
	w.runPayments()
	w.cutSite(s, d, w.rng.IntN(2) == 0)
	w.sleep(d.outage / 2)
	w.stallCommits(func() bool { return false })
	w.commitPayment(false, ledgerNames...)

	// Every ledger can now show the copy that it is one, so it may be restarted or sent requests.
	if at := s.leader(); at != nil && d.has(dismisses) {
		w.dismissAtCopy(at)
	}
	if w.rng.IntN(3) == 0 {
		w.stopSite(s)
		w.startSite(s)
	}
	if d.has(lateCopy) {
		if d.has(rehearsal) { // It has adopted the earlier commits, so only its search for stray rows shows it the later ones.
			w.sleep(6 * time.Second)
		}
		w.inquireAtCopy(s)
	}
	w.cutSite(s, d, false)
}

// dismissAtCopy tries to end the halt of a copy. Without force, that must not let it disturb the cluster.
func (w *World) dismissAtCopy(at *process) {
	ctx, cancel := context.WithTimeout(context.Background(), leaderTimeout)
	defer cancel()
	w.log("an operator dismisses the lost log of the copy: %v", at.node.Dismiss(ctx, operator, txn.DismissFindings, false))
}

// inquireAtCopy asks the copy about some commits, none of which it may call aborted.
func (w *World) inquireAtCopy(s *site) {
	ids := w.provenCommits()
	for _, id := range ids[max(0, len(ids)-10):] {
		w.startClient(0, id, func(c *client) {
			ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
			defer cancel()
			if at := s.leader(); at != nil {
				if r, err := at.node.Coordinator.Inquire(ctx, id); err == nil && r.Decision() == txn.Abort && !c.isForced(id) {
					c.violation("%s has a committed row, but %s reported it as aborted", id, s.name)
				}
			}
		})
	}
	w.sleep(3 * time.Second)
}

// checkFence fails the world if a copy locks the cluster out of a ledger. The caller holds World.mu.
func (c ledgerConnection) checkFence(before participants.Fence) {
	if s, epoch := c.to.process.site, c.fence.Epoch; s != nil && epoch > before.Epoch {
		c.unlocked(func() { c.w.violation("%s has raised the fence of %s to epoch %d", s.name, c.to.name, epoch) })
	}
}

// Probe implements participants.Prober. Like the SQL drivers, it refuses a ledger with another cluster's recent commits.
func (d ledgerDriver) Probe(ctx context.Context, r participants.Registration, _ hclog.Logger) (identity string, err error) {
	if err := (&checkedParticipant{process: d.proc, name: r.Name}).reachable(); err != nil {
		return "", err
	}
	found, err := r.Newcomer.Findings(ctx, r.Name, clusterReader{d.proc.world.bank.ledgers[r.Name]})
	return r.Name, cmp.Or(err, participants.Accepted{}.Refuse(found))
}

// clusterReader implements participants.ClusterReader. All rows of a ledger are those of the world's cluster.
type clusterReader struct{ *ledger }

func (r clusterReader) Clusters(context.Context) ([]string, error) { return []string{r.w.cluster}, nil }

func (r clusterReader) Markers(_ context.Context, q participants.MarkerQuery) (participants.MarkerPage, error) {
	r.w.mu.Lock()
	defer r.w.mu.Unlock()
	return markerPage(r.markers, r.fence, q), nil
}

// runNewCluster starts empty nodes and registers the ledgers there, as a deployment does after it has lost its volumes.
// The new cluster knows none of their keys, so it must not get a ledger that has commits.
func (w *World) runNewCluster(d disaster) {
	s := &site{name: "the empty cluster", disks: map[string]*clustertest.Disk{}}
	for _, m := range w.all() {
		s.disks[m.id] = w.newDisk("empty " + m.id)
	}
	w.cutSite(s, d, true)
	defer w.cutSite(s, d, false)
	w.startSite(s)
	defer w.stopSite(s)
	for _, name := range ledgerNames {
		ctx, cancel := context.WithTimeout(context.Background(), leaderTimeout)
		err, proven := error(coordinator.ErrNotLeader), w.hasCommittedRow(name)
		if at := s.leader(); at != nil {
			err = putParticipant(ctx, at, name)
		}
		cancel()
		w.log("%s registers %s: %v", s.name, name, err)
		if proven && (err == nil || errors.Is(err, coordinator.ErrOutcomeUnknown)) {
			w.violation("%s has registered %s, where every key can now run again", s.name, name)
		}
	}
}

func (w *World) hasCommittedRow(ledger string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	l := w.bank.ledgers[ledger]
	for m := range l.markers {
		if l.status(m) == participants.StatusCommitted {
			return true
		}
	}
	return false
}
