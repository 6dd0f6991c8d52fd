package decreepg

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/postgres/pgerr"
	"github.com/decree-tx/decree/transport/branch"
	"github.com/decree-tx/decree/transport/branch/internal/sqlbranch"
)

// DB is the application's database: a *pgxpool.Pool, a *pgxpool.Conn or a *pgx.Conn. A
// branch uses one connection from Begin until Prepare.
type DB interface {
	BeginTx(ctx context.Context, options pgx.TxOptions) (pgx.Tx, error)
	QueryRow(ctx context.Context, sql string, args ...any) pgx.Row
}

// Errors returned by Begin and Run; test for them with errors.Is. After any of them, the
// call has left nothing in the database.
var (
	// ErrAborted means that decree has already aborted the branch, for example because the
	// transaction timed out.
	ErrAborted = errors.New("the branch was aborted")
	// ErrTaken means that the branch is already running, prepared or committed: the
	// application tried to run it twice.
	ErrTaken = errors.New("the branch was already started")
	// ErrUnmarked means that the marker tables are missing or the role cannot access them.
	// The database may not be registered with decree, or may be registered with a
	// different schema.
	ErrUnmarked = errors.New("decree's marker tables cannot be used")
)

// ErrAmbiguous means that the connection broke or the context was done during the prepare,
// so the branch may or may not be prepared. Abort the transaction, and decree's driver
// will clean up.
var ErrAmbiguous = errors.New("cannot determine whether the branch is prepared")

// ErrNotYours is returned by the Commit and Rollback methods of a branch's transaction,
// which only decree may end.
var ErrNotYours = errors.New("do not call Commit or Rollback on a branch's transaction; decree ends it")

// A Branch is a database transaction that the application has begun as part of a decree
// transaction and has not yet prepared. It is not safe for concurrent use.
type Branch struct {
	inner pgx.Tx
	tx    *guardedTx
	ended bool
}

// Begin starts the database transaction for an enlisted branch and inserts its marker row.
// The caller must end it with Prepare or Rollback. It is safe to defer Rollback, which
// does nothing after Prepare. If the marker tables are not in the schema "public", use
// [Config.Begin].
func Begin(ctx context.Context, db DB, e branch.Enlistment) (*Branch, error) {
	return Config{}.Begin(ctx, db, e)
}

// Run calls f in the database transaction for an enlisted branch and returns the branch's
// vote.
//
//   - If f returns nil, the branch is prepared and the vote is Yes.
//   - If f or one of its statements fails, or the database refuses to prepare, the
//     branch is rolled back and the vote is No, with the reason. If f panics, the
//     branch is rolled back and the panic continues.
//   - After a deadlock, a timeout (see [Config]), a serialization failure or a lack of
//     server resources, the vote is a [branch.Conflict], so the transaction can be retried.
//   - If Run returns an error, there is no vote. Abort the transaction, or commit it
//     without this vote, which decree counts as a no vote.
func Run(ctx context.Context, db DB, e branch.Enlistment, f func(context.Context, pgx.Tx) error) (branch.Vote, error) {
	return Config{}.Run(ctx, db, e, f)
}

// A Config specifies the location of the marker tables and the lock timeout. The zero
// value is ready to use.
type Config struct {
	// Schema is the schema that contains the marker tables. It must match the
	// participant's registration. Empty means "public".
	Schema string
	// LockTimeout limits each wait for a lock. A database cannot detect a deadlock that
	// spans two databases, so only this timeout ends one. Zero keeps the session's
	// lock_timeout, which is unlimited by default. Branches that decree runs use 2s.
	LockTimeout time.Duration
}

// Begin is like the package-level [Begin], but uses the settings in c.
func (c Config) Begin(ctx context.Context, db DB, e branch.Enlistment) (*Branch, error) {
	name, err := marker.Named(e.BranchName())
	if err != nil {
		return nil, err
	}
	sql, err := marker.NewPostgres(c.Schema)
	if err != nil {
		return nil, err
	}
	// In a failed transaction, PREPARE TRANSACTION rolls back without an error. Running it as the
	// CommitQuery makes pgx detect this from the command tag.
	inner, err := db.BeginTx(ctx, pgx.TxOptions{AccessMode: pgx.ReadWrite, CommitQuery: "PREPARE TRANSACTION '" + name.GID() + "'"})
	if err != nil {
		return nil, fmt.Errorf("begin the branch: %w", err)
	}
	b := &Branch{inner: inner, tx: &guardedTx{Tx: inner}}
	if err = c.mark(ctx, inner, sql, name); err == nil {
		return b, nil
	}
	b.abandon(ctx)
	return nil, markerError(ctx, db, sql, name, err)
}

