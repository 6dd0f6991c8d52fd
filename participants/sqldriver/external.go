package sqldriver

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
)

// Templates builds the statements for the branches that applications run in one registered database.
type Templates struct {
	Dialect      string
	Identity     string
	Schema       string
	LockTimeout  time.Duration // the participant's setting
	Serializable bool          // the participant's setting
	Build        func(a marker.Application, isolation string) marker.Template
}

// For returns the template of a branch. It rejects input that is not safe in SQL text.
func (t Templates) For(cluster string, number int, o participants.BranchOptions) (participants.BranchTemplate, error) {
	const anyTxID = "01890a5d-ac96-774b-bcce-b302099a8057"
	name, err := marker.Named(cluster, anyTxID, number)
	switch {
	case err != nil:
		return participants.BranchTemplate{}, fmt.Errorf("invalid cluster id %.64q or branch number %d", cluster, number)
	case !slices.Contains([]string{"", "READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"}, o.Isolation):
		return participants.BranchTemplate{}, fmt.Errorf("invalid isolation level %.64q: use READ COMMITTED, REPEATABLE READ or SERIALIZABLE", o.Isolation)
	case o.LockTimeout < 0:
		return participants.BranchTemplate{}, fmt.Errorf("the lock timeout is %s; it must not be negative", o.LockTimeout)
	}
	sql := t.Build(marker.Application{
		Branch: name, Identity: t.Identity, LockTimeout: cmp.Or(o.LockTimeout, t.LockTimeout), Serializable: t.Serializable,
	}, o.Isolation)
	return participants.BranchTemplate{
		BranchSQL: participants.BranchSQL{Dialect: t.Dialect, Begin: sql.Begin, Prepare: sql.Prepare, Rollback: sql.Rollback},
		Discard:   sql.Discard,
		LockName:  sql.LockName,
		XID:       sql.XID,
		Adopt:     sql.Adopt,
		Scope:     t.Dialect + " " + t.Schema + " " + t.Identity,

		Serializable: t.Serializable,
	}, nil
}

// AlreadyEnded returns the vote for an application-run branch whose marker row or
// tombstone is visible before the decision.
func AlreadyEnded(status participants.Status) participants.Vote {
	if status == participants.StatusCommitted {
		return participants.No("the application committed the branch itself instead of only preparing it: check for a COMMIT inside the block, or for autocommit")
	}
	return participants.No("the branch was already aborted")
}
