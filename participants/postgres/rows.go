package postgres

import (
	"context"
	"strings"
	"time"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/internal/rowhint"
	"github.com/decree-tx/decree/participants/statements"
)

var _ participants.RowNamer = (*participant)(nil)

// minLockWait is what remains of the lock timeout for a branch that has waited at the leader. It lets the branch
// outlast a holder that is just committing.
const minLockWait = 100 * time.Millisecond

// uniqueIndexesQuery lists the key columns of a table's unique indexes, except for partial ones and those on expressions.
const uniqueIndexesQuery = `SELECT indexrelid, attname FROM pg_catalog.pg_index` +
	` JOIN pg_catalog.pg_attribute ON attrelid = indrelid AND attnum = ANY ((indkey::int2[])[0:indnkeyatts - 1])` +
	` WHERE indrelid = to_regclass($1) AND indisunique AND indpred IS NULL AND indexprs IS NULL` +
	` ORDER BY indisprimary DESC, indexrelid, attnum`

// FirstRow implements [participants.RowNamer].
func (p *participant) FirstRow(payload []byte) participants.Row {
	return p.rows.FirstRow(p.cfg.Set, payload, time.Duration(p.cfg.LockTimeout)-minLockWait)
}

// readUniqueIndexes updates what FirstRow knows. A failure costs only speed.
func (p *participant) readUniqueIndexes(ctx context.Context, s *session) {
	err := p.rows.Load(statements.PostgreSQL, p.cfg.Catalogue, func(table []string) (indexes []rowhint.Index, err error) {
		a, err := s.query(ctx, uniqueIndexesQuery, strings.Join(table, "."))
		for _, r := range a.rows {
			indexes = rowhint.AddColumn(indexes, r.text(0), r.text(1))
		}
		return indexes, err
	})
	if err != nil {
		p.log.Debug("failed to read the unique indexes; will retry", "error", err)
	}
}

// limitLockWait sets the lock timeout of the transaction's next statements to what remains after a wait.
func (b *batch) limitLockWait(waited time.Duration) {
	timeout := time.Duration(b.s.lockTimeout)
	b.setLockTimeout(min(max(timeout-waited, minLockWait), timeout))
}

// setLockTimeout sets the lock timeout for the rest of the transaction, which may be an implicit one.
func (b *batch) setLockTimeout(d time.Duration) {
	b.set(`SELECT set_config('lock_timeout', $1, true)`, milliseconds(d))
}
