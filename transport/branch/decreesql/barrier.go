package decreesql

import (
	"context"
	"database/sql"
	"errors"
	"fmt"

	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
	"github.com/decree-tx/decree/transport/branch"
	"github.com/decree-tx/decree/transport/branch/internal/sqlbranch"
)

// barrier implements branch.Books with tables in a MariaDB or MySQL database.
type barrier struct{ db *sql.DB }

// Raise implements branch.Books.
func (b *barrier) Raise(ctx context.Context, cluster string, received branch.Fence, maxClusters int) (stored branch.Fence, err error) {
	// Insert a new cluster's fence only below the cluster limit. Concurrent inserts can exceed the
	// limit, which is acceptable because it only has to prevent unbounded growth. The horizon is
	// assigned before the epoch because each assignment sees the results of earlier ones.
	const raise = `INSERT INTO decree_tcc_fence (cluster, epoch, horizon)
SELECT ?, ?, ? FROM DUAL WHERE EXISTS (SELECT 1 FROM decree_tcc_fence WHERE cluster = ?) OR (SELECT COUNT(*) FROM decree_tcc_fence) < ?
ON DUPLICATE KEY UPDATE
  horizon = IF(VALUES(epoch) >= decree_tcc_fence.epoch, GREATEST(decree_tcc_fence.horizon, VALUES(horizon)), decree_tcc_fence.horizon),
  epoch = GREATEST(decree_tcc_fence.epoch, VALUES(epoch))`
	err = sqlbranch.Retry(ctx, retryable, func() error {
		// At a higher isolation level, the subqueries would lock the table, and concurrent first
		// calls would deadlock repeatedly.
		tx, err := b.db.BeginTx(ctx, &sql.TxOptions{Isolation: sql.LevelReadCommitted})
		if err != nil {
			return err
		}
		defer tx.Rollback() // does nothing after a commit
		if _, err := tx.ExecContext(ctx, raise, cluster, received.Epoch, received.Horizon, cluster, maxClusters); err != nil {
			return err
		}
		return tx.Commit()
	})
	if err != nil {
		return stored, err
	}
	err = b.db.QueryRowContext(ctx, `SELECT epoch, horizon FROM decree_tcc_fence WHERE cluster = ?`, cluster).
		Scan(&stored.Epoch, &stored.Horizon)
	if errors.Is(err, sql.ErrNoRows) {
		return stored, branch.ErrClusters
	}
	return stored, err
}

// Change implements branch.Books.
func (b *barrier) Change(ctx context.Context, name branch.Branch, f func(branch.Page[*sql.Tx]) (*branch.Record, error)) error {
	return sqlbranch.Retry(ctx, retryable, func() error { return b.change(ctx, name, f) })
}

// retryable reports whether a transaction should be retried: after an error that rolled it back,
// such as a deadlock, or after a commit with an unknown outcome.
func retryable(err error) bool {
	return mysqlerr.EndsTransaction(err) || errors.Is(err, sqlbranch.ErrCommitUnknown)
}

func (b *barrier) change(ctx context.Context, name branch.Branch, f func(branch.Page[*sql.Tx]) (*branch.Record, error)) error {
	conn, err := b.db.Conn(ctx)
	if err != nil {
		return err
	}
	t := &transaction{conn: conn}
	defer t.abandon(ctx)
	page, err := t.open(ctx, name)
	if err != nil {
		return err
	}
	next, err := f(page)
	if err != nil || next == nil {
		return err // The rollback also removes a row that open inserted.
	}
	if err := t.write(ctx, name, *next); err != nil {
		return err
	}
	if err := t.writeVote(ctx, name, *next); err != nil {
		return err
	}
	return t.commit(ctx)
}

// transaction is a local transaction on a dedicated connection.
type transaction struct {
	conn    *sql.Conn
	session *session // non-nil while the service's method may run statements
	lost    error    // why the server or the method ended the transaction
	ended   bool
}

// open begins the transaction, inserts the branch's row if it is missing, and reads the record and
// the fence. The INSERT locks the row even if it already exists. The fence is read by a later
// statement, which sees everything that was committed before the lock was acquired.
func (t *transaction) open(ctx context.Context, name branch.Branch) (page branch.Page[*sql.Tx], err error) {
	for _, statement := range []string{"SET TRANSACTION ISOLATION LEVEL READ COMMITTED", "START TRANSACTION READ WRITE"} {
		if _, err := t.conn.ExecContext(ctx, statement); err != nil {
			return page, err
		}
	}
	_, err = t.conn.ExecContext(ctx, `INSERT INTO decree_tcc (cluster, txid, branch) VALUES (?, ?, ?) ON DUPLICATE KEY UPDATE state = state`,
		name.Cluster, name.TxID, name.Number)
	if err != nil {
		return page, err
	}
	row := t.conn.QueryRowContext(ctx, sqlbranch.SelectRecord+`, f.epoch, f.horizon`+sqlbranch.FromRecord+` JOIN decree_tcc_fence f ON f.cluster = b.cluster`+whereRecord,
		name.Cluster, name.TxID, name.Number)
	if page.Record, err = sqlbranch.ScanRecord(row, &page.Fence.Epoch, &page.Fence.Horizon); err != nil {
		return page, err
	}
	if _, err := t.conn.ExecContext(ctx, "SAVEPOINT decree_tcc"); err != nil {
		return page, err
	}
	if t.session, err = openSession(ctx, t.conn, mysqlerr.EndsTransaction); err != nil {
		return page, err
	}
	page.Tx = t.session.tx
	page.Undo = func(ctx context.Context) error {
		if err := t.finishSession(); mysqlerr.EndsTransaction(err) {
			return err
		}
		t.lost = nil // The method's work is discarded, so its Commit or Rollback is harmless.
		return t.savepoint(ctx, "ROLLBACK TO SAVEPOINT decree_tcc")
	}
	return page, nil
}

