package postgres

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

// A crash empties an unlogged table, so a transaction that has written to one must not get a yes vote.
//
// Only pg_locks shows which tables a transaction has opened for writing, but reading it copies every lock of the
// server. It is therefore read only if a scan of pg_class shows a need. A session can skip that scan too while it
// knows that it has no unlogged table in its relation cache: to open a new table, or one that was altered, it has
// to read the table's row through the OID index of pg_class, and the session's own statistics count those reads.
//
// In these statements, $1 is the registration's "accept" as JSON.

const (
	// unloggedName is the name of the unlogged table with the OID "relation", or NULL if it is none or is accepted.
	unloggedName = `(SELECT name FROM pg_catalog.pg_class, concat((SELECT nspname FROM pg_catalog.pg_namespace WHERE oid = relnamespace), '.', relname) name` +
		` WHERE oid = relation AND relpersistence = 'u' AND relkind = 'r'` +
		` AND NOT $1::jsonb ?| ARRAY['` + unloggedTable + `', '` + unloggedTable + `:' || name])`
	ownLocks = ` FROM pg_catalog.pg_lock_status() WHERE pid = pg_backend_pid() AND relation >= 16384`

	// unloggedWritten names such a table if the transaction has locked one for writing.
	unloggedWritten = `SELECT min(` + unloggedName + `)` + ownLocks + ` AND mode IN ('RowExclusiveLock', 'AccessExclusiveLock')`
	// refuseUnlogged fails if there is one. It casts the name to int, which puts it in the error message.
	refuseUnlogged = `SELECT ('` + unloggedMark + `' || (` + unloggedWritten + `) || ']')::int`
	unloggedMark   = `unlogged table [`

	// openedNoTable is true if the session has not loaded a table's definition since its statistics were last flushed,
	// which happens only between transactions. It is volatile, so only a subquery makes the server test it before a scan.
	openedNoTable = `pg_stat_get_xact_numscans('pg_catalog.pg_class_oid_index'::regclass) = 0 AND current_setting('track_counts') = 'on'`

	// refuseUnloggedIfUsed is refuseUnlogged behind the scan of pg_class. The session's own statistics show scans
	// and writes, and the age of the row shows CREATE, ALTER and TRUNCATE. Both can also reflect other
	// transactions, which only costs time. It returns true if the database has no unlogged tables.
	refuseUnloggedIfUsed = `SELECT CASE (SELECT bool_or(` +
		`pg_stat_get_xact_numscans(oid) + pg_stat_get_xact_tuples_inserted(oid) + pg_stat_get_xact_tuples_updated(oid)` +
		` + pg_stat_get_xact_tuples_deleted(oid) > 0 OR age(xmin) <= 0 OR current_setting('track_counts') = 'off')` +
		` FROM pg_catalog.pg_class WHERE relpersistence = 'u')` +
		` WHEN false THEN false WHEN true THEN (` + refuseUnlogged + `) IS NOT NULL ELSE true END`
	// stillNoUnlogged replaces it while session.noUnlogged is true, and fails once that may be wrong. Even a part that
	// does not run costs the server time, so it leaves pg_locks to the branch's next attempt.
	stillNoUnlogged = `SELECT ('` + runAgainMark + `' || oid)::int FROM pg_catalog.pg_class WHERE NOT (SELECT ` + openedNoTable + `) AND relpersistence = 'u'`
	runAgainMark    = `decree runs the branch again because of the table `

	// refuseOldSnapshot fails if the transaction has opened a table that was created or rewritten after its snapshot,
	// in which pg_class would not show that the table is unlogged. pg_relation_filenode ignores the snapshot.
	refuseOldSnapshot = `SELECT ('` + runAgainMark + `' || relation)::int` + ownLocks + ` AND NOT (SELECT ` + openedNoTable + `)` +
		` AND pg_relation_filenode(relation) IS NOT NULL AND pg_relation_filenode(relation) NOT IN` +
		` (SELECT relfilenode FROM pg_catalog.pg_class WHERE relfilenode >= 16384)`

	anyUnlogged = `SELECT EXISTS (SELECT FROM pg_catalog.pg_class WHERE relpersistence = 'u')`
	// unloggedPrepared returns the gid of each prepared transaction of this database that has written to such a table,
	// and the table's name. The server restores these locks after a crash or a promotion. They have no process, so the
	// lock on the transaction's ID identifies their holder.
	unloggedPrepared = `WITH locks AS MATERIALIZED (SELECT virtualtransaction, mode, relation, transactionid FROM pg_catalog.pg_lock_status()` +
		` WHERE mode = 'ExclusiveLock' OR mode = 'RowExclusiveLock' AND database = $2),` +
		` written AS MATERIALIZED (SELECT virtualtransaction, ` + unloggedName + ` AS name FROM locks WHERE mode = 'RowExclusiveLock')` +
		` SELECT gid, name FROM written JOIN locks USING (virtualtransaction) JOIN pg_catalog.pg_prepared_xact() ON transaction = transactionid` +
		` WHERE name IS NOT NULL`

	// locksAreCheaper compares the two scans. One lock costs about as much as 2 kB of pg_class. A small
	// pg_class always wins, because the number of locks can rise at any time. The second column says whether
	// refuseUnloggedIfUsed would scan often, or for long.
	locksAreCheaper = `SELECT CASE WHEN size > 512 * 1024 THEN size > 2048 * (SELECT count(*) FROM pg_locks) END,` +
		` size > 4096 * 1024 OR (` + anyUnlogged + `) FROM pg_relation_size('pg_catalog.pg_class') size`
)

