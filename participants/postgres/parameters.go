package postgres

import (
	"hash/maphash"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/decree-tx/decree/participants"
)

// An untyped list is encoded for its parameter's type, and a binary parameter refuses an untyped argument.
// Asking for the types first would cost a round trip, and a cached answer is wrong after ALTER
// TABLE. So the driver encodes the arguments for the types that it expects, and sends a guard
// between parsing the statement and running it. If the expectation is wrong, the guard fails
// with the real types, and the branch runs again with those.

// kinds has one letter for each parameter of a statement, without trailing kindOther.
type kinds string

// The kinds of parameters. A domain has the kind of its base type.
const (
	kindOther      = '-'
	kindBytes      = 'b'
	kindArray      = 'A'
	kindBytesArray = 'B'
	kindJSONArray  = 'J'
	kindBoxArray   = 'X' // its elements are separated by semicolons
	kindNotBytes   = '?' // only in an expectation: any kind except kindBytes
)

func (k kinds) of(i int) byte {
	if i < len(k) {
		return k[i]
	}
	return kindOther
}

const (
	kindsMark = "parameter kinds ["
	// guardKinds fails unless the parsed statement $1 has the kinds $2. It recognizes types by
	// their output functions, which domains inherit.
	guardKinds = `SELECT ('` + kindsMark + `' || found || ']')::int FROM (
SELECT rtrim(string_agg((
	SELECT CASE t.typoutput
	WHEN 'pg_catalog.byteaout'::regproc THEN 'b'
	WHEN 'pg_catalog.array_out'::regproc THEN (
		WITH RECURSIVE base AS (
			SELECT t.typbasetype, t.typelem
			UNION ALL SELECT d.typbasetype, d.typelem FROM base JOIN pg_catalog.pg_type d ON d.oid = base.typbasetype)
		SELECT CASE
			WHEN e.typoutput = 'pg_catalog.byteaout'::regproc THEN 'B'
			WHEN e.typoutput IN ('pg_catalog.json_out'::regproc, 'pg_catalog.jsonb_out'::regproc) THEN 'J'
			WHEN e.typdelim = ';' THEN 'X'
			ELSE 'A' END
		FROM pg_catalog.pg_type e WHERE e.oid = (SELECT typelem FROM base WHERE typbasetype = 0))
	ELSE '-' END
	FROM pg_catalog.pg_type t WHERE t.oid = p.type), '' ORDER BY p.n), '-') AS found
FROM unnest((SELECT parameter_types FROM pg_catalog.pg_prepared_statements WHERE name = $1)) WITH ORDINALITY p (type, n)
OFFSET 0) k WHERE found <> $2`
	// guardNotBytes is a cheaper guard for a statement without lists. It checks only where $2 has kindNotBytes.
	guardNotBytes = `SELECT ('` + kindsMark + `' || lpad('b', n, '-') || ']')::int
FROM pg_catalog.pg_prepared_statement(), generate_subscripts(parameter_types, 1) n WHERE name = $1 AND substr($2, n, 1) = '?'
AND (SELECT typoutput FROM pg_catalog.pg_type WHERE oid = parameter_types[n]) = 'pg_catalog.byteaout'::regproc`
)

// maxHints limits the memory used when requests keep sending new SQL.
const maxHints = 4096

// kindHints remembers the kinds that statements had when they last ran. A wrong or missing hint
// costs one more try, and never changes what is stored. The zero value is ready to use.
type kindHints struct {
	mu    sync.Mutex
	hash  maphash.Hash     // guarded by mu
	bySQL map[uint64]kinds // guarded by mu
}

func (h *kindHints) key(sql string) uint64 {
	h.hash.Reset()
	h.hash.WriteString(sql)
	return h.hash.Sum64()
}

func (h *kindHints) get(sql string) kinds {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.bySQL[h.key(sql)]
}

func (h *kindHints) put(sql string, k kinds) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.bySQL == nil || len(h.bySQL) >= maxHints {
		h.bySQL = map[uint64]kinds{}
	}
	h.bySQL[h.key(sql)] = k
}

// expected returns the guard that the statement needs, the kinds for that guard, and the arguments for those kinds.
// The guard is empty if no argument depends on its parameter's type. Only the server's answer justifies a no vote, so
// a hint that the arguments do not fit is ignored.
func (st statement) expected() (guard string, k kinds, args []any) {
	if st.hints != nil {
		args, err := st.encode(st.kinds)
		if err != nil {
			return guardKinds, "", st.Args
		}
		return guardKinds, st.kinds, args
	}
	letters := make([]byte, len(st.Args))
	for i := range letters {
		if letters[i] = kindOther; st.needsType(i) {
			guard, letters[i] = guardNotBytes, kindNotBytes
		}
	}
	return guard, kinds(letters), st.Args
}

// plain adds a statement that is parsed for this branch only.
func (b *batch) plain(st statement) {
	b.s.noUnlogged = false
	guard, k, args := st.expected()
	if guard == "" {
		b.execOnce(st.SQL, args...)
		return
	}
	name := b.parse(parseOnceStep, st.SQL) // the guard cannot see an unnamed statement
	b.s.toDeallocate = append(b.s.toDeallocate, name)
	b.guard(guard, name, step{kind: guardStep, kinds: k})
	b.pipeline.SendQueryPrepared(name, texts(args), nil, nil)
	b.steps = append(b.steps, step{kind: execStep})
}

// guarded adds a statement in a form that the session caches. Its parameters keep their types, so
// the guard has to pass only once.
func (b *batch) guarded(kind stepKind, form string, st statement) {
	b.s.noUnlogged = false
	name := b.cachedName(form)
	guard, k, args := st.expected()
	if known, ok := b.s.guarded[name]; guard != "" && (!ok || known != k) {
		b.guard(guard, name, step{kind: guardStep, kinds: k, name: name})
	}
	b.cached(kind, form, args)
}

// guard adds the guard of a parsed statement. Its failure is reported as that of the statement.
func (b *batch) guard(guard, name string, as step) {
	b.readCatalogs(func() {
		b.exec(guard, name, string(as.kinds))
		b.steps[len(b.steps)-1] = as
	})
}

// foundKinds reads the real kinds out of the error of a guard.
func foundKinds(e *pgconn.PgError) (kinds, bool) {
	_, after, marked := strings.Cut(e.Message, kindsMark)
	found, _, _ := strings.Cut(after, "]")
	return kinds(found), marked && e.Code == invalidText
}

// learn records the real kinds of the statement. It returns a no vote if the arguments do not fit
// them, and otherwise errStaleStatement, so that the branch runs again.
func (st *statement) learn(k kinds) (participants.Vote, error) {
	if st.hints != nil {
		st.kinds = k
		st.hints.put(st.SQL, k)
	}
	if _, err := st.encode(k); err != nil {
		return participants.No("%v", err), nil
	}
	return participants.Vote{}, errStaleStatement
}

// jsonAdvice explains how to store a JSON string, if the server could not read an argument as JSON.
func jsonAdvice(e *pgconn.PgError) string {
	if e.Code != invalidText || !strings.HasPrefix(e.File, "json") {
		return ""
	}
	return ` (to pass a string as a JSON string, give it the type "json" in "types")`
}
