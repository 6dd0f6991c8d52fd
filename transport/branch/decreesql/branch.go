package decreesql

import (
	"cmp"
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
	"github.com/decree-tx/decree/transport/branch"
	"github.com/decree-tx/decree/transport/branch/internal/sqlbranch"
)

// Errors returned by Begin and Run; test for them with errors.Is. After any of them, the
// call has left nothing in the database.
var (
	// ErrAborted means that decree has already aborted the branch, for example because the
	// transaction timed out.
	ErrAborted = errors.New("the branch was aborted")
	// ErrTaken means that the branch is already running, prepared or committed: the
	// application tried to run it twice.
	ErrTaken = errors.New("the branch was already started")
	// ErrUnmarked means that the marker tables are missing or the user cannot access them.
	// The database may not be registered with decree, or may be registered with a
	// different schema.
	ErrUnmarked = errors.New("decree's marker tables cannot be used")
)

// ErrAmbiguous means that the connection broke or the context was done during the prepare,
// so the branch may or may not be prepared. Abort the transaction, and decree's driver
// will clean up.
var ErrAmbiguous = errors.New("cannot determine whether the branch is prepared")

var errMultiplexed = errors.New("write the branch marker: a database proxy is spreading one connection over several sessions," +
	" but a branch needs a single session; connect directly to the server, or turn off multiplexing and read/write splitting for this user")

const (
	// detachTimeout limits the wait for a session to end after its connection is closed, which
	// normally takes a millisecond. After the timeout the branch still votes yes: it is prepared,
	// and decree's driver ends the session before it finishes the branch.
	detachTimeout      = 2 * time.Second
	detachPollInterval = time.Millisecond
)

// A Branch is an XA transaction that the application has begun as part of a decree
// transaction and has not yet prepared. It is not safe for concurrent use.
type Branch struct {
	db            *sql.DB
	conn          *sql.Conn
	session       *session
	xid           string // the XA ID in SQL syntax
	lock          string // a named lock that the session holds to show that it is alive
	staysAttached bool   // a prepared branch stays attached until the session ends
	started       bool   // XA START succeeded, so the XA ID belongs to this session
	ended         bool
	anyEngine     bool // see Config.AcceptNontransactional
	mariaDB       bool
	temporaryDDL  int64  // on MariaDB, the result of countTemporaryDDL when the branch began
	restore       string // the statement that restores the session's lock timeouts, if they were changed
}

// Begin starts the XA transaction for an enlisted branch and inserts its marker row. The
// caller must end it with Prepare or Rollback. It is safe to defer Rollback, which does
// nothing after Prepare. If the marker tables are not in the connection's schema, use
// [Config.Begin].
func Begin(ctx context.Context, db *sql.DB, e branch.Enlistment) (*Branch, error) {
	return Config{}.Begin(ctx, db, e)
}

// Run calls f in the XA transaction for an enlisted branch and returns the branch's vote.
//
//   - If f returns nil and none of its statements failed, the branch is prepared and
//     the vote is Yes.
//   - If f or one of its statements fails, or the database refuses to prepare, the
//     branch is rolled back and the vote is No, with the reason. If f panics, the
//     branch is rolled back and the panic continues.
//   - If f has written to a non-transactional table, the vote is No too, but that
//     write stays. See [Config].
//   - After a deadlock, a timeout (see [Config]), a serialization failure or a lack of
//     server resources, the vote is a [branch.Conflict], so the transaction can be retried.
//   - If Run returns an error, there is no vote. Abort the transaction, or commit it
//     without this vote, which decree counts as a no vote.
func Run(ctx context.Context, db *sql.DB, e branch.Enlistment, f func(context.Context, *sql.Tx) error) (branch.Vote, error) {
	return Config{}.Run(ctx, db, e, f)
}

// A Config has the settings of a branch. The zero value is ready to use.
type Config struct {
	// Schema is the database that contains the marker tables. It must match the
	// participant's registration. Empty means the connection's database.
	Schema string
	// LockTimeout limits each wait for a row lock or a metadata lock, rounded up to whole
	// seconds. A database cannot detect a deadlock that spans two databases, so only this
	// timeout ends one. Zero keeps the session's innodb_lock_wait_timeout (50s by default)
	// and lock_wait_timeout (a day or more). Branches that decree runs use 2s.
	LockTimeout time.Duration
	// AcceptNontransactional lets a branch write to non-transactional tables, such as MyISAM
	// tables. They keep those writes even if the transaction aborts.
	AcceptNontransactional bool
}

