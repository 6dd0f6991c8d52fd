package postgres

import (
	"context"
	"encoding/json"
	"regexp"
	"strings"
	"time"

	"github.com/decree-tx/decree/participants/statements"
)

// PostgreSQL records no dependencies for the body of most functions, so this file follows the names in SQL text.

const identifier = `("[^"]+"|[\pL_][\pL\d_$]*)`

var (
	// reference captures the command that writes to a name, its schema, the name, and the parenthesis of a call.
	reference = regexp.MustCompile(`(?i)(?:(insert|update|delete|merge|truncate)\s+(?:(?:into|from|table|only)\s+)*)?(?:` +
		identifier + `\s*\.\s*)?` + identifier + `\s*(\(?)`)
	assignment = regexp.MustCompile(`(?i)(\bset|,)\s*(` + identifier + `|\([^()]*\))\s*=`)
	upsert     = regexp.MustCompile(`(?i)\bdo\s+update\s+set\b`)
	// rowTimestamp matches the usual ways to fill created_at and updated_at, which a shared time does not break.
	rowTimestamp = regexp.MustCompile(`(?i)(^default|\bnew\.\s*` + identifier + `\s*:?=)\s*\(?(timezone\([^,]*,\s*)?` +
		`(now\(\)|transaction_timestamp\(\)|(current_timestamp|localtimestamp|current_date)(\(\d\))?)( at time zone '[^']*'\s*(::text)?)?\)?\s*;`)
	// triggerEvents are the bits of pg_trigger.tgtype. reachedQuery adds 1 for an update by a foreign key.
	triggerEvents = map[string]int{"insert": 4, "delete": 8, "update": 16, "merge": 4 | 8 | 16, "truncate": 32}
)

// reachedQuery returns a description and the source of each object that the references in $1 run. $2 has the assigned
// columns. The source of a C function is NULL; those that cannot write or are known to be harmless are left out.
const reachedQuery = `WITH RECURSIVE ref AS (
	SELECT DISTINCT r.*, n.oid AS namespace FROM json_to_recordset($1::text::json) r (schema name, name name, events int, call bool)
	JOIN pg_namespace n ON nspname = schema OR schema = '' AND (nspname = ANY (current_schemas(false))
		OR nspname IN (SELECT name FROM json_to_recordset($1::text::json) search_path (name name)))
	WHERE nspname NOT IN ('pg_catalog', 'information_schema')
), used (rel, events) AS (
	SELECT c.oid, events FROM ref JOIN pg_class c ON relname = name AND relnamespace = namespace AND relkind <> 'm'
	UNION SELECT next.* FROM used, LATERAL (
		SELECT inhrelid, events FROM pg_inherits WHERE inhparent = rel
		UNION ALL SELECT refobjid, events FROM pg_rewrite r JOIN pg_depend ON classid = r.tableoid AND objid = r.oid
			WHERE ev_class = rel AND ev_type = '1' AND refclassid = 'pg_class'::regclass
		UNION ALL SELECT conrelid, CASE confdeltype WHEN 'c' THEN 8 ELSE 17 END FROM pg_constraint
			WHERE events & 8 > 0 AND confrelid = rel AND confdeltype IN ('c', 'n', 'd')
		UNION ALL SELECT conrelid, 17 FROM pg_constraint JOIN pg_attribute ON attrelid = confrelid AND attnum = ANY (confkey)
			WHERE events & 16 > 0 AND confrelid = rel AND confupdtype IN ('c', 'n', 'd')
			AND (events & 1 > 0 OR lower(attname) = ANY (regexp_split_to_array(lower($2), '\W+')))
	) next WHERE used.events > 0
), fired AS (
	SELECT tgfoid, min(t.oid) AS oid FROM used JOIN pg_trigger t ON tgrelid = rel
	WHERE tgtype & events > 1 AND tgenabled IN ('O', 'A') AND tgname !~ '^RI_ConstraintTrigger' GROUP BY tgfoid, tgqual::text
)
SELECT concat('function ', p.oid::regprocedure, ' of ' || (SELECT pg_describe_object('pg_trigger'::regclass, min(oid), 0) FROM fired WHERE tgfoid = p.oid)),
	CASE WHEN probin IS NULL THEN pg_get_functiondef(p.oid) END
	FROM ref JOIN pg_proc p ON call AND proname = name AND pronamespace = namespace
	WHERE prokind <> 'a' AND (prorettype = 'trigger'::regtype OR provolatile = 'v' OR provolatile = 's' AND probin IS NULL)
	AND coalesce(probin, '') !~ '(^|/)(uuid-ossp|pgcrypto|moddatetime|insert_username|autoinc|lo)$'
UNION SELECT pg_describe_object('pg_trigger'::regclass, oid, 0), pg_get_triggerdef(oid) FROM fired
UNION SELECT pg_describe_object(r.tableoid, r.oid, 0), pg_get_ruledef(r.oid) FROM used JOIN pg_rewrite r ON ev_class = rel
	WHERE ev_type = '1' OR ev_enabled IN ('O', 'A') AND events & CASE ev_type WHEN '2' THEN 16 WHEN '3' THEN 4 ELSE 8 END > 0
UNION SELECT pg_describe_object('pg_attrdef'::regclass, min(d.oid), 0), -- The prefix "key" keeps rowTimestamp from matching.
	CASE WHEN EXISTS (SELECT FROM pg_index WHERE indrelid = rel AND indisunique AND adnum = ANY (indkey)) THEN 'key ' ELSE 'default ' END
	|| pg_get_expr(adbin, adrelid) || ';' FROM used JOIN pg_attrdef d ON adrelid = rel AND events & 4 > 0 GROUP BY 2
ORDER BY 1`

