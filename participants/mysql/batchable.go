package mysql

import (
	"slices"
	"strings"

	"github.com/decree-tx/decree/participants/statements"
)

// This file reads the text of statements, tables and routines for the proof in proof.go.

var (
	// safeFunctions are built into all supported servers, so their names never mean a stored function. They neither
	// see nor change the session or the transaction. Each statement has its own NOW().
	safeFunctions = wordSet(`ABS ADDDATE ADDTIME ASCII AVG BIN BIT_AND BIT_COUNT BIT_LENGTH BIT_OR BIT_XOR CAST CEIL CEILING
		CHARACTER_LENGTH CHAR_LENGTH COALESCE CONCAT CONCAT_WS CONV CONVERT CONVERT_TZ COUNT CRC32 CURDATE CURRENT_DATE
		CURRENT_TIME CURRENT_TIMESTAMP CURRENT_USER CURTIME DATE DATEDIFF DATE_ADD DATE_FORMAT DATE_SUB DAY DAYOFMONTH
		DAYOFWEEK DAYOFYEAR ELT EXP EXTRACT FIELD FIND_IN_SET FLOOR FORMAT FROM_BASE64 FROM_DAYS FROM_UNIXTIME GREATEST
		GROUP_CONCAT HEX HOUR IF IFNULL INET6_ATON INET6_NTOA INET_ATON INET_NTOA INSERT INSTR ISNULL JSON_ARRAY
		JSON_ARRAYAGG JSON_ARRAY_APPEND JSON_ARRAY_INSERT JSON_CONTAINS JSON_CONTAINS_PATH JSON_EXTRACT JSON_INSERT
		JSON_KEYS JSON_LENGTH JSON_MERGE_PATCH JSON_MERGE_PRESERVE JSON_OBJECT JSON_OBJECTAGG JSON_QUOTE JSON_REMOVE
		JSON_REPLACE JSON_SEARCH JSON_SET JSON_TYPE JSON_UNQUOTE JSON_VALID JSON_VALUE LAST_DAY LCASE LEAST LEFT LENGTH LN
		LOCALTIME LOCALTIMESTAMP LOCATE LOG LOG10 LOG2 LOWER LPAD LTRIM MAKEDATE MAX MICROSECOND MID MIN MINUTE MONTH NOW
		NULLIF OCTET_LENGTH POSITION POW POWER QUARTER RAND REGEXP_REPLACE REGEXP_SUBSTR REPEAT REPLACE REVERSE RIGHT
		ROUND RPAD RTRIM SECOND SEC_TO_TIME SHA2 SIGN SLEEP SPACE SQRT STRCMP STR_TO_DATE ST_ASTEXT ST_GEOMFROMTEXT ST_X ST_Y
		SUBDATE SUBSTR SUBSTRING SUBSTRING_INDEX SUBTIME SUM SYSDATE TIME TIMEDIFF TIMESTAMP TIMESTAMPADD TIMESTAMPDIFF
		TIME_TO_SEC TO_BASE64 TO_DAYS TRIM TRUNCATE UCASE UNHEX UNIX_TIMESTAMP UPPER UTC_DATE UTC_TIME UTC_TIMESTAMP UUID
		UUID_SHORT WEEK WEEKDAY YEAR`)
	// syntaxWords may precede a parenthesis without calling anything.
	syntaxWords = wordSet(`ALL AND AS BETWEEN BINARY BY CASE CHAR CHECK DECIMAL DEFAULT DISTINCT DIV ELSE EXISTS FROM HAVING IN
		INDEX INTERVAL JOIN KEY LIKE MOD NOT ON OR PARTITION REGEXP RLIKE ROW SELECT THEN UNION USING VALUE VALUES WHEN WHERE XOR`)
	// sizedTypes are the other column types that have a parenthesis.
	sizedTypes = wordSet("BIGINT BIT DATETIME DOUBLE ENUM FLOAT INT MEDIUMINT SET SMALLINT TINYINT VARBINARY VARCHAR VECTOR")
	// sessionFunctions see or change what the members of a batch share. A full-text index lacks uncommitted rows.
	sessionFunctions = wordSet(`CONNECTION_ID FOUND_ROWS GET_LOCK IS_FREE_LOCK IS_USED_LOCK LASTVAL LAST_INSERT_ID MATCH
		PS_CURRENT_THREAD_ID RELEASE_ALL_LOCKS RELEASE_LOCK ROW_COUNT SETVAL`)
)