// unloggedRefusal explains why a transaction must not write to a table, which is named as in unloggedName.
func unloggedRefusal(table string) string {
	return fmt.Sprintf(`table %s is UNLOGGED, so a server crash would erase this part of a commit: run ALTER TABLE ... SET LOGGED, or add "%s:%[1]s" to the participant's "accept"`,
		table, unloggedTable)
}

// acceptedJSON returns the first argument of the statements above.
func acceptedJSON(cfg Config) string {
	encoded, _ := json.Marshal(append([]string{}, cfg.Accept...)) // Strings cannot fail.
	return string(encoded)
}

// addUnloggedCheck adds statements that fail if the transaction has written to an unlogged table, and returns their
// number. noUnlogged is the session's value from before the transaction.
func (p *participant) addUnloggedCheck(b *batch, noUnlogged bool) (n int) {
	if p.cfg.Accept.Has(unloggedTable) {
		return 0
	}
	b.readCatalogs(func() {
		if b.s.isolation != readCommitted {
			b.exec(refuseOldSnapshot)
			n++
		}
		switch {
		case p.branchesScanLocks.Load():
			b.query(refuseUnlogged, p.accepted)
		case noUnlogged:
			b.query(stillNoUnlogged)
		default:
			b.query(refuseUnloggedIfUsed, p.accepted)
		}
	})
	return n + 1
}

// showsNoUnlogged returns the new session.noUnlogged, given the successful responses to addUnloggedCheck.
func showsNoUnlogged(responses []response) bool {
	if len(responses) == 0 {
		return false
	}
	rows := responses[len(responses)-1].rows
	return len(rows) == 0 || rows[0].bool(0)
}

// refusedTable reads the table's name out of the error of refuseUnlogged.
func refusedTable(e *pgconn.PgError) (table string, ok bool) {
	_, table, _ = strings.Cut(e.Message, unloggedMark)
	end := strings.LastIndex(table, "]")
	return table[:max(end, 0)], end >= 0 && e.Code == invalidText
}

// queryPrepared runs a query about prepared transactions. It also returns, by gid, an unlogged table for each of them
// that has written to one. That takes another round trip only if the database has unlogged tables.
func (p *participant) queryPrepared(ctx context.Context, s *session, sql string, args ...any) (found response, unlogged map[string]string, err error) {
	if p.cfg.Accept.Has(unloggedTable) {
		found, err = s.query(ctx, sql, args...)
		return found, nil, err
	}
	b, scanLocks := s.batch(ctx), p.blocksScanLocks.Load()
	b.query(sql, args...)
	if scanLocks {
		b.query(unloggedPrepared, p.accepted, s.databaseOID)
	} else {
		b.query(anyUnlogged)
	}
	responses, err := sendAll(b)
	if err != nil {
		return response{}, nil, err
	}
	found, writers := responses[0], responses[1]
	if !scanLocks {
		if !writers.rows[0].bool(0) {
			return found, nil, nil
		}
		if writers, err = s.query(ctx, unloggedPrepared, p.accepted, s.databaseOID); err != nil {
			return response{}, nil, err
		}
	}
	unlogged = map[string]string{}
	for _, r := range writers.rows {
		unlogged[r.text(0)] = r.text(1)
	}
	return found, unlogged, nil
}

// chooseUnloggedCheck picks the cheaper checks. All find every write, so an outdated choice is safe.
func (p *participant) chooseUnloggedCheck(ctx context.Context, s *session) error {
	a, err := s.query(ctx, locksAreCheaper)
	if err == nil {
		p.blocksScanLocks.Store(a.rows[0].bool(0))
		p.branchesScanLocks.Store(a.rows[0].bool(0) && a.rows[0].bool(1))
	}
	return err
}