// waitForStandbys makes PREPARE TRANSACTION wait for any synchronous standbys, even if the role has
// a weaker setting. The server always flushes a prepared transaction locally, but a failover could
// otherwise lose it.
const waitForStandbys = `SELECT set_config('synchronous_commit', 'on', true)` +
	` WHERE current_setting('synchronous_commit') IN ('off', 'local', 'remote_write')`

// mark writes the branch's marker row and sets its lock timeout, in one round trip.
func (c Config) mark(ctx context.Context, tx pgx.Tx, sql marker.Postgres, name marker.Branch) error {
	batch := &pgx.Batch{}
	batch.Queue(sql.Insert, name.PostgresArgs([32]byte{}, nil)...)
	batch.Queue(waitForStandbys)
	if c.LockTimeout > 0 {
		batch.Queue(`SELECT set_config('lock_timeout', $1, true)`, fmt.Sprint(max(c.LockTimeout.Milliseconds(), 1)))
	}
	return tx.SendBatch(ctx, batch).Close()
}

// Run is like the package-level [Run], but uses the settings in c.
func (c Config) Run(ctx context.Context, db DB, e branch.Enlistment, f func(context.Context, pgx.Tx) error) (branch.Vote, error) {
	b, err := c.Begin(ctx, db, e)
	if err != nil {
		return branch.Vote{}, err
	}
	defer b.abandon(ctx)
	if err := f(ctx, b.Tx()); err != nil {
		if b.status() == idle {
			return branch.Vote{}, errors.Join(sqlbranch.ErrEnded, err)
		}
		return no(err.Error(), err), nil // The branch was definitely not prepared.
	}
	return b.Prepare(ctx)
}

// Read calls f in a read-only transaction. It votes ReadOnly if f returns nil and No if f
// fails. The data that f read can change before the transaction is decided. Side effects
// are discarded: notifications are not sent, and advisory locks are released. If Read
// returns an error, there is no vote.
func Read(ctx context.Context, db DB, f func(context.Context, pgx.Tx) error) (branch.Vote, error) {
	inner, err := db.BeginTx(ctx, pgx.TxOptions{AccessMode: pgx.ReadOnly})
	if err != nil {
		return branch.Vote{}, fmt.Errorf("begin the branch: %w", err)
	}
	b := &Branch{inner: inner, tx: &guardedTx{Tx: inner}}
	defer b.abandon(ctx)
	if err := f(ctx, b.Tx()); err != nil {
		return no(err.Error(), err), nil
	}
	return branch.ReadOnly(), nil
}

// Tx returns the transaction in which to run the application's statements. Its Commit and
// Rollback methods return [ErrNotYours], and calling Rollback makes the branch vote no.
// Nested transactions work as usual.
func (b *Branch) Tx() pgx.Tx { return b.tx }

// Prepare prepares the branch and returns its vote. Yes means that the database keeps the
// branch, even through a crash, until decree decides. No means that the branch was rolled
// back. After an error that wraps [ErrAmbiguous], either is possible. Prepare always
// releases the connection.
func (b *Branch) Prepare(ctx context.Context) (branch.Vote, error) {
	if b.ended {
		return branch.Vote{}, errors.New("the branch has already ended")
	}
	if b.tx.rolledBack {
		b.abandon(ctx)
		return branch.No(rolledBack), nil
	}
	switch b.status() {
	case failed:
		b.abandon(ctx)
		return no("a statement in the branch failed", b.tx.failure), nil
	case idle:
		b.abandon(ctx)
		return branch.Vote{}, sqlbranch.ErrEnded
	}
	b.ended = true
	err := b.inner.Commit(ctx)
	var answer *pgconn.PgError
	switch {
	case err == nil:
		return branch.Yes(), nil
	case errors.Is(err, pgx.ErrTxCommitRollback):
		return branch.No("the database rolled back instead of preparing"), nil
	case errors.As(err, &answer) && pgerr.ProvesRollback(answer):
		return no(fmt.Sprintf("the database refused to prepare: %s (%s)", answer.Message, answer.Code), err), nil
	default:
		return branch.Vote{}, fmt.Errorf("%w: %w", ErrAmbiguous, err)
	}
}