// tableUse is a table that a statement names.
type tableUse struct {
	relation
	events []string // those of INSERT, UPDATE and DELETE that the statement may cause
}

// mayCascade reports whether the statement may change other tables through their foreign keys.
func (u tableUse) mayCascade() bool {
	return slices.Contains(u.events, "UPDATE") || slices.Contains(u.events, "DELETE")
}

// sqlText is what a statement's text shows. It errs on the side of listing too much.
type sqlText struct {
	tables  []tableUse
	calls   []string     // procedures, and functions that are not in safeFunctions, in upper case
	schemas []string     // those that qualify a call, in upper case
	keyed   *keyedUpdate // nil for any other statement
	trusted bool         // it has "batch": true
}

// unsafeCall returns an obstacle if the statement calls something that none of the servers is known to have built in.
func (t *sqlText) unsafeCall(servers ...*server) string {
	for _, name := range t.calls {
		if len(t.schemas) > 0 || !slices.ContainsFunc(servers, func(s *server) bool { return s.safeFunctions[name] }) {
			return "the call of " + name
		}
	}
	return ""
}

// textObstacle returns why a statement must run alone in any database, or "".
func textObstacle(st statements.Statement) string {
	text, obstacle := readText(st)
	if obstacle != "" || text.trusted {
		return obstacle
	}
	return text.unsafeCall(&mysqlServer, &mariadbServer)
}

// tokens is a text without its comments.
type tokens []statements.Token

func tokensOf(sql string) (all tokens) {
	l := statements.MySQL.Lex(sql)
	for t := l.Next(); t.Kind != statements.End; t = l.Next() {
		all = append(all, t)
	}
	return all
}

func (ts tokens) at(i int) statements.Token {
	if i < 0 || i >= len(ts) {
		return statements.Token{}
	}
	return ts[i]
}

// name returns the token as a name, or "". Double quotes enclose a name under ANSI_QUOTES.
func (ts tokens) name(i int) string {
	switch t := ts.at(i); {
	case t.Kind == statements.Word:
		return t.Text
	case t.Kind == statements.QuotedName, t.Kind == statements.String && t.Text[0] == '"':
		quote := t.Text[:1]
		return strings.ReplaceAll(t.Text[1:len(t.Text)-1], quote+quote, quote)
	}
	return ""
}

// keyword returns the token in upper case if it is a word that could be a keyword, and otherwise "".
func (ts tokens) keyword(i int) string {
	if ts.at(i).Kind != statements.Word || ts.at(i-1).Is(".") {
		return ""
	}
	return strings.ToUpper(ts[i].Text)
}

// dependence returns an obstacle if the token could see or change what the members of a batch share.
func (ts tokens) dependence(i int) string {
	word, next := ts.keyword(i), ts.at(i+1)
	switch {
	case ts[i].Kind == statements.Word && ts[i].Text[0] == '@':
		return "a session variable"
	case next.Is("(") && sessionFunctions[strings.ToUpper(ts.name(i))]:
		return "the function " + strings.ToUpper(ts.name(i))
	case word == "NOWAIT", word == "WAIT" && next.Kind == statements.Number:
		return "the word " + word
	case word == "SKIP" && next.Is("LOCKED"), word == "PREVIOUS" && next.Is("VALUE"):
		return "the words " + word + " " + strings.ToUpper(next.Text)
	}
	return ""
}

// textReader finds the tables and calls of a statement. It rejects the syntax in which it could miss one.
type textReader struct {
	tokens
	text      sqlText
	levels    []nesting // one more than there are open parentheses
	wantTable bool
	joined    bool
}

// nesting is the state of a textReader inside one pair of parentheses.
type nesting struct {
	query    bool     // FROM starts a list of tables, unlike in EXTRACT or TRIM
	inTables bool     // a table follows each comma
	events   []string // what the statement may do to those tables
}

