package marker

import (
	"fmt"
	"strings"
)

// PostgresProcedure is the name of the optional procedure that writes an application's marker row. Applications
// cache the statement that calls it, so a release that changes its behaviour must use another name.
const PostgresProcedure = "decree_mark_v1"

// procedureBody does what the plain statement in [Postgres.Template] does, in the same order and with the same
// errors. It never scans decree_branch, so a plan that was cached while the table was empty stays good.
func (p Postgres) procedureBody() string {
	refuse := func(condition, message string) string {
		return "IF " + condition + " THEN PERFORM " + postgresRaise(message) + "; END IF;"
	}
	return strings.Join([]string{
		"BEGIN",
		refuse(postgresPlace+" <> place", wrongDatabase),
		"IF validated THEN",
		refuse("NOT "+isSerializable, weakIsolation),
		refuse("NOT pg_try_advisory_xact_lock(name_lock"+p.serializableMask+")", alreadyUsed),
		"END IF;",
		"INSERT INTO " + p.qualifier + "decree_branch (gid, state) SELECT branch, 'prepared' WHERE CASE",
		"WHEN (SELECT horizon FROM " + p.qualifier + "decree_fence WHERE texteq(cluster, cluster_id)) > began THEN false",
		"ELSE pg_try_advisory_xact_lock(name_lock) END ON CONFLICT DO NOTHING;",
		refuse("NOT FOUND", alreadyUsed),
		"END",
	}, " ")
}

// CreateProcedure returns the statements that install [PostgresProcedure]. It runs with its caller's
// privileges, so the grant gives no role access to the tables.
func (p Postgres) CreateProcedure() []string {
	signature := p.qualifier + PostgresProcedure + "(branch text, name_lock bigint, cluster_id text, began bigint, place text, validated boolean)"
	return []string{
		"CREATE OR REPLACE PROCEDURE " + signature + " LANGUAGE plpgsql AS " + quote(p.procedureBody()),
		"GRANT EXECUTE ON PROCEDURE " + signature + " TO PUBLIC",
	}
}

// FindProcedure returns a query that has a row if [PostgresProcedure] is unchanged and every role may call it.
// Its owner could run code in applications' sessions, so it must be this role or one that can alter the marker table.
func (p Postgres) FindProcedure() string {
	return fmt.Sprintf(`SELECT 1 FROM pg_proc p, pg_class c WHERE p.oid = to_regprocedure('%[1]s%[2]s(text, bigint, text, bigint, text, boolean)')`+
		` AND c.oid = to_regclass('%[1]sdecree_branch') AND prokind = 'p' AND prosrc = %[3]s AND NOT prosecdef AND proconfig IS NULL`+
		` AND has_function_privilege('public', p.oid, 'EXECUTE')`+
		` AND (pg_get_userbyid(proowner) = current_user OR pg_has_role(proowner, relowner, 'USAGE'))`,
		p.qualifier, PostgresProcedure, quote(p.procedureBody()))
}

// ProcedureTemplate is like [Postgres.Template], but calls [PostgresProcedure], whose plans the server caches.
func (p Postgres) ProcedureTemplate(a Application, isolation string) Template {
	place := "NULL"
	if _, text, ok := strings.Cut(a.Identity, ":"); ok {
		place = postgresText(text)
	}
	// Quoted numbers would let an overload with text parameters take the call.
	return p.template(a, isolation, fmt.Sprintf("CALL %s%s(%s, {lock}, '%s', %s, %s, %t)",
		p.qualifier, PostgresProcedure, quote(a.gid()), a.Branch.Cluster, txidNanos, place, a.Serializable))
}
