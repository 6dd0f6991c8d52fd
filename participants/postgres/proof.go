package postgres

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/decree-tx/decree/participants/statements"
)

// A statement may share a transaction only with a proof that it cannot observe the difference: it runs no code of the
// user's, and nothing that depends on the transaction's time, ID or locks, or that changes the session.
//
// readText rules out what the text shows. prove then lets the server parse the statement, which locks its tables and
// the tables behind its views. proofQuery adds their partitions and the targets of cascades, and examines everything
// that is attached to them. Every node of a stored expression, every function, and every type to which text is converted
// must be known to be safe (safelists.go). It does not matter whether anything uses the value.
//
// With "batch": true, the user vouches for functions in SQL and PL/pgSQL, row security and domains. prove then reads
// them as if they were part of the statement, and takes every name in a function's source for a table that it may
// write. That finds the usual dependences, but is no proof.
//
// All this takes milliseconds, so each session keeps its proofs, each with a sentinel: a cached statement that names the
// tables and returns the literal 'now'. A session cannot see a new trigger, rule, default or partition before it has
// processed the table's invalidation message. The same message makes it parse the sentinel again, which changes the
// time (PlanCacheRelCallback in PostgreSQL's plancache.c, and ISREGCLASSCONST in setrefs.c). So if a sentinel runs
// before the examination and returns the same row after a statement, the proof was true for that statement.