// lockWait returns the branch's lock timeout in seconds, given the session's.
func (c Config) lockWait(session int64) int64 {
	if c.LockTimeout > 0 {
		return int64((c.LockTimeout-1)/time.Second) + 1
	}
	return session
}

// Begin is like the package-level [Begin], but uses the settings in c.
func (c Config) Begin(ctx context.Context, db *sql.DB, e branch.Enlistment) (*Branch, error) {
	name, err := marker.Named(e.BranchName())
	if err != nil {
		return nil, err
	}
	text, err := marker.NewMySQL(c.Schema)
	if err != nil {
		return nil, err
	}
	conn, err := db.Conn(ctx)
	if err != nil {
		return nil, fmt.Errorf("begin the branch: %w", err)
	}
	b := &Branch{db: db, conn: conn, xid: name.XID().String(), lock: marker.MySQLLock(uuid.NewString()), anyEngine: c.AcceptNontransactional}
	if err := b.begin(ctx, c, text, name); err != nil {
		b.abandon(ctx)
		return nil, err
	}
	return b, nil
}

// sessionSettings selects the lock timeouts, autocommit, and whether XA PREPARE detaches
// the branch from the session (NULL on MariaDB). Each server runs only the version comments that
// apply to it.
const sessionSettings = `, @@innodb_lock_wait_timeout, @@lock_wait_timeout, @@autocommit, /*M! NULL */ /*!80000 0 */ /*!80029 + @@xa_detach_on_prepare */`

// begin starts the XA transaction, inserts the marker row, and opens the session that the
// application uses.
func (b *Branch) begin(ctx context.Context, c Config, text marker.MySQL, name marker.Branch) error {
	owner := marker.MySQLOwner{Lock: b.lock}
	var claimed sql.NullInt64
	var autocommit bool
	var rowWait, metadataWait int64
	var detaches sql.NullBool
	err := b.conn.QueryRowContext(ctx, inline(marker.MySQLClaim+sessionSettings, b.lock)).
		Scan(&owner.Connection, &owner.Started, &claimed, &rowWait, &metadataWait, &autocommit, &detaches)
	if err == nil && claimed.Int64 != 1 {
		err = errors.New("cannot acquire the session lock")
	}
	if err != nil {
		return fmt.Errorf("begin the branch: %w", err)
	}
	b.staysAttached, owner.Keeps = !detaches.Bool, detaches.Valid && !detaches.Bool
	// Inside the branch, this read would start the snapshot too early or lock the fence; see
	// marker.MySQL.CheckFence.
	if autocommit {
		err = checkFence(ctx, b.conn, text, name)
	} else {
		err = b.checkFenceSeparately(ctx, text, name)
	}
	if err != nil {
		return err
	}
	if _, err := b.conn.ExecContext(ctx, "XA START "+b.xid); err != nil {
		return markerError(err)
	}
	b.started = true
	marked, err := b.conn.ExecContext(ctx, inline(text.InsertHere, name.GID(), nil, owner.String(), owner.Connection))
	if err != nil {
		return b.explainDuplicate(ctx, text, name, err)
	}
	if n, err := marked.RowsAffected(); err != nil || n != 1 {
		return errors.Join(errMultiplexed, err)
	}
	if b.mariaDB = !detaches.Valid; b.mariaDB && !b.anyEngine {
		if b.temporaryDDL, err = b.countTemporaryDDL(ctx); err != nil {
			return fmt.Errorf("begin the branch: %w", err)
		}
	}
	if row, metadata := c.lockWait(rowWait), min(c.lockWait(metadataWait), marker.MySQLMaxMetadataWait); row != rowWait || metadata != metadataWait {
		const set = "SET SESSION innodb_lock_wait_timeout = %d, SESSION lock_wait_timeout = %d"
		b.restore = fmt.Sprintf(set, rowWait, metadataWait)
		if _, err := b.conn.ExecContext(ctx, fmt.Sprintf(set, row, metadata)); err != nil {
			return fmt.Errorf("set the branch's lock timeout: %w", err)
		}
	}
	b.session, err = openSession(ctx, b.conn, nil)
	return err
}

// inline replaces a statement's placeholders, which saves the round trip that prepares it. The arguments are nil,
// numbers, or the names of a valid branch and its session, so they need no escaping.
func inline(statement string, args ...any) string {
	for _, arg := range args {
		literal := fmt.Sprint(cmp.Or[any](arg, "NULL"))
		if _, ok := arg.(string); ok {
			literal = "'" + literal + "'"
		}
		statement = strings.Replace(statement, "?", literal, 1)
	}
	return statement
}

