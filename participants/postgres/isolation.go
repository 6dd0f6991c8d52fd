package postgres

import (
	"context"
	"fmt"
	"strings"

	"github.com/decree-tx/decree/participants"
)

const readCommitted = "read committed"

// defaultIsolationQuery returns the database's quoted name, the default level of a role that has no setting of
// its own, and the logins that may write and whose own setting is weaker, one on each line. The level is NULL if the DSN or a
// setting of this role hides the server's. Superusers are left out, because a managed service has its own, which
// a customer cannot alter.
const defaultIsolationQuery = `WITH configured AS (SELECT DISTINCT ON (setrole) setrole, lower(split_part(entry, '=', 2)) AS level` +
	` FROM pg_db_role_setting, unnest(setconfig) entry WHERE starts_with(entry, 'default_transaction_isolation=')` +
	` AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database())) ORDER BY setrole, setdatabase DESC)` +
	` SELECT quote_ident(current_database()), coalesce((SELECT level FROM configured WHERE setrole = 0),` +
	` (SELECT setting FROM pg_settings WHERE name = 'default_transaction_isolation' AND source NOT IN ('client', 'user', 'database user'))),` +
	` (SELECT string_agg(quote_ident(rolname), E'\n' ORDER BY rolname) FROM configured JOIN pg_roles r ON r.oid = setrole` +
	` WHERE level <> 'serializable' AND rolcanlogin AND NOT rolsuper AND has_database_privilege(r.oid, current_database(), 'CONNECT')` +
	` AND EXISTS (SELECT FROM pg_class c WHERE relkind IN ('r', 'p', 'v') AND c.oid >= 16384` +
	` AND (has_table_privilege(r.oid, c.oid, 'DELETE') OR has_any_column_privilege(r.oid, c.oid, 'INSERT, UPDATE'))))`

// weakWriters reports whether the other clients of a serializable participant's database default to a weaker
// level. PostgreSQL tracks the read of a row only for the version that was read. Once such a client has replaced
// that version, a serializable write to the row no longer conflicts with the reader.
func (s *session) weakWriters(ctx context.Context) (found []participants.Finding, err error) {
	b := s.batch(ctx)
	b.query(`SELECT set_config('default_transaction_isolation', NULL, true)`) // undoes sessionSettings for this batch
	b.query(defaultIsolationQuery)
	responses, err := sendAll(b)
	if s.withheld(err) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("reading the default isolation level: %w", err)
	}
	const risk = ", and a write outside decree at a weaker level than serializable can hide a conflict between two serializable transactions: "
	r := responses[1].rows[0]
	if database, level := r.text(0), r.text(1); level != "serializable" {
		cause := "the database's default level is " + level
		if level == "" {
			cause = "the database sets no default level for other clients"
		}
		found = append(found, participants.Finding{Name: weakIsolation, Latent: true, Detail: cause + risk +
			"read docs/build/serializable.md, and run ALTER DATABASE " + database + " SET default_transaction_isolation = 'serializable'"})
	}
	for role := range strings.FieldsFuncSeq(r.text(2), func(c rune) bool { return c == '\n' }) {
		found = append(found, participants.Finding{Name: weakIsolation + ":" + role, Latent: true, Detail: "the role " + role +
			" may write and has its own default level" + risk + "run ALTER ROLE " + role + " RESET default_transaction_isolation"})
	}
	return found, nil
}
