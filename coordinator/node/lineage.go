package node

import (
	"context"
	"fmt"
	"sync"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/participants"
)

// lineages keeps track of the servers behind the participants. Until all nodes are upgraded, the
// log cannot hold a lineage, so it stays in this node's memory.
type lineages struct {
	n       *Node         // set once
	changed chan struct{} // wakes watchFailovers after a change

	mu      sync.Mutex
	unsaved map[resource]fsm.Lineage // guarded by mu
}

type resource struct{ participant, identity string }

func newLineages(n *Node) *lineages {
	return &lineages{n: n, changed: make(chan struct{}, 1), unsaved: map[resource]fsm.Lineage{}}
}

// current returns a participant's lineage from the log, or from memory if the log has none.
func (l *lineages) current(p fsm.Participant) fsm.Lineage {
	if p.Lineage.Record != "" {
		return p.Lineage
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.unsaved[resource{p.Name, p.Identity}]
}

// unchecked reports whether a participant's last failover has yet to be checked for lost commits.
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
	select {
	case l.changed <- struct{}{}:
	default:
	}
	if err == nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.unsaved, key)
	}
	return err
}

// open returns the lineage for a driver that is being opened.
func (l *lineages) open(r participants.Registration) participants.Lineage {
	return driverLineage{l, resource{r.Name, r.Identity}, r.Revision}
}

// driverLineage is the participants.Lineage of one revision of a registration.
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
	next := d.all.current(p)
	if p.Name == "" || p.Identity != d.identity || next.Record != old {
		return fsm.ErrLineageChanged
	}
	now := d.all.n.Machine.AppliedIndex()
	if old == "" {
		next.Since = now
	}
	if failover {
		next.Unchecked = max(now, next.Unchecked+1)
	}
	next.Record, next.Accept = record, next.Accept && p.Revision != d.revision
	return d.all.set(ctx, fsm.Operator{}, p, next)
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
	if next.Record == "" {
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