// checkFenceSeparately checks the fence in its own transaction, for a session without autocommit.
func (b *Branch) checkFenceSeparately(ctx context.Context, text marker.MySQL, name marker.Branch) error {
	tx, err := b.conn.BeginTx(ctx, &sql.TxOptions{Isolation: sql.LevelReadCommitted, ReadOnly: true})
	if err != nil {
		return markerError(err)
	}
	defer tx.Rollback()
	if err := checkFence(ctx, tx, text, name); err != nil {
		return err
	}
	if err := tx.Commit(); err != nil {
		return markerError(err)
	}
	return nil
}

// checkFence rejects a branch whose transaction is older than the retention horizon.
func checkFence(ctx context.Context, in interface {
	QueryRowContext(context.Context, string, ...any) *sql.Row
}, text marker.MySQL, name marker.Branch) error {
	var epoch, horizon uint64
	err := in.QueryRowContext(ctx, inline(text.Fence, name.Cluster)).Scan(&epoch, &horizon)
	if err != nil && !errors.Is(err, sql.ErrNoRows) {
		return markerError(err)
	}
	if uint64(name.TxID.Time()) < horizon { // The time is never negative.
		return fmt.Errorf("%w: its transaction is older than the retention horizon", ErrAborted)
	}
	return nil
}

// explainDuplicate determines why the marker row could not be inserted, and returns the matching
// error.
func (b *Branch) explainDuplicate(ctx context.Context, text marker.MySQL, name marker.Branch, refused error) error {
	if !is(refused, duplicateEntry) {
		return markerError(refused)
	}
	var state string
	err := b.conn.QueryRowContext(ctx, text.Look, name.GID()).Scan(&state, new(any), new(any), new(any))
	switch {
	case err == nil && state == marker.Aborted:
		return ErrAborted
	case err == nil, errors.Is(err, sql.ErrNoRows): // The row may be uncommitted or already deleted.
		return ErrTaken
	default:
		return fmt.Errorf("write the branch marker: %w", errors.Join(refused, err))
	}
}

// markerError maps an error from the statements that begin a branch to this package's errors.
func markerError(err error) error {
	switch {
	case is(err, xaDuplicate, mysqlerr.LockWaitTimeout):
		return ErrTaken
	case is(err, noSuchTable, unknownDatabase, accessDenied, tableAccessDenied):
		return fmt.Errorf("%w: %w", ErrUnmarked, err)
	default:
		return fmt.Errorf("write the branch marker: %w", err)
	}
}

// Run is like the package-level [Run], but uses the settings in c.
func (c Config) Run(ctx context.Context, db *sql.DB, e branch.Enlistment, f func(context.Context, *sql.Tx) error) (branch.Vote, error) {
	b, err := c.Begin(ctx, db, e)
	if err != nil {
		return branch.Vote{}, err
	}
	defer b.abandon(ctx)
	if err := f(ctx, b.Tx()); err != nil {
		return no(err.Error(), cmp.Or(b.session.finish(), err)), nil // The branch was definitely not prepared.
	}
	return b.Prepare(ctx)
}

// Read calls f in a read-only transaction. It votes ReadOnly if f returns nil and No if f
// fails. The data that f read can change before the transaction is decided. If Read
// returns an error, there is no vote.
func Read(ctx context.Context, db *sql.DB, f func(context.Context, *sql.Tx) error) (branch.Vote, error) {
	tx, err := db.BeginTx(ctx, &sql.TxOptions{ReadOnly: true})
	if err != nil {
		return branch.Vote{}, fmt.Errorf("begin the branch: %w", err)
	}
	defer tx.Rollback()
	if err := f(ctx, tx); err != nil {
		return no(err.Error(), err), nil
	}
	return branch.ReadOnly(), nil
}

// Tx returns the transaction in which to run the application's statements. Calling its
// Commit or Rollback method only makes the branch vote no.
func (b *Branch) Tx() *sql.Tx { return b.session.tx }

