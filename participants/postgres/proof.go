package postgres

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
)

// A statement may share a transaction only with a proof that it cannot observe the difference: it runs no code of the
// user's, and nothing that depends on the transaction's time, ID or locks, or that changes the session.
//
// readText rules out what the text shows. prove then lets the server parse the statement, which locks its tables and
// the tables behind its views. proofQuery adds their partitions and the targets of cascades, and examines everything
// that is attached to them.
//
// That takes milliseconds, so each session keeps its proofs, each with a sentinel: a cached statement that names those
// tables and returns the literal 'now'. A session cannot see a new trigger, rule, default or partition before it has
// processed the table's invalidation message. The same message makes it parse the sentinel again, which changes the
// time (PlanCacheRelCallback in PostgreSQL's plancache.c, and ISREGCLASSCONST in setrefs.c). So if a sentinel runs
// before the examination and returns the same row after a statement, the proof was true for that statement.

// proofQuery returns an obstacle or NULL, and the sentinel. $1 is an sqlText. Objects with an OID below 16384 are built
// in. Stored expressions are searched in their internal form, in which names are already resolved.
//
// A new table, function or cast can change what a name means without invalidating anything, so the sentinel also
// looks those up.
const proofQuery = `WITH RECURSIVE sql AS (
	SELECT * FROM json_to_record($1::text::json) t (events int, names name[], calls name[], fields name[], operators text)
), locked AS MATERIALIZED (
	SELECT relation, mode FROM pg_lock_status() WHERE pid = pg_backend_pid() AND relation >= 16384
), reached (rel, events) AS (
	SELECT relation, CASE mode WHEN 'RowExclusiveLock' THEN events ELSE 0 END FROM locked, sql
	UNION SELECT next.* FROM reached, LATERAL (
		SELECT inhrelid, events FROM pg_inherits WHERE inhparent = rel
		UNION ALL SELECT conrelid, CASE action WHEN 'c' THEN event WHEN 'n' THEN 16 ELSE 17 END
			FROM pg_constraint, LATERAL (VALUES (8, confdeltype), (16, confupdtype)) a (event, action)
			WHERE confrelid = rel AND events & event > 0 AND action IN ('c', 'n', 'd')
	) next
), tables AS (
	SELECT oid AS rel, oid::regclass AS name, relkind, relpersistence, relrowsecurity, relispartition, events
	FROM (SELECT rel, bit_or(events) AS events FROM reached GROUP BY rel) r JOIN pg_class ON oid = rel
), columns AS (
	SELECT rel, name, events, attnum, attname, atttypid, attgenerated <> '' AS generated,
		(SELECT adbin::text FROM pg_attrdef WHERE adrelid = rel AND adnum = attnum) AS tree
	FROM tables JOIN pg_attribute ON attrelid = rel WHERE events > 0 AND attnum > 0 AND NOT attisdropped
), keys AS (
	SELECT attname FROM columns c JOIN pg_index ON indrelid = rel AND (indisunique OR indisexclusion)
	WHERE attnum = ANY (indkey) OR concat(indexprs, indpred, (SELECT string_agg(tree, '') FROM columns WHERE rel = c.rel AND generated))
		~ (':varattno (0|' || attnum || ') ')
), triggers AS ( -- An update that moves a row to another partition deletes and inserts it.
	SELECT format('the trigger %I on %s', tgname, name) AS what, tgfoid, tgqual FROM tables JOIN pg_trigger ON tgrelid = rel
	WHERE tgenabled <> 'D' AND tgtype & 28 & (events | CASE WHEN relispartition AND events & 16 > 0 THEN 12 ELSE 0 END) > 0
), expressions (what, tree, may_use_time) AS (
	SELECT format('the default of %s.%I', name, attname), tree, (events & 16 = 0 OR attname <> ALL (names)) AND attname NOT IN (TABLE keys)
		FROM columns, (SELECT names FROM sql) n WHERE tree IS NOT NULL AND (events & 5 > 0 OR generated)
	UNION ALL SELECT format('the constraint %I on %s', conname, name), conbin::text, false
		FROM tables JOIN pg_constraint ON conrelid = rel WHERE events & 20 > 0 AND conbin IS NOT NULL
	UNION ALL SELECT 'the index ' || indexrelid::regclass, concat(indexprs, indpred), false FROM tables JOIN pg_index ON indrelid = rel WHERE events & 20 > 0
	UNION ALL SELECT 'the partition key of ' || name, partexprs::text, false FROM tables JOIN pg_partitioned_table ON partrelid = rel
	UNION ALL SELECT 'the view ' || name, ev_action::text, false FROM tables JOIN pg_rewrite ON ev_class = rel WHERE relkind = 'v' AND ev_type = '1'
	UNION ALL SELECT what, tgqual::text, false FROM triggers
), calls (what, function, may_use_time) AS (
	SELECT what, found[1]::oid, may_use_time FROM expressions, regexp_matches(tree, '(?:funcid|fnoid) (\d+)', 'g') found
	UNION SELECT 'the statement', oid, false FROM sql, pg_proc WHERE proname = ANY (calls || fields)
		AND (proname = ANY (calls) OR oid >= 16384 AND pronargs > 0)
	UNION SELECT 'the operator ' || oprname, oprcode, false FROM sql, pg_operator -- Keywords such as IN and LIKE are operators too.
		WHERE oid >= 16384 AND oprcode <> 0 AND (strpos(operators, oprname) > 0 OR oprname ~ '^[=<>!~*]+$')
	UNION SELECT 'the cast to ' || casttarget::regtype, castfunc, false FROM sql, pg_cast c JOIN pg_type t ON t.oid = casttarget
		WHERE c.oid >= 16384 AND castfunc <> 0 AND (castcontext <> 'e' OR t.oid < 16384 OR typname = ANY (names))
), obstacles (what) AS (
	SELECT what FROM triggers WHERE tgfoid >= 16384
	UNION ALL SELECT format('the rule %I on %s', rulename, name) FROM tables JOIN pg_rewrite ON ev_class = rel WHERE events > 0 AND ev_type <> '1'
	UNION ALL SELECT 'row security on ' || name FROM tables WHERE relrowsecurity
	UNION ALL SELECT 'the foreign table ' || name FROM tables WHERE relkind = 'f'
	UNION ALL SELECT 'the unlogged table ' || name FROM tables WHERE relpersistence <> 'p' AND events > 0
	UNION ALL SELECT 'the type ' || t.oid::regtype FROM sql, pg_type t -- These can have or contain a domain's constraints.
		WHERE t.oid = ANY (ARRAY (SELECT atttypid FROM columns WHERE events & 20 > 0 UNION SELECT oid FROM pg_type WHERE typname = ANY (names) AND typtype <> 'c'))
		AND t.oid >= 16384 AND (SELECT typtype FROM pg_type WHERE oid IN (t.oid, t.typelem) ORDER BY oid = t.oid LIMIT 1) NOT IN ('b', 'e')
	UNION ALL SELECT what FROM expressions -- These are domains, system columns and tables, SKIP LOCKED, NOWAIT, and CURRENT_TIMESTAMP and its kin.
		WHERE tree ~ '{COERCETODOMAIN |:varattno -|:relid ([1-9]\d{0,3}|1[0-5]\d{3}) |:waitPolicy [12]' OR NOT may_use_time AND tree ~ '{SQLVALUEFUNCTION :op [1-8] '
	UNION ALL SELECT format('the function %s in %s', oid::regproc, what) FROM calls JOIN pg_proc p ON oid = function WHERE NOT CASE
		WHEN oid >= 16384 AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = p.tableoid AND objid = p.oid AND deptype = 'e') THEN false
		WHEN provolatile = 'i' OR proname ~ '` + harmlessFunctions + `' THEN true
		WHEN proname IN ('now', 'transaction_timestamp') THEN may_use_time
		ELSE oid < 16384 AND provolatile = 's' AND proname !~ '` + revealingFunctions + `' END
)
SELECT (SELECT min(what) FROM obstacles), format('SELECT ''now''::timestamptz, ARRAY[%s]::regclass[] IS NULL, ARRAY[%s]::oid[], (SELECT max(oid) FROM pg_cast)%s',
	(SELECT string_agg(format('%L::regclass', rel), ', ' ORDER BY rel) FROM tables),
	(SELECT string_agg(format('to_regclass(%L)', quote_ident(relname)), ', ' ORDER BY oid) FROM pg_class WHERE oid IN (SELECT relation FROM locked)),
	(SELECT format(', ARRAY (SELECT xmin FROM pg_proc WHERE proname = ANY (%L))', calls || fields) FROM sql WHERE calls || fields IS NOT NULL))`

