package decreepg

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/decree-tx/decree/participants/postgres/pgerr"
	"github.com/decree-tx/decree/transport/branch"
	"github.com/decree-tx/decree/transport/branch/internal/sqlbranch"
)

// barrier implements branch.Books with tables in a PostgreSQL database.
type barrier struct{ pool *pgxpool.Pool }

// Raise implements branch.Books.
func (b *barrier) Raise(ctx context.Context, cluster string, received branch.Fence, maxClusters int) (stored branch.Fence, err error) {
	// Insert a new cluster's fence only below the cluster limit. Concurrent inserts can exceed the
	// limit, which is acceptable because it only has to prevent unbounded growth.
	const sql = `INSERT INTO decree_tcc_fence AS f (cluster, epoch, horizon)
SELECT $1, $2, $3 WHERE EXISTS (SELECT FROM decree_tcc_fence WHERE cluster = $1) OR (SELECT count(*) FROM decree_tcc_fence) < $4
ON CONFLICT (cluster) DO UPDATE SET epoch = greatest(f.epoch, excluded.epoch),
  horizon = CASE WHEN excluded.epoch >= f.epoch THEN greatest(f.horizon, excluded.horizon) ELSE f.horizon END
RETURNING epoch, horizon`
	err = b.onLiveConn(ctx, func() error {
		return pgx.BeginFunc(ctx, b.pool, func(tx pgx.Tx) error {
			batch := &pgx.Batch{}
			batch.Queue(forceDurableCommit)
			batch.Queue(sql, cluster, received.Epoch, received.Horizon, maxClusters).QueryRow(func(row pgx.Row) error {
				return row.Scan(&stored.Epoch, &stored.Horizon)
			})
			return tx.SendBatch(ctx, batch).Close()
		})
	})
	if errors.Is(err, pgx.ErrNoRows) {
		return stored, branch.ErrClusters
	}
	return stored, err
}

// onLiveConn retries f, which must be idempotent, until it gets a working connection. After a
// server restart, every connection in the pool is dead and fails once.
func (b *barrier) onLiveConn(ctx context.Context, f func() error) (err error) {
	for range b.pool.Stat().MaxConns() + 1 {
		if err = f(); err == nil || ctx.Err() != nil || !connectionLost(err) {
			return err
		}
	}
	return err
}

// connectionLost reports whether err indicates a broken connection, as opposed to a failed
// statement or a failure to connect.
func connectionLost(err error) bool {
	var answer *pgconn.PgError
	var refused *pgconn.ConnectError
	dead := errors.As(err, &answer) && answer.SeverityUnlocalized == "FATAL" // The server ended the session.
	return dead || !errors.As(err, &answer) && !errors.As(err, &refused) && !errors.Is(err, pgx.ErrNoRows)
}

// forceDurableCommit makes the commit wait for the WAL flush even if the server or the role sets
// synchronous_commit to off. It leaves stronger settings unchanged.
const forceDurableCommit = `SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') = 'off'`

// Change implements branch.Books.
func (b *barrier) Change(ctx context.Context, name branch.Branch, f func(branch.Page[pgx.Tx]) (*branch.Record, error)) error {
	return sqlbranch.Retry(ctx, retryable, func() error { return b.change(ctx, name, f) })
}

// errRecordDeleted means that the branch's row was deleted between two statements.
var errRecordDeleted = errors.New("the branch's record was deleted concurrently")

// retryable reports whether a transaction should be retried: after a deadlock, a concurrent update
// or a commit with an unknown outcome.
func retryable(err error) bool {
	if code := pgerr.Code(err); code != "" {
		return code == pgerr.SerializationFailure || code == pgerr.DeadlockDetected
	}
	return errors.Is(err, sqlbranch.ErrCommitUnknown) || errors.Is(err, errRecordDeleted)
}

func (b *barrier) change(ctx context.Context, name branch.Branch, f func(branch.Page[pgx.Tx]) (*branch.Record, error)) error {
	var tx pgx.Tx
	err := b.onLiveConn(ctx, func() (err error) {
		tx, err = b.pool.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.ReadCommitted, AccessMode: pgx.ReadWrite})
		return err
	})
	if err != nil {
		return err
	}
	held := &Branch{inner: tx}
	defer held.abandon(ctx)
	work := &guardedTx{Tx: tx}
	page, err := open(ctx, work, name)
	if err != nil {
		return err
	}
	next, err := f(page)
	if err != nil || next == nil {
		return err // The rollback also removes a row that open inserted.
	}
	if work.rolledBack {
		return errors.New(rolledBack)
	}
	if err := write(ctx, tx, name, *next); err != nil {
		return err
	}
	if err := writeVote(ctx, tx, name, *next); err != nil {
		return err
	}
	held.ended = true
	err = tx.Commit(ctx)
	var answer *pgconn.PgError
	if err == nil || errors.As(err, &answer) || errors.Is(err, pgx.ErrTxCommitRollback) {
		return err
	}
	return fmt.Errorf("%w: %w", sqlbranch.ErrCommitUnknown, err)
}

