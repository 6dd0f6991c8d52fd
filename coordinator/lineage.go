package coordinator

import (
	"cmp"
	"context"
	"errors"

	"github.com/decree-tx/decree/coordinator/internal/commitcheck"
	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// DatabaseState is the replicated state that the check for lost commits needs besides [View]. Package node
// implements it. The first three methods are called with locks held and must not block.
type DatabaseState interface {
	Cluster() commitcheck.Cluster
	// Database returns the zero value for a name that is not registered.
	Database(name string) commitcheck.Database
	Databases() []commitcheck.Database
	// Commits returns up to participants.MaxCheckedCommits of a participant's committed transactions, or of its
	// damaged ones, newest first. The cursor is zero before the first page and after the last.
	Commits(name string, damaged bool, cursor txn.TxID) (page []*txn.Transaction, next txn.TxID)
	// SetLineage returns once the lineage is applied, or txn.ErrLineageChanged if db is out of date.
	SetLineage(ctx context.Context, db commitcheck.Database, next txn.Lineage) error
	// SetIdentity registers db again with another identity, although it may have unfinished transactions. It returns
	// txn.ErrLineageChanged if db is out of date.
	SetIdentity(ctx context.Context, db commitcheck.Database, identity string) error
	// Pause pauses a participant and the other names of its database, and records the reason in the audit trail.
	Pause(ctx context.Context, name, reason string) error
}

// updateLineage edits the present lineage of a registration, and retries if that changes at the same time.
func (c *commitChecks) updateLineage(ctx context.Context, name string, revision uint64, edit commitcheck.Edit) error {
	for {
		db := c.state.Database(name)
		if db.Name == "" || db.Revision != revision {
			return txn.ErrLineageChanged
		}
		next := db.Lineage
		if edit(c.state.Cluster(), &next); next == db.Lineage {
			return nil
		}
		err := c.state.SetLineage(ctx, db, next)
		if next.Record != db.Lineage.Record || next.Unchecked > db.Lineage.Unchecked {
			async.Signal(c.changed)
		}
		if !errors.Is(err, txn.ErrLineageChanged) {
			return err
		}
	}
}

// driverLineage is the participants.SharedLineage of one revision of a registration.
type driverLineage struct {
	*commitChecks
	name   string
	opened commitcheck.Driver
}

// Load implements participants.Lineage.
func (d driverLineage) Load() (record string, accept bool) {
	return d.opened.Load(d.state.Database(d.name))
}

// Save implements participants.Lineage.
func (d driverLineage) Save(ctx context.Context, old, record string, failover bool) error {
	db := d.state.Database(d.name)
	save := commitcheck.Save{By: d.opened, Old: old, New: record, Failover: failover, Scope: d.scopeOf(db.Registration)}
	var stale error
	err := d.updateLineage(ctx, d.name, db.Revision, func(c commitcheck.Cluster, l *txn.Lineage) {
		stale = save.Apply(c, db, d.state.Databases(), l)
	})
	return cmp.Or(stale, err)
}

// Others implements participants.SharedLineage.
func (d driverLineage) Others() (others []participants.OtherLineage) {
	for _, db := range d.state.Databases() {
		if db.Lineage.Record != "" && db.Name != d.name {
			others = append(others, participants.OtherLineage{Participant: db.Name, Identity: db.Identity, Record: db.Lineage.Record})
		}
	}
	return others
}

// PrimaryState implements participants.SharedLineage.
func (d driverLineage) PrimaryState(ctx context.Context, key string) participants.PrimaryState {
	return d.t.PrimaryState(ctx, d.otherNames(d.name), key)
}

func (c *commitChecks) otherNames(name string) []string {
	return c.state.Database(name).OtherNames(c.state.Databases())
}

func (c *commitChecks) scopeOf(r participants.Registration) uint64 {
	return commitcheck.ScopeOf(c.t.Drivers.Scope(r))
}

// PrimaryState returns the highest state that some participants report for the primary that they share; see
// participants.PrimaryWitness. It does not wait beyond ctx, because a driver's call may be the caller, and
// opening another driver can wait for such calls.
func (c *Coordinator) PrimaryState(ctx context.Context, names []string, key string) (highest participants.PrimaryState) {
	states := make(chan participants.PrimaryState, len(names))
	for _, name := range names {
		t, ctx, done, err := leader.Enter(ctx, c.current())
		if err != nil {
			return highest
		}
		go func() {
			defer done()
			state := participants.PrimaryUnreachable // also if the driver cannot be opened
			_ = t.pool.Get(name).Call(ctx, func(p participants.Participant) error {
				if witness, ok := p.(participants.PrimaryWitness); ok {
					state = witness.PrimaryState(ctx, key)
				}
				return nil
			})
			states <- state
		}()
	}
	for range names {
		select {
		case state := <-states:
			highest = max(highest, state)
		case <-ctx.Done():
		}
	}
	return highest
}
