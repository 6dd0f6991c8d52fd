package decreesql

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
)

var errNontransactional = errors.New("the branch wrote to a non-transactional table, and that write cannot be rolled back:" +
	" run ALTER TABLE ... ENGINE = InnoDB, or set decreesql.Config.AcceptNontransactional")

// checkEngines fails if the branch has written to a non-transactional table. As in a block, it relies on the warning
// that even a rollback to a new savepoint then raises.
func (b *Branch) checkEngines(ctx context.Context) error {
	if b.anyEngine {
		return nil
	}
	_, err := b.conn.ExecContext(ctx, "SAVEPOINT decree")
	if is(err, noSavepoints) {
		return nil // Aria rejects savepoints even after a read, so a write cannot be recognized.
	}
	if err == nil {
		_, err = b.conn.ExecContext(ctx, "ROLLBACK TO SAVEPOINT decree")
	}
	var warning int
	if err == nil { // MariaDB keeps the warnings of an earlier statement, unless this one has its own.
		err = b.conn.QueryRowContext(ctx, "SHOW WARNINGS LIMIT 1").Scan(new(any), &warning, new(any))
	}
	temporaryDDL := b.temporaryDDL
	if warning == notUndone && b.mariaDB {
		temporaryDDL, err = b.countTemporaryDDL(ctx)
	}
	switch {
	case err != nil && !errors.Is(err, sql.ErrNoRows):
		return fmt.Errorf("check for writes to non-transactional tables: %w", err)
	case warning == notUndone && temporaryDDL == b.temporaryDDL:
		return errNontransactional
	}
	return nil
}

// countTemporaryDDL returns how many temporary tables the session has created or dropped. On MariaDB, either raises the
// same warning as a write to a non-transactional table. MySQL has other warnings for them.
func (b *Branch) countTemporaryDDL(ctx context.Context) (count int64, err error) {
	err = b.conn.QueryRowContext(ctx, "SELECT CAST(SUM(variable_value) AS SIGNED) FROM information_schema.session_status"+
		" WHERE variable_name IN ('Com_create_temporary_table', 'Com_drop_temporary_table')").Scan(&count)
	return count, err
}