// readText examines a statement without the database. An obstacle makes it run alone in any database.
func readText(st statements.Statement) (text *sqlText, obstacle string) {
	c, err := compile(st.SQL) // It rejects comments, and with them hints and executable comments.
	if err != nil {
		return nil, "the error " + err.Error()
	}
	if c.shares { // keepLocks would raise the isolation level of the other members, which would then take more locks.
		return nil, "its shared locks"
	}
	r := textReader{tokens: tokensOf(st.SQL), text: sqlText{trusted: st.Batch == statements.BatchTrusted}}
	first := nesting{query: true}
	switch verb := r.keyword(0); verb {
	case "INSERT":
		first.events, r.wantTable = []string{verb}, true
	case "REPLACE":
		first.events, r.wantTable = []string{"INSERT", "DELETE"}, true
	case "UPDATE":
		first.events, first.inTables, r.wantTable = []string{verb}, true, true
	case "DELETE":
		first.events = []string{verb}
	case "SELECT", "VALUES":
	case "CALL":
		if r.at(2).Is(".") {
			r.addCall(3)
		} else {
			r.addCall(1)
		}
	default:
		return nil, "the word " + strings.ToUpper(r.at(0).Text)
	}
	r.levels = []nesting{first}
	for i := 1; i < len(r.tokens) && obstacle == ""; i++ {
		if obstacle = r.dependence(i); obstacle == "" {
			i, obstacle = r.read(i)
		}
	}
	if obstacle == "" && r.ignoresErrors() && slices.ContainsFunc(r.text.tables, tableUse.mayCascade) {
		// MariaDB fails a transaction's second cascade to a row that it versions by transaction ID. A member that fails
		// runs alone, but with IGNORE it would skip its row and commit.
		obstacle = "the word IGNORE"
	}
	if obstacle == "" {
		obstacle = r.checkSpaces(st.SQL)
	}
	r.text.keyed = readKeyedUpdate(st.SQL, &r.text)
	return &r.text, obstacle
}

// ignoresErrors reports whether the statement has the modifier IGNORE, which is not the hint IGNORE INDEX.
func (ts tokens) ignoresErrors() bool {
	for i := range ts {
		if ts.keyword(i) == "IGNORE" && !ts.at(i+1).Is("INDEX", "KEY") {
			return true
		}
	}
	return false
}

// read handles the token at i, and returns the last one that it has used.
func (r *textReader) read(i int) (last int, obstacle string) {
	t, word, level := r.tokens[i], r.keyword(i), &r.levels[len(r.levels)-1]
	switch {
	case word == "WITH" && !r.at(i+1).Is("ROLLUP"), word == "TABLE", word == "LATERAL", word == "PORTION", word == "SYSTEM_TIME",
		word == "DELAYED", t.Is("{", `\N`, ":"), word == "FOR" && r.at(i+1).Is("JOIN", "ORDER", "GROUP"),
		word == "USING" && len(r.levels) == 1 && !r.joined, t.Is(")") && len(r.levels) == 1:
		return i, "the syntax " + t.Text
	case t.Is("("):
		r.levels = append(r.levels, nesting{inTables: r.wantTable, events: level.events})
	case t.Is(")"):
		r.levels = r.levels[:len(r.levels)-1]
	case word == "SELECT":
		*level, r.wantTable = nesting{query: true}, false
	case r.wantTable && (word == "LOW_PRIORITY" || word == "HIGH_PRIORITY" || word == "IGNORE" || word == "INTO"):
	case r.wantTable:
		return r.readTable(i, level)
	case word == "FROM" && level.query, word == "JOIN", level.inTables && (word == "STRAIGHT_JOIN" || t.Is(",")):
		level.inTables, r.wantTable, r.joined = true, true, r.joined || word == "JOIN"
	case word == "WHERE", word == "SET", word == "GROUP", word == "HAVING", word == "ORDER", word == "LIMIT", word == "UPDATE":
		level.inTables = false
		if word == "UPDATE" && r.at(i-1).Is("KEY") && len(r.text.tables) > 0 {
			r.text.tables[0].events = []string{"INSERT", "UPDATE"}
		}
	case !r.at(i+1).Is("(") || r.name(i) == "", syntaxWords[word], safeFunctions[word]:
	case word == "DATETIME" && r.at(i-1).Is("AS"), (word == "ANY" || word == "SOME") && r.at(i+2).Is("SELECT"):
	default:
		r.addCall(i)
	}
	return i, ""
}

func (r *textReader) addCall(i int) {
	name := strings.ToUpper(r.name(i))
	if r.at(i - 1).Is(".") {
		r.text.schemas = append(r.text.schemas, strings.ToUpper(r.name(i-2)))
	} else if r.keyword(i) == "" || r.at(i-1).Is("CALL") { // It is not the built-in function of that name.
		r.text.schemas = append(r.text.schemas, "")
	}
	r.text.calls = append(r.text.calls, name)
}