// savepoint runs a statement that refers to the savepoint set by open. A missing savepoint reveals
// that the transaction has ended, for example through the implicit commit of CREATE TABLE.
func (t *transaction) savepoint(ctx context.Context, statement string) error {
	_, err := t.conn.ExecContext(ctx, statement)
	if is(err, savepointGone) {
		return sqlbranch.ErrEnded
	}
	return err
}

// finishSession stops the service's method from using the transaction. It returns an error if the
// server rolled the transaction back or the method tried to end it.
func (t *transaction) finishSession() error {
	if t.session == nil {
		return t.lost
	}
	_ = t.session.finish() // A TCC method may handle a failed statement itself.
	t.lost, t.session = t.session.ended, nil
	return t.lost
}

// write stores the record. It fails if the transaction that open began has ended.
func (t *transaction) write(ctx context.Context, name branch.Branch, r branch.Record) error {
	if err := t.finishSession(); err != nil {
		return err
	}
	if err := t.savepoint(ctx, "RELEASE SAVEPOINT decree_tcc"); err != nil {
		return err
	}
	if !r.State.Open() {
		r.Payload = nil
	}
	result, err := t.conn.ExecContext(ctx, `UPDATE decree_tcc SET state = ?, digest = ?, payload = ?, reason = ?
WHERE cluster = ? AND txid = ? AND branch = ?`,
		r.State.String(), r.Digest, r.Payload, r.Reason, name.Cluster, name.TxID, name.Number)
	if err != nil {
		return err
	}
	n, err := result.RowsAffected()
	if err == nil && n != 1 {
		err = sqlbranch.ErrEnded
	}
	return err
}

func (t *transaction) writeVote(ctx context.Context, name branch.Branch, r branch.Record) error {
	row := sqlbranch.VoteRow(name, r)
	if row == nil {
		return nil
	}
	_, err := t.conn.ExecContext(ctx, `INSERT INTO decree_tcc (cluster, txid, branch, state, payload) VALUES (?, ?, ?, ?, ?)`, row...)
	return err
}

func (t *transaction) commit(ctx context.Context) error {
	_, err := t.conn.ExecContext(ctx, "COMMIT")
	switch {
	case err == nil:
		t.ended = true
		return t.conn.Close()
	case mysqlerr.Number(err) != 0:
		return err
	default:
		t.ended = true
		discard(t.conn)
		return fmt.Errorf("%w: %w", sqlbranch.ErrCommitUnknown, err)
	}
}

// abandon rolls back an unfinished transaction even if ctx is done, so that the connection can be
// reused. If the rollback fails, it closes the connection and the server rolls back.
func (t *transaction) abandon(ctx context.Context) {
	_ = t.finishSession()
	if t.ended {
		return
	}
	ctx, cancel := sqlbranch.RollbackContext(ctx)
	defer cancel()
	if _, err := t.conn.ExecContext(ctx, "ROLLBACK"); err != nil {
		discard(t.conn)
		return
	}
	_ = t.conn.Close()
}

const whereRecord = ` WHERE b.cluster = ? AND b.txid = ? AND b.branch = ?`

// Look implements branch.Books.
func (b *barrier) Look(ctx context.Context, name branch.Branch) (branch.Record, error) {
	r, err := sqlbranch.ScanRecord(b.db.QueryRowContext(ctx, sqlbranch.SelectRecord+sqlbranch.FromRecord+whereRecord,
		name.Cluster, name.TxID, name.Number))
	if errors.Is(err, sql.ErrNoRows) {
		return branch.Record{}, nil
	}
	return r, err
}

const openBranches = ` FROM decree_tcc WHERE state = 'prepared' AND cluster = ? ORDER BY txid, branch LIMIT ?`

// Open implements branch.Books.
func (b *barrier) Open(ctx context.Context, cluster string, limit int) (open []branch.Branch, err error) {
	rows, err := b.db.QueryContext(ctx, `SELECT txid, branch`+openBranches, cluster, limit)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	for rows.Next() {
		one := branch.Branch{Cluster: cluster}
		if err := rows.Scan(&one.TxID, &one.Number); err != nil {
			return nil, err
		}
		open = append(open, one)
	}
	return open, rows.Err()
}

// Count implements branch.Books.
func (b *barrier) Count(ctx context.Context, cluster string, limit int) (n int, err error) {
	err = b.db.QueryRowContext(ctx, `SELECT COUNT(*) FROM (SELECT 1`+openBranches+`) open`, cluster, limit).Scan(&n)
	return n, err
}

// Forget implements branch.Books.
func (b *barrier) Forget(ctx context.Context, cluster, before string, limit int) error {
	// Select the keys first, so that the DELETE locks only the rows that it deletes. This is safe
	// because a finished branch never becomes prepared again.
	rows, err := b.db.QueryContext(ctx, `SELECT txid, branch FROM decree_tcc
WHERE cluster = ? AND txid < ? AND state NOT IN ('', 'prepared') ORDER BY txid, branch LIMIT ?`, cluster, before, limit)
	if err != nil {
		return err
	}
	defer rows.Close()
	where, args := "", []any{cluster}
	for rows.Next() {
		var one branch.Branch
		if err := rows.Scan(&one.TxID, &one.Number); err != nil {
			return err
		}
		where += ", (?, ?)"
		args = append(args, one.TxID, one.Number)
	}
	if err := rows.Err(); err != nil || where == "" {
		return err
	}
	_, err = b.db.ExecContext(ctx, `DELETE FROM decree_tcc WHERE cluster = ? AND (txid, branch) IN (`+where[2:]+`)`, args...)
	return err
}