// reached returns the rows of reachedQuery for everything that a statement runs, directly or not. At the deadline it
// fails without closing the connection.
func (s *session) reached(ctx context.Context, sql string, deadline time.Time) (found []row, err error) {
	var references []map[string]any
	assigned, seen := "", map[string]bool{}
	for sources := []string{sql}; ; {
		known := len(seen)
		for _, source := range sources {
			if seen[source] {
				continue
			}
			seen[source], source = true, withoutComments(source)
			assigned += strings.Join(assignment.FindAllString(source, -1), "")
			for _, m := range reference.FindAllStringSubmatch(source, -1) {
				events := triggerEvents[strings.ToLower(m[1])]
				if events == triggerEvents["insert"] && upsert.MatchString(source) {
					events |= triggerEvents["update"]
				}
				references = append(references, map[string]any{"schema": foldName(m[2]), "name": foldName(m[3]), "events": events, "call": events == 0 && m[4] != ""})
			}
		}
		if len(seen) == known {
			return found, nil
		}
		encoded, _ := json.Marshal(references) // Strings, numbers and booleans cannot fail.
		b := s.batch(ctx)
		b.query(`SELECT set_config('statement_timeout', $1, true), set_config('jit', 'off', true)`, milliseconds(max(time.Until(deadline), time.Millisecond)))
		b.query(reachedQuery, string(encoded), assigned)
		responses, err := sendAll(b)
		if err != nil {
			return found, err
		}
		found = responses[1].rows
		for _, r := range found {
			sources = append(sources, r.text(1))
		}
	}
}

// withoutComments replaces each comment with a space, also in dollar quotes, which hold the body of a function.
func withoutComments(sql string) string {
	var out strings.Builder
	for l := statements.PostgreSQL.Lex(sql); l.Rest() != ""; {
		before := l.Rest()
		t := l.NextOrComment()
		out.WriteString(before[:len(before)-len(l.Rest())-len(t.Text)])
		switch {
		case t.Kind == statements.Comment:
			t.Text = " "
		case t.Kind == statements.String && t.Text[0] == '$':
			n := strings.Index(t.Text[1:], "$") + 2
			t.Text = t.Text[:n] + withoutComments(t.Text[n:len(t.Text)-n]) + t.Text[:n]
		}
		out.WriteString(t.Text)
	}
	return out.String()
}

// foldName returns an identifier as the system catalogs store it.
func foldName(name string) string {
	if strings.HasPrefix(name, `"`) {
		return strings.Trim(name, `"`)
	}
	return strings.ToLower(name)
}
