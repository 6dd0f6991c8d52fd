package mysql

import (
	"context"
	"fmt"
	"time"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/internal/rowhint"
	"github.com/decree-tx/decree/participants/sqldriver"
	"github.com/decree-tx/decree/participants/statements"
)

var _ participants.RowNamer = (*participant)(nil)

// minLockWait is the shortest lock timeout that both servers accept.
const minLockWait = time.Second

// uniqueIndexesQuery lists the columns of a table's unique indexes. A part that is an expression has no name.
const uniqueIndexesQuery = "SELECT CONCAT_WS('.', table_schema, table_name, index_name), IFNULL(column_name, '') FROM information_schema.statistics" +
	" WHERE table_schema = IFNULL(?, DATABASE()) AND table_name = ? AND non_unique = 0 ORDER BY index_name <> 'PRIMARY', 1, seq_in_index"

// FirstRow implements [participants.RowNamer].
func (p *participant) FirstRow(payload []byte) participants.Row {
	return p.rows.FirstRow(p.cfg.Set, payload, time.Duration(p.cfg.LockTimeout)-minLockWait)
}

// readUniqueIndexes updates what FirstRow knows. A failure costs only speed.
func (p *participant) readUniqueIndexes(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, sqldriver.InspectTimeout)
	defer cancel()
	err := p.rows.Load(statements.MySQL, p.cfg.Catalogue, func(table []string) (indexes []rowhint.Index, err error) {
		var schema any
		if len(table) > 1 {
			schema = rowhint.Unquote(table[0])
		}
		var rows []row
		err = p.withSession(ctx, func(s *session) (err error) {
			rows, err = s.query(ctx, uniqueIndexesQuery, schema, rowhint.Unquote(table[len(table)-1]))
			return err
		})
		for _, r := range rows {
			indexes = rowhint.AddColumn(indexes, fmt.Sprint(r[0]), fmt.Sprint(r[1]))
		}
		return indexes, err
	})
	if err != nil {
		p.log.Debug("failed to read the unique indexes; will retry", "error", err)
	}
}

// limitLockWait sets the timeout for row locks to what remains after a wait. The session's reset undoes that.
func (p *participant) limitLockWait(b *batch, waited time.Duration) {
	left := max((time.Duration(p.cfg.LockTimeout) - waited).Round(time.Second), minLockWait)
	b.add(nil, "SET SESSION innodb_lock_wait_timeout = ?", int64(left/time.Second))
}