// no returns the vote of a branch that failed. The vote is retryable if the cause is transient.
func no(reason string, cause error) branch.Vote {
	switch code := pgerr.Code(cause); {
	case !pgerr.Retryable(cause):
		return branch.No("%s", reason)
	case code == pgerr.LockNotAvailable:
		reason = sqlbranch.ReasonLockTimeout + reason
	case code == pgerr.DeadlockDetected:
		reason = sqlbranch.ReasonDeadlock + reason
	case code == pgerr.SerializationFailure:
		reason = sqlbranch.ReasonSerialization + reason
	case pgerr.NoSlot(cause):
		reason = "max_prepared_transactions is reached: " + reason
	}
	return branch.Conflict("%s", reason)
}

// These are transaction statuses, which the server reports after each query.
const (
	idle   = 'I' // not in a transaction
	failed = 'E'
)

func (b *Branch) status() byte { return b.inner.Conn().PgConn().TxStatus() }

// Rollback rolls back the branch. There is no need to notify decree, because a branch
// without a vote counts as a no vote. After Prepare, Rollback does nothing.
func (b *Branch) Rollback(ctx context.Context) error {
	if b.ended {
		return nil
	}
	b.ended = true
	return b.inner.Rollback(ctx)
}

// abandon rolls back even if ctx is done, so that the connection can be reused. If the rollback
// fails, pgx closes the connection and the database rolls back.
func (b *Branch) abandon(ctx context.Context) {
	ctx, cancel := sqlbranch.RollbackContext(ctx)
	defer cancel()
	_ = b.Rollback(ctx)
}

// markerError determines why the marker row could not be inserted, and returns the matching error.
func markerError(ctx context.Context, db DB, sql marker.Postgres, name marker.Branch, refused error) error {
	const undefinedTable, insufficientPrivilege, undefinedSchema = "42P01", "42501", "3F000"
	var answer *pgconn.PgError
	switch {
	case !errors.As(refused, &answer):
		return fmt.Errorf("write the branch marker: %w", refused)
	case answer.Code == undefinedTable, answer.Code == undefinedSchema, answer.Code == insufficientPrivilege:
		return fmt.Errorf("%w: %w", ErrUnmarked, refused)
	case !marker.PostgresRefused(answer.Code, answer.TableName):
		return fmt.Errorf("write the branch marker: %w", refused)
	}
	var state *string
	var horizon *int64
	if err := db.QueryRow(ctx, sql.Look, name.GID(), name.Cluster).Scan(&state, nil, nil, nil, &horizon); err != nil {
		return fmt.Errorf("write the branch marker: %w", errors.Join(refused, err))
	}
	switch {
	case state != nil && *state == marker.Aborted:
		return ErrAborted
	case state == nil && horizon != nil && int64(name.TxID.Time()) < *horizon:
		return fmt.Errorf("%w: its transaction is older than the retention horizon", ErrAborted)
	default:
		return ErrTaken
	}
}

// guardedTx is the transaction that the application's function receives. Its Commit and Rollback
// methods do not end the transaction, but after a call to Rollback the function's work is
// discarded.
type guardedTx struct {
	pgx.Tx
	rolledBack bool
	failure    error // the error of the last Exec, in case the function ignores it
}

func (g *guardedTx) Exec(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error) {
	tag, err := g.Tx.Exec(ctx, sql, args...)
	if pgerr.Code(err) != inFailedTransaction {
		g.failure = err
	}
	return tag, err
}

func (g *guardedTx) Commit(context.Context) error { return ErrNotYours }

func (g *guardedTx) Rollback(context.Context) error {
	g.rolledBack = true
	return ErrNotYours
}

const rolledBack = "the function rolled its transaction back"