// open inserts the branch's row if it is missing, locks it, and reads the record and the fence, in
// one round trip. The fence must be read after the row is locked. That takes a separate statement,
// because a statement sees only the data committed before it began.
func open(ctx context.Context, tx *guardedTx, name branch.Branch) (branch.Page[pgx.Tx], error) {
	page := branch.Page[pgx.Tx]{Tx: tx, Undo: func(ctx context.Context) error {
		tx.rolledBack = false // This performs the rollback that the function asked for.
		_, err := tx.Exec(ctx, "ROLLBACK TO SAVEPOINT decree_tcc")
		return err
	}}
	batch := &pgx.Batch{}
	batch.Queue(forceDurableCommit)
	batch.Queue(`INSERT INTO decree_tcc (cluster, txid, branch) VALUES ($1, $2, $3) ON CONFLICT DO NOTHING`,
		name.Cluster, name.TxID, name.Number)
	batch.Queue(selectRecord+` FOR UPDATE OF b`, name.Cluster, name.TxID, name.Number).QueryRow(func(row pgx.Row) error {
		record, err := sqlbranch.ScanRecord(row)
		if errors.Is(err, pgx.ErrNoRows) {
			err = errRecordDeleted
		}
		page.Record = record
		return err
	})
	batch.Queue(`SELECT epoch, horizon FROM decree_tcc_fence WHERE cluster = $1`, name.Cluster).QueryRow(func(row pgx.Row) error {
		return row.Scan(&page.Fence.Epoch, &page.Fence.Horizon) // Raise has inserted this row.
	})
	batch.Queue(`SAVEPOINT decree_tcc`)
	return page, tx.SendBatch(ctx, batch).Close()
}

const selectRecord = sqlbranch.SelectRecord + sqlbranch.FromRecord + ` WHERE b.cluster = $1 AND b.txid = $2 AND b.branch = $3`

// write stores the record. It fails if the service's method has ended the transaction, because the
// record must commit together with the method's writes.
func write(ctx context.Context, tx pgx.Tx, name branch.Branch, r branch.Record) error {
	if tx.Conn().PgConn().TxStatus() == idle {
		return sqlbranch.ErrEnded
	}
	if !r.State.Open() {
		r.Payload = nil
	}
	tag, err := tx.Exec(ctx, `UPDATE decree_tcc SET state = $4, digest = $5, payload = $6, reason = $7, changed = now()
WHERE cluster = $1 AND txid = $2 AND branch = $3`,
		name.Cluster, name.TxID, name.Number, r.State.String(), r.Digest, r.Payload, strings.ReplaceAll(r.Reason, "\x00", ""))
	if err == nil && tag.RowsAffected() != 1 {
		err = sqlbranch.ErrEnded
	}
	return err
}

func writeVote(ctx context.Context, tx pgx.Tx, name branch.Branch, r branch.Record) error {
	row := sqlbranch.VoteRow(name, r)
	if row == nil {
		return nil
	}
	_, err := tx.Exec(ctx, `INSERT INTO decree_tcc (cluster, txid, branch, state, payload) VALUES ($1, $2, $3, $4, $5)`, row...)
	return err
}

// Look implements branch.Books.
func (b *barrier) Look(ctx context.Context, name branch.Branch) (r branch.Record, err error) {
	err = b.onLiveConn(ctx, func() error {
		r, err = sqlbranch.ScanRecord(b.pool.QueryRow(ctx, selectRecord, name.Cluster, name.TxID, name.Number))
		return err
	})
	if errors.Is(err, pgx.ErrNoRows) {
		return branch.Record{}, nil
	}
	return r, err
}

const openBranches = ` FROM decree_tcc WHERE cluster = $1 AND state = 'prepared' ORDER BY cluster, txid, branch LIMIT $2`

// Open implements branch.Books.
func (b *barrier) Open(ctx context.Context, cluster string, limit int) (open []branch.Branch, err error) {
	err = b.onLiveConn(ctx, func() error {
		rows, _ := b.pool.Query(ctx, `SELECT txid::text, branch`+openBranches, cluster, limit) // CollectRows returns the error.
		open, err = pgx.CollectRows(rows, func(row pgx.CollectableRow) (branch.Branch, error) {
			one := branch.Branch{Cluster: cluster}
			err := row.Scan(&one.TxID, &one.Number)
			return one, err
		})
		return err
	})
	return open, err
}

// Count implements branch.Books.
func (b *barrier) Count(ctx context.Context, cluster string, limit int) (n int, err error) {
	err = b.onLiveConn(ctx, func() error {
		return b.pool.QueryRow(ctx, `SELECT count(*) FROM (SELECT 1`+openBranches+`) open`, cluster, limit).Scan(&n)
	})
	return n, err
}

// Forget implements branch.Books.
func (b *barrier) Forget(ctx context.Context, cluster, before string, limit int) error {
	_, err := b.pool.Exec(ctx, `DELETE FROM decree_tcc WHERE (cluster, txid, branch) IN (
SELECT cluster, txid, branch FROM decree_tcc WHERE cluster = $1 AND txid < $2 AND state <> 'prepared'
ORDER BY cluster, txid, branch LIMIT $3 FOR UPDATE SKIP LOCKED)`, cluster, before, limit)
	return err
}
