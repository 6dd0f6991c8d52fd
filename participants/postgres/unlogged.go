package postgres

import "context"

// Only pg_locks shows which tables a transaction has opened for writing, but reading it copies every lock of the
// server. The usual check therefore reads it only if the session has used an unlogged table.

const (
	// unloggedWritten lists the unlogged tables that the transaction has locked for writing.
	unloggedWritten = `SELECT string_agg(relation::regclass::text, ', ') FROM pg_locks` +
		` WHERE pid = pg_backend_pid() AND locktype = 'relation' AND mode IN ('RowExclusiveLock', 'AccessExclusiveLock')` +
		` AND (SELECT relpersistence = 'u' AND relkind = 'r' FROM pg_class WHERE oid = relation)`
	// refuseUnlogged fails if there are any. It casts their names to int, which puts them in the error message.
	refuseUnlogged = `SELECT ('` + unloggedMark + `' || (` + unloggedWritten + `) || ']')::int`
	unloggedMark   = `unlogged tables [`

	// refuseUnloggedIfUsed is refuseUnlogged behind a scan of pg_class. The session's own statistics show scans
	// and writes, and the age of the row shows CREATE, ALTER and TRUNCATE. Both can also reflect other
	// transactions, which only costs time.
	refuseUnloggedIfUsed = refuseUnlogged + ` WHERE EXISTS (SELECT FROM pg_catalog.pg_class WHERE relpersistence = 'u' AND (` +
		`pg_stat_get_xact_numscans(oid) + pg_stat_get_xact_tuples_inserted(oid) + pg_stat_get_xact_tuples_updated(oid)` +
		` + pg_stat_get_xact_tuples_deleted(oid) > 0 OR age(xmin) <= 0 OR current_setting('track_counts') = 'off'))`

	// locksAreCheaper compares the two scans. One lock costs about as much as 2 kB of pg_class. A small
	// pg_class always wins, because the number of locks can rise at any time.
	locksAreCheaper = `SELECT CASE WHEN size > 512 * 1024 THEN size > 2048 * (SELECT count(*) FROM pg_locks) END` +
		` FROM pg_relation_size('pg_catalog.pg_class') size`
)

const unloggedAdvice = "the table is UNLOGGED, so a server crash would empty it even after the branch voted yes: run ALTER TABLE ... SET LOGGED"

// unloggedCheck returns a statement that fails if the transaction has written to an unlogged table.
func (p *participant) unloggedCheck() string {
	if p.scanLocks.Load() {
		return refuseUnlogged
	}
	return refuseUnloggedIfUsed
}

// chooseUnloggedCheck picks the cheaper check. Both find every write, so an outdated choice is safe.
func (p *participant) chooseUnloggedCheck(ctx context.Context, s *session) error {
	if !p.cfg.RawSQL {
		return nil
	}
	a, err := s.query(ctx, locksAreCheaper)
	if err == nil {
		p.scanLocks.Store(a.rows[0].bool(0))
	}
	return err
}
