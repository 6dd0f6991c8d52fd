package postgres

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/postgres/pgerr"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// marks implements sqldriver.Marks, and tests the server of one session.
type marks struct {
	s *session
	p *participant
}

var _ sqldriver.Examiner = marks{}

func (m marks) HasMark(ctx context.Context, key string) (bool, error) {
	a, err := m.s.query(ctx, m.p.sql.States, "{"+key+"}")
	return len(a.rows) > 0, err
}

func (m marks) WriteMark(ctx context.Context, key string) error {
	_, err := m.s.query(ctx, m.p.sql.Mark, key)
	return err
}

// briefMarks is for a new connection to the recorded primary, which must not queue behind a restore or a rebuild of
// the marker table. Those wait for the prepared branches, and a new leader has no other connection to finish them.
type briefMarks struct{ marks }

// briefLockWait fits into connectTimeout several times.
const briefLockWait = 250 * time.Millisecond

func (m briefMarks) HasMark(ctx context.Context, key string) (bool, error) {
	rows, err := m.query(ctx, m.p.sql.States, "{"+key+"}")
	return len(rows) > 0, err
}

func (m briefMarks) WriteMark(ctx context.Context, key string) error {
	_, err := m.query(ctx, m.p.sql.Mark, key)
	return err
}

func (m briefMarks) query(ctx context.Context, sql, arg string) ([]row, error) {
	b := m.s.batch(ctx)
	b.setLockTimeout(briefLockWait)
	b.query(sql, arg)
	responses, err := sendAll(b)
	switch {
	case pgerr.Code(err) == pgerr.LockNotAvailable:
		return nil, fmt.Errorf("%w: %w", sqldriver.ErrMarksLocked, err)
	case err != nil:
		return nil, err
	}
	return responses[0].rows, nil
}

// PrimaryState tests the synchronous standbys with a write. A standby that was promoted behind a network
// partition stays in pg_stat_replication until wal_sender_timeout, so that view proves nothing.
func (m marks) PrimaryState(ctx context.Context, key string) participants.PrimaryState {
	switch found, err := m.s.readReplication(ctx); {
	case err != nil, found.names == "":
		return participants.PrimaryWritable
	case found.check() != nil:
		return participants.PrimaryBlocked
	}
	m.s.unreplicated = false
	b := m.s.batch(ctx)
	b.exec(m.p.sql.Unmark, key)
	b.exec(m.p.sql.Mark, key)
	b.query(`SELECT set_config('synchronous_commit', 'on', true)`)
	if _, err := sendAll(b); err != nil || m.s.unreplicated {
		return participants.PrimaryWritable
	}
	return participants.PrimaryConfirmed
}

func (m marks) TestWrite(ctx context.Context) error {
	if m.s.server.PreparedSlots == 0 {
		return fmt.Errorf("%w from decree: raise max_prepared_transactions, which is 0, and restart it", sqldriver.ErrCannotWrite)
	}
	b := m.s.batch(ctx)
	b.exec("BEGIN")
	b.exec(m.p.sql.Mark, sqldriver.NewMark())
	_, err := sendAll(b)
	m.s.rollback(ctx)
	switch pgerr.Code(err) {
	case readOnlyTransaction, permissionDenied:
		return fmt.Errorf("%w: %w", sqldriver.ErrCannotWrite, err)
	case noMatchingIndex:
		return errRestoring
	}
	return m.p.explainTables(ctx, m.s, err)
}

// Restricted reads the settings that an open session ignores, or that a role can override. Only a privileged role can
// see a default in the server's configuration files that it overrides.
func (m marks) Restricted(ctx context.Context) (bool, error) {
	a, err := m.s.query(ctx, `SELECT NOT datallowconn OR datconnlimit = 0,`+
		` (SELECT bool_or(split_part(setting, '=', 2)::boolean) FROM pg_db_role_setting, unnest(setconfig) setting`+
		` WHERE setdatabase IN (0, d.oid) AND setrole IN (0, (SELECT oid FROM pg_roles WHERE rolname = session_user))`+
		` AND starts_with(setting, 'default_transaction_read_only=')),`+
		` has_function_privilege('pg_show_all_file_settings()', 'EXECUTE') FROM pg_database d WHERE datname = current_database()`)
	if m.s.withheld(err) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	if r := a.rows[0]; r.bool(0) || r.text(1) != "" || !r.bool(2) {
		return r.bool(0) || r.bool(1), nil
	}
	a, err = m.s.query(ctx, `SELECT setting::boolean FROM pg_show_all_file_settings() WHERE name = 'default_transaction_read_only' AND applied`)
	return len(a.rows) > 0 && a.rows[0].bool(0), err
}