const (
	// harmlessFunctions are the volatile functions of the server and its extensions that ignore the transaction.
	harmlessFunctions = `^(nextval|clock_timestamp|timeofday|random(_normal)?|gen_random_(uuid|bytes)|uuidv[47]|uuid_generate_v(1|1mc|4)|pg_sleep)$`
	// revealingFunctions are the built-in stable functions that can see the transaction, its settings, or tables that
	// the statement does not name.
	revealingFunctions = `^(pg_|txid_|(mxid_)?age$|current_setting$)|_to_xml`

	// maxExaminations limits prove while tables keep changing. It usually needs one, or two for a new statement.
	maxExaminations = 4
)

var errSchemaChanging = errors.New("the database's tables keep changing")

// proof shows that a statement may share a transaction. It is valid only in the session that made it.
type proof struct {
	sentinel string
	value    row // what the sentinel returned before the examination
}

// holds reports whether the proof is still true, given its sentinel's latest response.
func (p proof) holds(a response) bool { return slices.EqualFunc(a.rows[0], p.value, slices.Equal) }

// prove examines a statement, and stores the proof in s.proofs unless it finds an obstacle. The session must not be in
// a transaction. limitWait is a statement that sets the lock timeout. An SQL error is returned as it is.
func (s *session) prove(ctx context.Context, sql string, text *sqlText, limitWait string) (obstacle string, err error) {
	if text.obstacle != "" {
		return text.obstacle, nil
	}
	encoded, _ := json.Marshal(text) // Strings and numbers cannot fail.
	sentinel := s.proofs[sql].sentinel
	delete(s.proofs, sql)
	for range maxExaminations {
		b := s.batch(ctx)
		b.exec("BEGIN")
		b.exec(limitWait)
		b.exec("SET LOCAL jit = off")
		b.exec("SET LOCAL plan_cache_mode = force_generic_plan")
		b.query(cmp.Or(sentinel, "SELECT"))
		b.describe(sql)
		b.query(proofQuery, string(encoded))
		b.endPart()
		b.exec("ROLLBACK")
		responses, err := sendAll(b)
		if err != nil {
			return "", fmt.Errorf("examine the statement: %w", err)
		}
		value, found := responses[4].rows[0], responses[6].rows[0]
		if found[0] == nil && found.text(1) == sentinel {
			s.proofs[sql] = proof{sentinel: sentinel, value: value}
			return "", nil
		}
		if s.parsed[sentinel] != "" {
			s.deallocate(sentinel)
		}
		if found[0] != nil {
			return found.text(0), nil
		}
		sentinel = found.text(1)
	}
	return "", errSchemaChanging
}