// proofQuery returns an obstacle or NULL, the sentinel, the functions that still have to be read, and whether the
// statement has deferred constraints. $1 is an sqlText. Objects with an OID below 16384 are built in.
// Stored expressions are searched in their internal form, in which names are already resolved.
//
// A new table, function or cast can change what a name means without invalidating anything, so the sentinel also
// looks those up.
const proofQuery = `WITH RECURSIVE sql AS (
	SELECT * FROM json_to_record($1::text::json) t (events int, names name[], calls name[], fields name[], casts name[],
		unary name[], operators text[], trusted bool, read text[], mentioned name[])
), locked AS MATERIALIZED (
	SELECT relation, mode FROM pg_lock_status() WHERE pid = pg_backend_pid() AND relation >= 16384
), reached (rel, events) AS (
	SELECT relation, CASE mode WHEN 'RowExclusiveLock' THEN events ELSE 0 END FROM locked, sql
	UNION SELECT oid, events FROM sql, pg_class WHERE relname = ANY (mentioned) AND oid >= 16384 AND relkind IN ('r', 'p', 'v', 'f')
	UNION SELECT next.* FROM reached, LATERAL (
		SELECT inhrelid, events FROM pg_inherits WHERE inhparent = rel
		UNION ALL SELECT refobjid, events FROM pg_rewrite w JOIN pg_depend ON classid = w.tableoid AND objid = w.oid
			WHERE (SELECT mentioned IS NOT NULL FROM sql) AND ev_class = rel AND refclassid = 'pg_class'::regclass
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
), types AS ( -- These can have or contain a domain's constraints.
	SELECT t.oid AS type FROM sql, pg_type t
	WHERE t.oid = ANY (ARRAY (SELECT atttypid FROM columns WHERE events & 20 > 0 UNION SELECT oid FROM pg_type WHERE typname = ANY (names) AND typtype <> 'c'))
	AND t.oid >= 16384 AND (SELECT typtype FROM pg_type WHERE oid IN (t.oid, t.typelem) ORDER BY oid = t.oid LIMIT 1) NOT IN ('b', 'e')
), triggers AS ( -- An update that moves a row to another partition deletes and inserts it.
	SELECT format('the trigger %I on %s', tgname, name) AS what, name, tgfoid, tgqual, tgconstraint, tgdeferrable, tginitdeferred
	FROM tables JOIN pg_trigger ON tgrelid = rel
	WHERE tgenabled <> 'D' AND tgtype & 28 & (events | CASE WHEN relispartition AND events & 16 > 0 THEN 12 ELSE 0 END) > 0
), expressions (what, tree) AS (
	SELECT format('the default of %s.%I', name, attname), tree FROM columns WHERE tree IS NOT NULL AND (events & 5 > 0 OR generated)
	UNION ALL SELECT format('the constraint %I on %s', conname, name), conbin::text
		FROM tables JOIN pg_constraint ON conrelid = rel WHERE events & 20 > 0 AND conbin IS NOT NULL
	UNION ALL SELECT 'the index ' || indexrelid::regclass, concat(indexprs, indpred) FROM tables JOIN pg_index ON indrelid = rel WHERE events & 20 > 0
	UNION ALL SELECT 'the partition key of ' || name, partexprs::text FROM tables JOIN pg_partitioned_table ON partrelid = rel
	UNION ALL SELECT 'the view ' || name, ev_action::text FROM tables JOIN pg_rewrite ON ev_class = rel WHERE relkind = 'v' AND ev_type = '1'
	UNION ALL SELECT what, tgqual::text FROM triggers
	UNION ALL SELECT format('the policy %I on %s', polname, name), concat(polqual, polwithcheck)
		FROM tables JOIN pg_policy ON polrelid = rel WHERE relrowsecurity
	UNION ALL SELECT 'the type ' || t.oid::regtype, concat(typdefaultbin, conbin)
		FROM pg_type t LEFT JOIN pg_constraint ON contypid = t.oid WHERE EXISTS (TABLE types) AND typtype = 'd' AND t.oid >= 16384
), statement (what) AS (
	SELECT 'the statement' || CASE WHEN read IS NULL THEN '' ELSE ' or its triggers and functions' END FROM sql
), casts AS ( -- These are the user's casts that the statement may use.
	SELECT 'the cast to ' || casttarget::regtype AS what, casttarget, castfunc, castmethod, castcontext
	FROM sql, pg_cast c JOIN pg_type t ON t.oid = casttarget
	WHERE c.oid >= 16384 AND (castcontext <> 'e' OR t.oid < 16384 OR typname = ANY (names))
), conversions (what, type) AS ( -- A call of a type's name is a cast, unless that is a row type or a pseudo-type.
	SELECT what, oid FROM statement, sql, pg_type WHERE typname = ANY (casts || unary) AND (typname = ANY (casts) OR typtype NOT IN ('c', 'p'))
	UNION SELECT what, found[1]::oid FROM expressions, regexp_matches(tree, ':resulttype (\d+)', 'g') found WHERE strpos(tree, '{COERCEVIAIO ') > 0
	UNION SELECT what, casttarget FROM casts WHERE castmethod = 'i' AND castcontext <> 'e'
), calls (what, function) AS (
	SELECT what, found[1]::oid FROM expressions, regexp_matches(tree, '(?:funcid|fnoid) (\d+)', 'g') found
	UNION SELECT what, oid FROM statement, sql, pg_proc WHERE proname = ANY (calls || fields) AND (proname = ANY (calls) OR oid >= 16384 AND pronargs > 0)
	UNION SELECT 'the operator ' || oprname, oprcode FROM sql, pg_operator -- Keywords such as IN and LIKE are operators too.
		WHERE oid >= 16384 AND oprcode <> 0 AND (string_to_array(oprname, NULL) <@ operators COLLATE "C" OR oprname ~ '^[=<>!~*]+$')
	UNION SELECT what, castfunc FROM casts WHERE castfunc <> 0
), readable AS (
	SELECT p.oid, p.oid || '.' || p.xmin AS version, proname, prosrc, proargdefaults FROM pg_proc p JOIN pg_language l ON l.oid = prolang
	WHERE (SELECT trusted FROM sql) AND p.oid = ANY (ARRAY (SELECT function FROM calls UNION SELECT tgfoid FROM triggers))
		AND p.oid >= 16384 AND lanname IN ('sql', 'plpgsql')
), obstacles (what) AS (
	SELECT what FROM triggers WHERE tgfoid >= 16384 AND tgfoid NOT IN (SELECT oid FROM readable)
	UNION ALL SELECT format('the rule %I on %s', rulename, name) FROM tables JOIN pg_rewrite ON ev_class = rel WHERE events > 0 AND ev_type <> '1'
	UNION ALL SELECT format('the constraint %I on %s, which is deferrable but not initially deferred', conname, name)
		FROM triggers JOIN pg_constraint c ON c.oid = tgconstraint WHERE tgdeferrable AND NOT tginitdeferred
	UNION ALL SELECT 'row security on ' || name FROM tables WHERE relrowsecurity AND NOT (SELECT trusted FROM sql)
	UNION ALL SELECT 'the foreign table ' || name FROM tables WHERE relkind = 'f'
	UNION ALL SELECT 'the unlogged table ' || name FROM tables WHERE relpersistence <> 'p' AND events > 0
	UNION ALL SELECT 'a value of the type ' || type::regtype || ', which is or may contain a domain' FROM types, sql WHERE NOT trusted
	UNION ALL SELECT 'the syntax ' || upper(word) FROM sql, pg_get_keywords() WHERE catcode = 'C' AND word = ANY (calls) AND word !~ '` + safeSyntax + `'
	UNION ALL SELECT 'a domain in ' || what FROM expressions, sql WHERE NOT trusted AND strpos(tree, '{COERCETODOMAIN ') > 0
	UNION ALL SELECT CASE found[1] WHEN 'SQLVALUEFUNCTION' THEN 'the transaction''s time in ' || what || '` + timeAdvice + `'
		ELSE format('an expression of the kind %s in %s', found[1], what) END
		FROM expressions, regexp_match(tree, '\{(?!(?:` + safeNodes + `)[ }])(\w+)') found WHERE found IS NOT NULL
	UNION ALL SELECT 'a system column, a system table, NOWAIT or SKIP LOCKED in ' || what
		FROM expressions WHERE tree ~ ':varattno -|:relid ([1-9]\d{0,3}|1[0-5]\d{3}) |:waitPolicy [^0]'
	UNION ALL SELECT format('a conversion to the type %s in %s', type::regtype, what) FROM conversions JOIN pg_type t ON t.oid = type
		WHERE NOT EXISTS (SELECT FROM pg_type WHERE oid = CASE t.typcategory WHEN 'A' THEN t.typelem ELSE t.oid END AND (` + timelessType + `))
	UNION ALL SELECT format('the function %s in %s', oid::regproc, what) || CASE WHEN proname IN ('now', 'transaction_timestamp') THEN '` + timeAdvice + `' ELSE '' END
		FROM calls JOIN pg_proc p ON oid = function WHERE NOT CASE
		WHEN oid IN (SELECT oid FROM readable) THEN true
		WHEN oid >= 16384 AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = p.tableoid AND objid = p.oid AND deptype = 'e') THEN false
		WHEN oid >= 16384 AND prorettype IN ('record'::regtype, 'anyelement'::regtype) AND proallargtypes IS NULL THEN false -- It may fill a row from text.
		WHEN provolatile = 'i' OR proname ~ '` + safeVolatileFunctions + `' THEN true
		ELSE oid < 16384 AND provolatile = 's' AND proname ~ '` + safeStableFunctions + `' END
)
SELECT (SELECT min(what) FROM obstacles), format('SELECT ''now''::timestamptz, ARRAY[%s]::regclass[] IS NULL, ARRAY[%s]::oid[], (SELECT max(oid) FROM pg_cast)%s',
	(SELECT string_agg(format('%L::regclass', rel), ', ' ORDER BY rel) FROM tables),
	(SELECT string_agg(format('to_regclass(%L)', quote_ident(relname)), ', ' ORDER BY oid) FROM pg_class WHERE oid IN (SELECT relation FROM locked)),
	(SELECT format(', ARRAY (SELECT xmin FROM pg_proc WHERE proname = ANY (%L))', calls || fields) FROM sql WHERE calls || fields IS NOT NULL)),
	(SELECT json_agg(json_build_object('version', version, 'name', proname, -- A body in the standard's form has no prosrc.
		'source', concat(pg_get_expr(proargdefaults, 0), ';', CASE prosrc WHEN '' THEN substr(pg_get_functiondef(oid), length('CREATE ')) ELSE prosrc END)))
		FROM readable, sql WHERE version <> ALL (coalesce(read, '{}'))),
	EXISTS (SELECT FROM triggers WHERE tginitdeferred)`