func (m marks) IsCopy(ctx context.Context) (bool, error) {
	marked, err := m.HasMark(ctx, sqldriver.OriginMark(m.p.registration.Identity))
	return marked, m.p.explainTables(ctx, m.s, err)
}

// loadingPause is far longer than the gap between two statements of a restore.
const loadingPause = 500 * time.Millisecond

var errLoading = errors.New("a restore, a schema change or the first copy of a subscription is still running there")

// CheckLoaded fails while other tables may lack their data, constraints or triggers, although the marker table is
// complete. A restore with psql shows only through its locks and the objects that it adds.
func (m marks) CheckLoaded(ctx context.Context) error {
	if m.p.serverOf(m.s).OtherIdentity == "" {
		return nil // A physical copy is consistent once it accepts connections.
	}
	const query = `SELECT EXISTS (SELECT FROM pg_subscription_rel WHERE srsubstate NOT IN ('r', 's'))` +
		` OR EXISTS (SELECT FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'pg_restore')` +
		` OR EXISTS (SELECT FROM pg_locks l JOIN pg_class c ON c.oid = l.relation WHERE l.database = $1::oid AND relpersistence = 'p'` +
		` AND mode IN ('ShareLock', 'ShareRowExclusiveLock', 'AccessExclusiveLock')),` +
		` (SELECT count(*) FROM pg_class WHERE relpersistence = 'p') + (SELECT count(*) FROM pg_trigger)`
	before, err := m.s.query(ctx, query, m.s.databaseOID)
	if err != nil {
		return err
	}
	async.Sleep(ctx, loadingPause)
	after, err := m.s.query(ctx, query, m.s.databaseOID)
	if err == nil && (before.rows[0].bool(0) || after.rows[0].bool(0) || before.rows[0].text(1) != after.rows[0].text(1)) {
		return errLoading
	}
	return err
}

// label writes the registered identity into the marker table, because pg_upgrade, a dump and logical replication all
// keep the table and change the identity. After an error, the next connection tries again.
func (p *participant) label(ctx context.Context, s *session) {
	if p.registration.Lineage != nil && p.labeled.CompareAndSwap(false, true) {
		p.labeled.Store(briefMarks{marks{s, p}}.WriteMark(ctx, sqldriver.OriginMark(p.registration.Identity)) == nil)
	}
}

// relabel writes the label again after a restore or a failover has lost it. It leaves an empty table alone, because the
// row would conflict with a dump that is about to be loaded. After an error, the next survey tries again.
func (p *participant) relabel(ctx context.Context, s *session) {
	if p.registration.Lineage == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second) // The table may be locked.
	defer cancel()
	table := `"` + p.cfg.Schema + `".decree_branch`
	a, err := s.query(ctx, `SELECT 1 FROM `+table+` WHERE NOT EXISTS (SELECT FROM `+table+` WHERE gid = $1) LIMIT 1`, sqldriver.OriginMark(p.registration.Identity))
	if err == nil && len(a.rows) > 0 {
		p.labeled.Store(false)
		p.label(ctx, s)
	}
}

// CommitPrepared implements [sqldriver.Drainer].
func (m marks) CommitPrepared(ctx context.Context, b participants.Branch) error {
	name, err := sqldriver.NameOf(b)
	if err == nil {
		_, err = m.s.commitPrepared(ctx, name.GID())
	}
	return err
}

func (m marks) CheckCommits(ctx context.Context, branches []participants.Branch) ([]participants.Status, error) {
	return sqldriver.ReadCommits(branches, func(names []marker.Branch, statuses []participants.Status) error {
		return m.p.readStatuses(ctx, m.s, branches, names, statuses)
	})
}