// Prepare prepares the branch and returns its vote. Yes means that the database keeps the
// branch, even through a crash, until decree decides. No means that the branch was rolled
// back. After an error that wraps [ErrAmbiguous], either is possible. Prepare always
// releases the connection.
func (b *Branch) Prepare(ctx context.Context) (branch.Vote, error) {
	if b.ended {
		return branch.Vote{}, errors.New("the branch has already ended")
	}
	if failed := b.session.finish(); failed != nil {
		b.abandon(ctx)
		return no("a statement in the branch failed: "+failed.Error(), failed), nil
	}
	if err := b.checkEngines(ctx); err != nil {
		b.abandon(ctx)
		return no(err.Error(), err), nil
	}
	if _, err := b.conn.ExecContext(ctx, "XA END "+b.xid); err != nil {
		b.abandon(ctx)
		return no("the database refused to end the branch: "+err.Error(), err), nil
	}
	if _, err := b.conn.ExecContext(ctx, "XA PREPARE "+b.xid); err != nil {
		// Roll back only if the branch stays attached. Otherwise it may already be gone, and XA
		// ROLLBACK could end a branch that another session has prepared with the same ID.
		if b.staysAttached && b.rollback(ctx) == nil {
			return no("the database refused to prepare: "+err.Error(), err), nil
		}
		b.discard()
		return branch.Vote{}, fmt.Errorf("%w: %w", ErrAmbiguous, err)
	}
	if b.staysAttached {
		b.discard()
		b.awaitDetached(ctx)
	} else if b.release(ctx) != nil {
		b.discard()
	}
	return branch.Yes(), nil
}

// no returns the vote of a branch that failed. The vote is retryable if the cause is transient.
func no(reason string, cause error) branch.Vote {
	switch {
	case !mysqlerr.Retryable(cause):
		return branch.No("%s", reason)
	case is(cause, mysqlerr.LockWaitTimeout, mysqlerr.LockNoWait):
		reason = sqlbranch.ReasonLockTimeout + reason
	case is(cause, mysqlerr.Deadlock):
		reason = sqlbranch.ReasonDeadlock + reason
	case is(cause, mysqlerr.RecordChanged):
		reason = sqlbranch.ReasonSerialization + reason
	}
	return branch.Conflict("%s", reason)
}

// awaitDetached waits for the session that prepared the branch to end, so that decree's driver does
// not have to kill it. The server detaches the branch slightly later, and the driver is responsible
// for checking that.
func (b *Branch) awaitDetached(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, detachTimeout)
	defer cancel()
	tick := time.NewTicker(detachPollInterval)
	defer tick.Stop()
	for {
		var owner sql.NullInt64
		err := b.db.QueryRowContext(ctx, "SELECT IS_USED_LOCK(?)", b.lock).Scan(&owner)
		if err != nil || !owner.Valid {
			return
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// Rollback rolls back the branch. There is no need to notify decree, because a branch
// without a vote counts as a no vote. After Prepare, Rollback does nothing.
func (b *Branch) Rollback(ctx context.Context) error {
	if b.ended {
		return nil
	}
	if b.session != nil {
		b.session.finish()
	}
	if b.started {
		// Ignore the error, because XA ROLLBACK reports any that matters. For example, XA END fails
		// after a deadlock, but the transaction still has to be rolled back.
		_, _ = b.conn.ExecContext(ctx, "XA END "+b.xid)
	}
	err := b.rollback(ctx)
	if err != nil {
		b.discard()
	}
	return err
}

// rollback rolls back the XA transaction and returns the connection to the pool.
func (b *Branch) rollback(ctx context.Context) error {
	if b.started {
		if _, err := b.conn.ExecContext(ctx, "XA ROLLBACK "+b.xid); err != nil {
			return err
		}
	}
	return b.release(ctx)
}

// release restores the session's settings, releases its named lock, and returns the connection to
// the pool.
func (b *Branch) release(ctx context.Context) error {
	if b.restore != "" {
		if _, err := b.conn.ExecContext(ctx, b.restore); err != nil {
			return err
		}
	}
	if _, err := b.conn.ExecContext(ctx, "DO RELEASE_LOCK('"+b.lock+"')"); err != nil {
		return err
	}
	b.ended = true
	return b.conn.Close()
}

// abandon rolls back even if ctx is done. If the rollback fails, the connection is closed and the
// server rolls back.
func (b *Branch) abandon(ctx context.Context) {
	ctx, cancel := sqlbranch.RollbackContext(ctx)
	defer cancel()
	_ = b.Rollback(ctx)
}

// discard closes the underlying connection, so that the pool cannot reuse it.
func (b *Branch) discard() {
	b.ended = true
	discard(b.conn)
}

func discard(conn *sql.Conn) {
	_ = conn.Raw(func(any) error { return driver.ErrBadConn })
}
