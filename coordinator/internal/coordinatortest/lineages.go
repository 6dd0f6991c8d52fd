package coordinatortest

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator/internal/commitcheck/rules"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// Lineages is a coordinator.DatabaseState in memory. The zero value has no databases.
type Lineages struct {
	mu     sync.Mutex // guards all fields
	log    *MemLog
	byName map[string]txn.Lineage
}

// Watch records a server for a participant of a rig, so that the leader checks its commits.
func (l *Lineages) Watch(r *Rig, name string, lineage txn.Lineage) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.byName == nil {
		l.log, l.byName = r.Log, map[string]txn.Lineage{}
	}
	l.byName[name] = lineage
}

// Cluster implements coordinator.DatabaseState.
func (l *Lineages) Cluster() rules.Cluster {
	l.mu.Lock()
	defer l.mu.Unlock()
	return rules.Cluster{Cluster: l.log.Cluster(), Index: l.log.AppliedIndex()}
}

// Database implements coordinator.DatabaseState.
func (l *Lineages) Database(name string) rules.Database {
	l.mu.Lock()
	defer l.mu.Unlock()
	lineage, watched := l.byName[name]
	if !watched {
		return rules.Database{}
	}
	r, _ := l.log.Participant(name)
	return rules.Database{Registration: r, Lineage: lineage}
}

// Databases implements coordinator.DatabaseState.
func (l *Lineages) Databases() (all []rules.Database) {
	l.mu.Lock()
	names := slices.Sorted(maps.Keys(l.byName))
	l.mu.Unlock()
	for _, name := range names {
		all = append(all, l.Database(name))
	}
	return all
}

// Commits implements coordinator.DatabaseState. All commits are on one page.
func (l *Lineages) Commits(name string, damaged bool, _ txn.TxID) (page []*txn.Transaction, next txn.TxID) {
	l.log.Mu.Lock()
	defer l.log.Mu.Unlock()
	for _, tx := range l.log.Transactions {
		if tx.Decision() == txn.Commit && tx.Branch(name) > 0 && (!damaged || tx.Damage() != txn.ReceiptNone) {
			page = append(page, tx)
		}
	}
	slices.SortFunc(page, func(a, b *txn.Transaction) int { return slices.Compare(b.ID[:], a.ID[:]) })
	return page, next
}

// SetLineage implements coordinator.DatabaseState.
func (l *Lineages) SetLineage(_ context.Context, db rules.Database, next txn.Lineage) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.byName[db.Name] != db.Lineage {
		return txn.ErrLineageChanged
	}
	l.byName[db.Name] = next
	return nil
}

// SetIdentity implements coordinator.DatabaseState, and always fails.
func (*Lineages) SetIdentity(context.Context, rules.Database, string) error {
	return errors.ErrUnsupported
}

// Pause implements coordinator.DatabaseState, and always fails.
func (*Lineages) Pause(context.Context, string, string) error { return errors.ErrUnsupported }

// CommitChecker is a driver that lets one fake check its commits.
type CommitChecker struct {
	participants.Driver
	name string

	mu    sync.Mutex
	asked []txn.TxID // guarded by mu
}

// CheckCommitsAt lets a fake check its commits. The rig must not be leading.
func (r *Rig) CheckCommitsAt(name string) *CommitChecker {
	d := &CommitChecker{Driver: r.Drivers["fake"], name: name}
	r.Drivers["fake"] = d
	return d
}

// Open implements participants.Driver.
func (d *CommitChecker) Open(ctx context.Context, r participants.Registration, log hclog.Logger) (participants.Participant, error) {
	p, err := d.Driver.Open(ctx, r, log)
	if r.Name != d.name {
		return p, err
	}
	return checkingFake{p, d}, err
}

// WasAsked reports whether the leader has looked for a transaction's commit.
func (d *CommitChecker) WasAsked(id txn.TxID) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Contains(d.asked, id)
}

type checkingFake struct {
	participants.Participant
	driver *CommitChecker
}

func (f checkingFake) CheckCommits(ctx context.Context, branches []participants.Branch) (statuses []participants.Status, _ error) {
	for _, b := range branches {
		f.driver.mu.Lock()
		f.driver.asked = append(f.driver.asked, b.TxID)
		f.driver.mu.Unlock()
		status, err := f.Participant.(participants.StatusReporter).Status(ctx, b)
		if err != nil {
			return nil, err
		}
		if status == participants.StatusUnknown { // In a database, a missing marker row proves that there is no commit.
			status = participants.StatusAborted
		}
		statuses = append(statuses, status)
	}
	return statuses, nil
}