func (r *textReader) readTable(i int, level *nesting) (last int, obstacle string) {
	if r.wantTable = false; r.keyword(i) == "DUAL" {
		return i, ""
	}
	table := relation{name: r.name(i)}
	if r.at(i + 1).Is(".") {
		i += 2
		table = relation{database: table.name, name: r.name(i)}
	}
	if table.name == "" || strings.ContainsAny(table.database+table.name, `\?`) || level.inTables && r.at(i+1).Is("(") {
		return i, "the syntax " + r.at(i).Text
	}
	r.text.tables = append(r.text.tables, tableUse{table, level.events})
	return i, ""
}

// spacedFunctions mean a stored function if a space precedes their parenthesis, unless sql_mode has IGNORE_SPACE.
var spacedFunctions = wordSet(`ADDDATE BIT_AND BIT_OR BIT_XOR CAST COUNT CURDATE CURTIME DATE_ADD DATE_SUB EXTRACT GROUP_CONCAT
	JSON_ARRAYAGG JSON_OBJECTAGG MAX MID MIN NOW POSITION SUBDATE SUBSTR SUBSTRING SUM SYSDATE TRIM`)

// checkSpaces finds the places at which white space, or its absence, changes what a name means.
func (r *textReader) checkSpaces(sql string) string {
	l := statements.MySQL.Lex(sql)
	for i, t := range r.tokens {
		l.Next()
		next := r.at(i + 1)
		switch touches := strings.HasPrefix(l.Rest(), next.Text); {
		case touches && (t.Kind == statements.Word && next.Is("?") || t.Is("?") && next.Kind == statements.Word):
			return "a placeholder that touches a word" // NULL would become part of the name.
		case !touches && next.Is("(") && spacedFunctions[r.keyword(i)]:
			return "the space after " + t.Text
		}
	}
	return ""
}

// tableObstacle examines the output of SHOW CREATE TABLE. The expressions of a table cannot call stored functions.
func tableObstacle(definition string, server *server) string {
	ts, depth, innoDB := tokensOf(definition), 0, false
	if !ts.at(1).Is("TABLE") {
		return "its kind"
	}
	for i, inColumns := 3, true; i < len(ts); i++ {
		switch word := ts.keyword(i); {
		case ts[i].Kind == statements.Unterminated, ts[i].Text[0] == '"' && strings.Contains(ts[i].Text, `\`):
			return "the quotes"
		case ts[i].Is("("):
			depth++
		case ts[i].Is(")"):
			depth--
			inColumns = inColumns && depth > 0
		case word == "VERSIONING":
			return "system versioning"
		case word == "SEQUENCE" && ts.at(i+1).Is("="):
			return "the sequence"
		case word == "ENGINE" && ts.at(i+1).Is("="):
			if innoDB = ts.at(i + 2).Is("InnoDB"); !innoDB {
				return "the engine " + ts.at(i+2).Text
			}
		case !inColumns: // The functions of a partition key are deterministic.
		case ts.dependence(i) != "":
			return ts.dependence(i)
		case word != "" && ts.at(i+1).Is("(") && !syntaxWords[word] && !sizedTypes[word] && !safeFunctions[word] && !server.safeFunctions[word] && word != "SYSTEM_TIME":
			return "the function " + word
		}
	}
	if !innoDB {
		return "the engine (hidden by the sql_mode)"
	}
	return ""
}

// sessionWords show that a trigger or routine changes the session, runs SQL that is computed, or reads server state.
var sessionWords = wordSet("EXECUTE INFORMATION_SCHEMA PERFORMANCE_SCHEMA SAVEPOINT SESSION TEMPORARY")

// bodyObstacle looks for a dependence on the transaction in a trigger or routine that the user vouches for.
func bodyObstacle(body string) string {
	ts, verbs := tokensOf(body), map[string]bool{}
	wrote, inserted := false, false // by a statement that has ended
	for i := range ts {
		word := ts.keyword(i)
		if verbs[word] = true; ts[i].Is(";") {
			inserted = verbs["INSERT"]
			wrote = inserted || verbs["UPDATE"] || verbs["DELETE"] || verbs["REPLACE"]
		}
		switch {
		case sessionWords[word]:
			return "the word " + word
		case word == "ROW_COUNT" && wrote, word == "LAST_INSERT_ID" && inserted: // They refer to the body's own statement.
		case ts.dependence(i) != "":
			return ts.dependence(i)
		}
	}
	return ""
}
