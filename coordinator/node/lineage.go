package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/async"
	"github.com/decree-tx/decree/participants"
)

// lineages keeps track of the servers behind the participants. Until all nodes are upgraded, the
// log cannot hold a lineage, so it stays in this node's memory.
type lineages struct {
	n       *Node         // set once
	changed chan struct{} // wakes databaseWatches.run after a change

	mu      sync.Mutex
	unsaved map[resource]fsm.Lineage // guarded by mu
}

type resource struct{ participant, identity string }

func newLineages(n *Node) *lineages {
	return &lineages{n: n, changed: make(chan struct{}, 1), unsaved: map[resource]fsm.Lineage{}}
}

// current returns a participant's lineage from the log, or from memory if the log has none.
func (l *lineages) current(p fsm.Participant) fsm.Lineage {
	if p.Lineage != (fsm.Lineage{}) {
		return p.Lineage
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.unsaved[resource{p.Name, p.Identity}]
}

// unchecked reports whether a participant has yet to be checked for lost commits.
func (l *lineages) unchecked(name string) bool {
	p, _ := l.n.Machine.Participant(name)
	return l.current(p).Unchecked != 0
}

// set replaces the lineage of a participant, unless it has changed since p was read.
func (l *lineages) set(ctx context.Context, by fsm.Operator, p fsm.Participant, next fsm.Lineage) error {
	key := resource{p.Name, p.Identity}
	if l.n.Machine.Level() < fsm.LevelFailover && !next.Accept {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.unsaved[key] = next
		return nil
	}
	_, err := l.n.propose(ctx, l.n.withAudit(fsm.Audited{
		Who: by.Who, Why: by.Why, Action: "accept server", Target: p.Name,
		Command: fsm.SetLineage{Participant: p.Name, Identity: p.Identity, Old: p.Lineage, New: next},
	}))
	if next.Record != p.Lineage.Record || next.Unchecked > p.Lineage.Unchecked {
		async.Signal(l.changed)
	}
	if err == nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.unsaved, key)
	}
	return err
}

// update edits the present lineage of a registration, and retries if that changes at the same time.
func (l *lineages) update(ctx context.Context, of fsm.Participant, edit func(*fsm.Lineage)) error {
	for {
		p, ok := l.n.Machine.Participant(of.Name)
		if !ok || p.Revision != of.Revision {
			return fsm.ErrLineageChanged
		}
		next := l.current(p)
		if edit(&next); next == p.Lineage {
			return nil
		}
		if err := l.set(ctx, fsm.Operator{}, p, next); !errors.Is(err, fsm.ErrLineageChanged) {
			return err
		}
	}
}

// requireCheck is the edit that makes a full check due, and outdates one that is running.
func (l *lineages) requireCheck(next *fsm.Lineage) {
	next.Unchecked = max(l.n.Machine.AppliedIndex(), next.Unchecked+1)
}

// sharing returns the other participants of a participant's database.
func (l *lineages) sharing(p fsm.Participant) (others []fsm.Participant) {
	database := l.current(p).Database()
	for _, other := range l.n.Machine.Participants() {
		if database != "" && other.Name != p.Name && l.current(other).Database() == database {
			others = append(others, other)
		}
	}
	return others
}

// open returns the lineage for a driver that is being opened.
func (l *lineages) open(r participants.Registration) participants.Lineage {
	return driverLineage{l, resource{r.Name, r.Identity}, r.Revision}
}

// driverLineage is the participants.SharedLineage of one revision of a registration.
type driverLineage struct {
	all *lineages
	resource
	revision uint64
}

// Load implements participants.Lineage. Only a driver that was opened after an operator's
// instruction may act on it: an earlier one still has connections to the previous server.
func (d driverLineage) Load() (record string, accept bool) {
	p, ok := d.all.n.Machine.Participant(d.participant)
	if !ok || p.Identity != d.identity {
		return "", false
	}
	l := d.all.current(p)
	return l.Record, l.Accept && p.Revision == d.revision
}

// Save implements participants.Lineage.
func (d driverLineage) Save(ctx context.Context, old, record string, failover bool) error {
	p, _ := d.all.n.Machine.Participant(d.participant)
	var stale error
	err := d.all.update(ctx, p, func(next *fsm.Lineage) {
		if p.Identity != d.identity || next.Record != old {
			if next.Record != record { // Otherwise another name of the database has saved the same record.
				stale = fsm.ErrLineageChanged
			}
			return
		}
		if n := d.all.n; old == "" && next.Scope == 0 {
			if next.Since = n.Machine.AppliedIndex(); n.Machine.Level() >= fsm.LevelVerify {
				next.Scope, next.Horizon = n.scopeOf(p), n.Machine.Cluster().Horizon
				for _, other := range n.Machine.Participants() {
					if other.Lineage.Scope == next.Scope { // Its commits may be waiting for a check in the same table.
						next.Horizon = min(next.Horizon, other.Lineage.Horizon)
					}
				}
			}
		}
		if failover {
			d.all.requireCheck(next)
		}
		next.Record, next.Accept = record, next.Accept && p.Revision != d.revision
	})
	return cmp.Or(stale, err)
}

// Others implements participants.SharedLineage.
func (d driverLineage) Others() (others []participants.OtherLineage) {
	for _, p := range d.all.n.Machine.Participants() {
		if record := d.all.current(p).Record; record != "" && p.Name != d.participant {
			others = append(others, participants.OtherLineage{Participant: p.Name, Identity: p.Identity, Record: record})
		}
	}
	return others
}

// PrimaryState implements participants.SharedLineage.
func (d driverLineage) PrimaryState(ctx context.Context, key string) participants.PrimaryState {
	p, _ := d.all.n.Machine.Participant(d.participant)
	var names []string
	for _, other := range d.all.sharing(p) {
		names = append(names, other.Name)
	}
	return d.all.n.Coordinator.PrimaryState(ctx, names, key)
}

// AcceptServer makes a participant use the next server that its driver reaches, even one that a
// failover has replaced, and records that in the audit trail. Commits that the server lacks are
// then reported as damage. Errors are coordinator.ErrUnknownParticipant, coordinator.ErrInvalid
// for a participant without a known server, fsm.ErrLevel, and those of a coordinator.Log.
func (n *Node) AcceptServer(ctx context.Context, by fsm.Operator, name string) error {
	if !n.Coordinator.Leads() {
		return coordinator.ErrNotLeader
	}
	p, ok := n.Machine.Participant(name)
	if !ok {
		return fmt.Errorf("%w %q", coordinator.ErrUnknownParticipant, name)
	}
	next := n.lineages.current(p)
	// A new name can be refused because of the record of another one.
	if next.Record == "" && !slices.ContainsFunc(n.Machine.Participants(), func(other fsm.Participant) bool {
		return p.Identity != "" && other.Identity == p.Identity && other.Lineage.Record != ""
	}) {
		return fmt.Errorf("%w: decree has not recorded a database server for %q, so it is not refusing any", coordinator.ErrInvalid, name)
	}
	next.Accept = true
	if err := n.lineages.set(ctx, by, p, next); err != nil {
		return err
	}
	// Connect now, so that the instruction does not linger until some later failover.
	ctx, cancel := context.WithTimeout(ctx, leftoversTimeout)
	defer cancel()
	if _, err := n.Coordinator.Check(ctx, name); err != nil {
		n.logger.Warn("cannot reach a participant after an operator accepted its server", "participant", name, "error", err)
	}
	return nil
}
