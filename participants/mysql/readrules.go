package mysql

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/decree-tx/decree/participants"
)

// A READ ONLY transaction stops writes, but it allows shared locks, and it reads tables that have
// no snapshots. Both would show rows that are newer than the snapshot. It also reads the databases of
// other participants, whose commits are not held back for this snapshot. This file rejects all three.

// parseRead returns the statements of a consistent read, or the reason to reject it.
func (p *participant) parseRead(payload []byte) (*work, error) {
	parsed, err := p.cfg.Parse(payload)
	if err != nil {
		return nil, err
	}
	for _, s := range parsed {
		// newWork reports the other errors.
		if o, err := outlineOf(s.SQL); err == nil && len(o.words) > 0 && !verbs[o.words[0]].reads {
			return nil, fmt.Errorf("%s: %.32s is not allowed in a consistent read, which is read-only: use SELECT", s, o.words[0])
		}
	}
	w, err := newWork(branch{}, parsed)
	if err != nil {
		return nil, err
	}
	for i, st := range w.statements {
		if !st.reads {
			return nil, fmt.Errorf("%s: a locking read ignores the snapshot and blocks writers: remove FOR UPDATE, FOR SHARE or LOCK IN SHARE MODE", st)
		}
		w.statements[i].resultLimit = participants.MaxReadResult
	}
	if !slices.ContainsFunc(w.statements, func(st statement) bool { return st.Returns != "" }) {
		return nil, errors.New(`no statement has "returns", so the read would return nothing`)
	}
	return w, nil
}

// sourceCheck follows the statements of a read through views and stored routines.
type sourceCheck struct {
	s         *session
	engines   *engines
	neighbors map[string]string // the participants of the server's other databases, by upper-case database
	seen      map[object]bool
	routines  map[string]bool // the names for eachRoutine
	err       error           // of a query that failed
}

// checkSources rejects a read that would see past its snapshot. See classify for the two results.
func (p *participant) checkSources(ctx context.Context, s *session, w *work) (refusal, err error) {
	c := &sourceCheck{s: s, engines: w.engines, neighbors: map[string]string{}, seen: map[object]bool{}, routines: map[string]bool{}}
	for _, other := range p.servers.Neighbors() {
		if _, database, _ := strings.Cut(other.Identity, "/"); database != "" && !strings.EqualFold(database, s.database) {
			c.neighbors[strings.ToUpper(database)] = other.Participant
		}
	}
	for _, st := range w.statements {
		if problem := c.checkQuery(ctx, s.database, readTerms(st.SQL, s.mode)); problem != nil {
			return fmt.Errorf("%s: %w", st, problem), nil
		}
	}
	err = eachRoutine(ctx, s, c.routines, func(schema, name, body string) bool {
		problem := checkRoutine(schema, strings.ToUpper(body), w.engines.tables, c.routines)
		if problem == nil {
			problem = c.checkQuery(ctx, schema, readTerms(body, s.mode))
		}
		if problem != nil {
			refusal = fmt.Errorf("the stored routine %s.%s cannot be used in a consistent read: %w", schema, name, problem)
		}
		return refusal == nil
	})
	if err := cmp.Or(c.err, err); err != nil {
		return classify(err)
	}
	return refusal, nil
}

// checkQuery checks the tables and views that terms name, and adds their calls to c.routines. Names without a
// qualifier belong to schema.
func (c *sourceCheck) checkQuery(ctx context.Context, schema string, terms []term) error {
	calls := map[string]bool{}
	if addCalls(calls, terms); len(calls) > 0 && schema != c.s.database {
		calls[strings.ToUpper(schema)] = true
	}
	maps.Copy(c.routines, calls)
	for _, t := range tablesIn(terms, false) {
		if problem := c.checkTable(ctx, relation{database: cmp.Or(t.qualifier, schema), name: t.text}); problem != nil {
			return problem
		}
	}
	return nil
}

// checkTable checks a table or a view.
func (c *sourceCheck) checkTable(ctx context.Context, r relation) error {
	key := objectOf(r.database, r.name)
	if c.seen[key] || c.err != nil {
		return nil
	}
	c.seen[key] = true
	if other := c.neighbors[key.schema]; other != "" {
		return fmt.Errorf("%s.%s is in the database of the participant %q, whose commits this snapshot may show only in part: read it in a branch for %[3]q",
			r.database, r.name, other)
	}
	for _, t := range c.engines.tables[key.name] {
		if strings.EqualFold(t.schema, r.database) {
			return t.withoutSnapshots()
		}
	}
	definitions := c.engines.views[key.name]
	if r.database != c.s.database {
		var rows []row
		rows, c.err = c.s.query(ctx, viewsQuery+"? AND table_name = ? LIMIT 1", r.database, r.name)
		definitions = viewsOf(rows)[key.name]
	}
	for _, definition := range definitions {
		if problem := c.checkView(ctx, r.database, definition); problem != nil {
			return fmt.Errorf("the view %s.%s cannot be used in a consistent read: %w", r.database, r.name, problem)
		}
	}
	return nil
}

// checkView checks a definition, which the server has rewritten without regard to any sql_mode.
func (c *sourceCheck) checkView(ctx context.Context, schema, definition string) error {
	var words []string
	all := tokensOf(definition)
	for i := range all {
		words = append(words, all.keyword(i))
	}
	if found := forbiddenInReads.FindString(strings.Join(words, " ")); found != "" {
		return fmt.Errorf("it contains %s: remove that from the view, or read its tables directly", found)
	}
	return c.checkQuery(ctx, schema, readTerms(definition, ""))
}