const (
	timeAdvice = " (use clock_timestamp instead)"

	// maxExaminations limits prove while tables keep changing. It usually needs one, or two for a new statement.
	maxExaminations = 4
	// maxFunctions limits the functions that prove reads for one statement.
	maxFunctions = 64
)

var errSchemaChanging = errors.New("the database's tables keep changing")

// proof shows that a statement may share a transaction. It is valid only in the session that made it.
type proof struct {
	sentinel string
	value    row    // what the sentinel returned before the examination
	deferred bool   // the statement may leave checks of constraints for the end of the transaction
	verbatim []bool // see verbatimArguments
}

// holds reports whether the proof is still true, given its sentinel's latest response.
func (p proof) holds(a response) bool { return slices.EqualFunc(a.rows[0], p.value, slices.Equal) }

// prove examines a statement, and stores the proof in s.proofs under key unless it finds an obstacle. The session must
// not be in a transaction. An SQL error is returned as it is.
func (s *session) prove(ctx context.Context, key string, st statements.Statement, lockTimeout time.Duration) (obstacle string, err error) {
	text, obstacle := readText(st)
	sentinel := s.proofs[key].sentinel
	delete(s.proofs, key)
	for changes := 0; obstacle == ""; {
		value, types, found, err := s.examine(ctx, st.SQL, text, cmp.Or(sentinel, "SELECT"), lockTimeout)
		if err != nil {
			return "", fmt.Errorf("examine the statement: %w", err)
		}
		switch {
		case found[0] != nil:
			obstacle = found.text(0)
		case found[2] != nil:
			if obstacle, err = text.addFunctions(found[2]); err != nil {
				return "", err
			}
		case found.text(1) == sentinel:
			s.proofs[key] = proof{sentinel: sentinel, value: value, deferred: found.bool(3), verbatim: text.verbatimArguments(types)}
			return "", nil
		default:
			if changes++; changes == maxExaminations {
				return "", errSchemaChanging
			}
			sentinel = found.text(1)
		}
	}
	return obstacle, nil
}

// examine returns the row of a sentinel, the types of the statement's parameters, and the row of proofQuery.
func (s *session) examine(ctx context.Context, sql string, text *sqlText, sentinel string, lockTimeout time.Duration) (value row, types []uint32, found row, err error) {
	encoded, _ := json.Marshal(text) // Strings and numbers cannot fail.
	s.batchStatements[sentinel] = true
	b := s.batch(ctx)
	b.exec("BEGIN")
	b.limitLockWaits(lockTimeout)
	b.exec("SET LOCAL jit = off")
	b.exec("SET LOCAL plan_cache_mode = force_generic_plan")
	b.query(sentinel)
	b.describe(sql)
	b.query(proofQuery, string(encoded))
	b.endPart()
	b.exec("ROLLBACK")
	responses, err := sendAll(b)
	if err != nil {
		return nil, nil, nil, err
	}
	return responses[3].rows[0], responses[4].described.ParamOIDs, responses[5].rows[0], nil
}
