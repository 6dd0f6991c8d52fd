package participants

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// BranchSQL holds the statements with which an application runs a branch on its
// own connection. Each is a single statement without parameters, and contains
// nothing that a database library could mistake for a placeholder.
type BranchSQL struct {
	Dialect string // "postgres" or "mysql"
	// Begin runs first, inside a database transaction that has just been opened.
	Begin []string
	// Prepare runs after the application's statements. It prepares the branch
	// and leaves the session in an empty read-only transaction.
	Prepare []string
	// Rollback runs, with errors ignored, if anything fails before Prepare has
	// finished. It never ends a prepared branch.
	Rollback []string
}

// BranchTemplate has the statements of a branch for any transaction. They contain
// the placeholders {txid}, {millis} and {lock}.
type BranchTemplate struct {
	BranchSQL
	// Discard rolls back the branch after Prepare has finished, and leaves the session
	// in an empty read-only transaction. Its statements run one at a time.
	Discard []string
	// LockName is the text whose hash is the value of {lock}. It can contain {txid}.
	LockName string
	// XID is set for a database whose transactions get their name when they start. Adopt runs
	// instead of Begin in a transaction that was started with this name and has already done work.
	XID   string
	Adopt []string
	// Scope identifies the database and the marker tables. decree can finish a branch
	// that was started from an earlier template if that had the same scope.
	Scope string
	// Serializable means that even a transaction that uses no other participant must go
	// through decree, or it would not be validated. See [Traits.Serializable].
	Serializable bool
}

// Fill returns a copy of the template with the placeholders replaced for one transaction.
func (t BranchTemplate) Fill(id txn.TxID) BranchTemplate {
	sum := sha256.Sum256([]byte(strings.ReplaceAll(t.LockName, "{txid}", id.String())))
	values := strings.NewReplacer(
		"{txid}", id.String(),
		"{millis}", strconv.FormatInt(id.Time().Std().UnixMilli(), 10),
		"{lock}", strconv.FormatInt(int64(binary.BigEndian.Uint64(sum[:])), 10),
	)
	for _, list := range []*[]string{&t.Begin, &t.Prepare, &t.Rollback, &t.Discard} {
		*list = slices.Clone(*list)
		for i, statement := range *list {
			(*list)[i] = values.Replace(statement)
		}
	}
	t.LockName, t.XID, t.Adopt = "", "", nil
	return t
}

// BranchOptions are an application's settings for the branches that it runs.
type BranchOptions struct {
	// Isolation is "READ COMMITTED", "REPEATABLE READ" or "SERIALIZABLE", or empty for
	// the connection's own level.
	Isolation string
	// LockTimeout limits each wait for a lock. Zero means the participant's setting.
	LockTimeout time.Duration
}

// SQLDriver is implemented by drivers for databases in which an application can run a
// branch itself. The application can reuse the statements, and so start a branch before
// decree has heard of its transaction. The participants must support Recover, because
// only the orphan scan finds such a branch after a crash.
type SQLDriver interface {
	Driver
	// BranchTemplate returns the statements for the branch with this number in any
	// transaction of a cluster. It performs no I/O and reads no secrets.
	BranchTemplate(r Registration, cluster string, number int, o BranchOptions) (BranchTemplate, error)
}

// ProcedureDriver is a SQLDriver with a faster form of its templates, which calls a stored
// procedure. Its participants implement [ProcedureChecker].
type ProcedureDriver interface {
	SQLDriver
	// ProcedureTemplate is like BranchTemplate, and has the same scope. Its Begin fails in a
	// database without the procedure.
	ProcedureTemplate(r Registration, cluster string, number int, o BranchOptions) (BranchTemplate, error)
}

// ProcedureChecker is implemented by the participants of a [ProcedureDriver].
type ProcedureChecker interface {
	// HasProcedure asks the database whether every application can call the procedure. It changes
	// nothing, and is safe for concurrent use.
	HasProcedure(ctx context.Context) (bool, error)
}

// Scope returns the [BranchTemplate.Scope] of a registration, or its identity if the driver has no templates.
func (d Drivers) Scope(r Registration) string {
	if driver, ok := d[r.Driver].(SQLDriver); ok {
		if template, err := driver.BranchTemplate(r, "any", 1, BranchOptions{}); err == nil {
			return template.Scope
		}
	}
	return r.Identity
}

// Confirmer is implemented by participants that can check the vote of a branch
// that an application ran itself.
type Confirmer interface {
	// ConfirmPrepared votes yes if the branch is prepared in this resource and
	// this Participant is able to commit it and roll it back. Otherwise it votes
	// no, with a reason that names the likely mistake. It is idempotent, and an
	// error means that the state of the branch is unknown. If the resource
	// replicates synchronously, a yes vote waits until the replicas have the branch.
	ConfirmPrepared(ctx context.Context, b Branch) (Vote, error)
}