// viewsQuery must be followed by a database. It omits the views for which decree's user lacks SHOW VIEW. Those are
// not checked, because rejecting them would reject every ordinary view of such a user.
const viewsQuery = "SELECT table_name, view_definition FROM information_schema.views WHERE view_definition <> '' AND table_schema = "

// viewsOf returns the definitions in the rows of viewsQuery, by upper-case name.
func viewsOf(rows []row) map[string][]string {
	views := map[string][]string{}
	for _, r := range rows {
		name := strings.ToUpper(fmt.Sprint(r[0]))
		views[name] = append(views[name], fmt.Sprint(r[1]))
	}
	return views
}

func (t *nontransactionalTable) withoutSnapshots() error {
	return fmt.Errorf("the table %s.%s (%s) has no snapshots: ALTER TABLE %s.%s ENGINE = InnoDB",
		t.schema, t.name, t.engine, quoteName(t.schema), quoteName(t.name))
}

// tablelessClauses are the parts of a query in which only a subquery can name a table.
var tablelessClauses = wordSet("SELECT WHERE GROUP HAVING ORDER")

// tablesIn returns the names that FROM clauses list, without aliases and columns. inFrom means that terms begin with a table.
func tablesIn(terms []term, inFrom bool) (tables []term) {
	wantTable := inFrom
	inQuery := false // FROM starts a list of tables, unlike in EXTRACT or TRIM
	for i, t := range terms {
		atTable := wantTable
		wantTable = false
		switch word := strings.ToUpper(t.text); {
		case t.kind == groupTerm:
			tables = append(tables, tablesIn(t.inner, atTable && (word == "" || word == "OJ"))...)
		case atTable && t.qualifier == "" && (word == "{" || word == "OJ" && i > 0 && terms[i-1].text == "{"): // ODBC's outer join
			wantTable = true
		case t.kind == nameTerm && atTable && word != "DUAL":
			tables = append(tables, t)
		case t.kind == nameTerm && word == "TABLE" && t.qualifier == "": // MySQL's short form of SELECT * FROM
			wantTable = true
		case t.kind == operatorTerm && word == ";":
			inQuery, inFrom = false, false
		case t.kind != separatorTerm:
		case word != "SELECT" && i > 0 && terms[i-1].kind == separatorTerm && terms[i-1].text == "FOR": // USE INDEX FOR ORDER BY
		case tablelessClauses[word]:
			inQuery, inFrom = inQuery || word == "SELECT", false
		case word == "FROM":
			inFrom, wantTable = inQuery, inQuery
		case word == "," || word == "JOIN" || word == "STRAIGHT_JOIN":
			wantTable = inFrom
		}
	}
	return tables
}

// addCalls adds the names of the functions that terms call, and of their schemas, in upper case.
// It omits the most common built-in functions, which saves most reads a query.
func addCalls(names map[string]bool, terms []term) {
	for _, t := range terms {
		if t.kind != groupTerm {
			continue
		}
		name := strings.ToUpper(t.text)
		if t.qualifier != "" {
			names[name], names[strings.ToUpper(t.qualifier)] = true, true
		} else if name != "" && name != "EXISTS" && !safeFunctions[name] && !choosers[name] && !calculators[name] {
			names[name] = true
		}
		addCalls(names, t.inner)
	}
}

// A routine has its own sql_mode, which decides where its strings end, so these patterns also match in strings and comments.
var (
	routineWord      = regexp.MustCompile(`[\pL\pN_$]+`)
	forbiddenInReads = regexp.MustCompile(`\b(?:(?:FOR|LOCK\s+IN)\s+SHARE|GET_LOCK|INTO\s+(?:OUTFILE|DUMPFILE))\b`)
)

// eachRoutine calls visit for the routines among the upper-case names, until it returns false. visit may add names, and
// may see a routine more than once. The body is empty if decree's user cannot see it.
func eachRoutine(ctx context.Context, s *session, names map[string]bool, visit func(schema, name, body string) bool) error {
	for asked := 0; asked < len(names); {
		asked = len(names)
		var args []any
		for name := range names {
			args = append(args, name)
		}
		list := "(?" + strings.Repeat(", ?", len(args)-1) + ")"
		rows, err := s.query(ctx, "SELECT routine_schema, routine_name, routine_definition FROM information_schema.routines"+
			" WHERE (routine_schema = DATABASE() OR UPPER(routine_schema) IN "+list+") AND UPPER(routine_name) IN "+list, slices.Concat(args, args)...)
		if err != nil {
			return err
		}
		for _, r := range rows {
			var schema, name, body string
			if err := r.scan(&schema, &name, &body); err != nil || !visit(schema, name, body) {
				return err
			}
		}
	}
	return nil
}

// checkRoutine inspects a body in upper case, and adds its words to names.
func checkRoutine(schema, body string, tables nontransactionalTables, names map[string]bool) error {
	if body == "" {
		return errors.New("decree's user cannot see its definition to check it for locking reads: put its query into the statement, or grant SHOW_ROUTINE (MySQL) or SELECT on mysql.proc (MariaDB)")
	}
	if found := forbiddenInReads.FindString(body); found != "" {
		return fmt.Errorf("it contains %s", found)
	}
	words := routineWord.FindAllString(body, -1)
	for _, word := range words {
		names[word] = true
		for _, t := range tables[word] {
			if t.schema == schema || slices.Contains(words, strings.ToUpper(t.schema)) {
				return t.withoutSnapshots()
			}
		}
	}
	return nil
}
