package postgres

import (
	"context"
	"fmt"
)

const readCommitted = "read committed"

// defaultIsolationQuery returns the database's quoted name, the default level of a role that has no setting of
// its own, and the logins whose own setting is weaker than serializable. The level is NULL if the DSN or a
// setting of this role hides the server's. Superusers are left out, because a managed service has its own, which
// a customer cannot alter.
const defaultIsolationQuery = `WITH configured AS (SELECT DISTINCT ON (setrole) setrole, lower(split_part(entry, '=', 2)) AS level` +
	` FROM pg_db_role_setting, unnest(setconfig) entry WHERE starts_with(entry, 'default_transaction_isolation=')` +
	` AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database())) ORDER BY setrole, setdatabase DESC)` +
	` SELECT quote_ident(current_database()), coalesce((SELECT level FROM configured WHERE setrole = 0),` +
	` (SELECT setting FROM pg_settings WHERE name = 'default_transaction_isolation' AND source NOT IN ('client', 'user', 'database user'))),` +
	` (SELECT string_agg(quote_ident(rolname), ', ' ORDER BY rolname) FROM configured JOIN pg_roles r ON r.oid = setrole` +
	` WHERE level <> 'serializable' AND rolcanlogin AND NOT rolsuper AND has_database_privilege(r.oid, current_database(), 'CONNECT'))`

// checkOtherWriters warns if the other clients of a serializable participant's database default to a weaker
// level. PostgreSQL tracks the read of a row only for the version that was read. Once such a client has replaced
// that version, a serializable write to the row no longer conflicts with the reader.
func (i *inspection) checkOtherWriters(ctx context.Context) error {
	if !i.cfg.Serializable {
		return nil
	}
	b := i.batch(ctx)
	b.query(`SELECT set_config('default_transaction_isolation', NULL, true)`) // undoes sessionSettings for this batch
	b.query(defaultIsolationQuery)
	responses, err := sendAll(b)
	if i.withheld(err) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("reading the default isolation level: %w", err)
	}
	const risk = "a write outside decree at a weaker level than serializable can hide a conflict between two serializable transactions"
	r := responses[1].rows[0]
	database, level, roles := r.text(0), r.text(1), r.text(2)
	if level != "serializable" {
		found := "the database's default level is " + level
		if level == "" {
			found = "the database sets no default level for other clients"
		}
		i.warn("%s, and %s: run every writer at serializable, for example with ALTER DATABASE %s SET default_transaction_isolation = 'serializable' (first read docs/build/serializable.md)", risk, found, database)
	} else if roles != "" {
		i.warn("%s, and some roles default to such a level (%s): if they write, reset their default_transaction_isolation with ALTER ROLE", risk, roles)
	}
	return nil
}
