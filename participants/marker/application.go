package marker

import (
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// Application describes a branch that an application runs on its own connection.
//
// Its statements pass through database libraries that treat %, ?, $1, :name and
// braces as placeholders, even inside quotes. They contain none of these, and
// a database name that could contain them is encoded in hex. No
// statement returns rows, because some libraries reject those from a command.
type Application struct {
	Branch Branch // must be valid, except that a Template does not use its TxID
	// Identity is the identity of the registered database. If it is set, the
	// branch fails to begin in any other database, where decree could not roll
	// it back once it was prepared.
	Identity string
	// LockTimeout is rounded up to milliseconds on PostgreSQL, and to seconds on MySQL.
	LockTimeout time.Duration
	// Serializable makes a PostgreSQL branch fail to begin at any other isolation level, and
	// take the lock that [Postgres.Witness] looks for.
	Serializable bool
	// A MySQL branch fails to prepare if it has written to a non-transactional table, unless AnyEngine is set or
	// AcceptedTables has every such table, as "name" or "database.name". The server does not say which one it was.
	AnyEngine      bool
	AcceptedTables []string
}

// Template holds the statements of an application's branch in any transaction, with the
// placeholders {txid}, {millis} and {lock}. participants.BranchTemplate describes the fields.
type Template struct {
	Begin, Prepare, Rollback, Discard, Adopt []string
	LockName, XID                            string
}

const (
	wrongDatabase = "this connection does not point at the database that is registered with decree for this participant"
	alreadyUsed   = "decree has aborted this branch, or it was already started"
	weakIsolation = "this decree participant is serializable, so set the isolation level of the block or the connection to serializable"
	strayCommit   = "decree refused a COMMIT inside a transaction block, and rolled the branch back"
	// guardCursor appears in the error `cursor "..." does not exist`. A name has at most 63 bytes.
	guardCursor = "decree branch (do not commit or roll back inside the block)"

	txidNanos = "{millis}000000"
	// postgresPlace is the part of a database's identity after the colon.
	postgresPlace = `concat((pg_control_system()).system_identifier, '/', current_database())`
)

func (a Application) gid() string {
	return GIDPrefix(a.Branch.Cluster) + "{txid}_" + strconv.Itoa(a.Branch.Number)
}

// lockTimeoutIn returns the lock timeout in whole units. Both databases accept 2^30.
func (a Application) lockTimeoutIn(unit time.Duration) int64 {
	return min(int64(math.Ceil(float64(a.LockTimeout)/float64(unit))), 1<<30)
}

// Template returns the branch's statements. All of their effects are local to the
// transaction, so they work through a pooler in transaction mode. isolation must be a
// level in SQL, such as "READ COMMITTED", or empty for the connection's own.
func (p Postgres) Template(a Application, isolation string) Template {
	state := "CASE"
	if _, place, ok := strings.Cut(a.Identity, ":"); ok {
		state += fmt.Sprintf(` WHEN %s <> %s THEN %s`, postgresPlace, postgresText(place), postgresRaise(wrongDatabase))
	}
	if a.Serializable {
		state += fmt.Sprintf(` WHEN NOT %s THEN %s WHEN NOT pg_try_advisory_xact_lock({lock}%s) THEN %s`,
			isSerializable, postgresRaise(weakIsolation), p.serializableMask, postgresRaise(alreadyUsed))
	}
	// Unlike =, texteq keeps the planner from considering an index for this tiny table.
	state += fmt.Sprintf(` WHEN (SELECT horizon FROM %sdecree_fence WHERE texteq(cluster, '%s')) > %s OR NOT pg_try_advisory_xact_lock({lock}) THEN %s ELSE 'prepared' END`,
		p.qualifier, a.Branch.Cluster, txidNanos, postgresRaise(alreadyUsed))
	// A tombstone must not cause a unique violation, which applications take to mean that
	// their own row exists. The outer INSERT only raises the error.
	mark := fmt.Sprintf(`WITH marker AS (INSERT INTO %sdecree_branch (gid, state) VALUES (%s, %s) ON CONFLICT DO NOTHING RETURNING 1)`+
		` INSERT INTO %[1]sdecree_branch SELECT %[4]s WHERE NOT EXISTS (TABLE marker)`, p.qualifier, quote(a.gid()), state, postgresRaise(alreadyUsed))
	return p.template(a, isolation, mark)
}

// postgresRaise returns an expression that fails. Plain SQL cannot raise an error, but the error for an unknown
// setting (42704) quotes its name. Unlike a failing cast, the planner does not evaluate it ahead of time.
func postgresRaise(message string) string { return "current_setting(" + quote(message) + ")" }

// template returns the branch's statements, given the one that writes the marker row.
func (p Postgres) template(a Application, isolation, mark string) Template {
	gid := quote(a.gid())
	var begin []string
	if isolation != "" {
		begin = append(begin, "SET TRANSACTION ISOLATION LEVEL "+isolation)
	}
	return Template{
		Begin: append(begin,
			fmt.Sprintf("SET LOCAL lock_timeout = %d", a.lockTimeoutIn(time.Millisecond)),
			// A COMMIT runs the query of a cursor WITH HOLD, and so fails and rolls back.
			fmt.Sprintf(`DECLARE "%s" CURSOR WITH HOLD FOR SELECT %s`, guardCursor, postgresRaise(strayCommit)),
			mark,
		),
		// CLOSE fails if the transaction was ended, and after a swallowed error, where PREPARE
		// TRANSACTION would roll back silently. synchronous_commit is set last, so that the
		// application cannot lower it again: a failover would lose the branch.
		Prepare:  []string{`CLOSE "` + guardCursor + `"`, "SET LOCAL synchronous_commit = on", "PREPARE TRANSACTION " + gid, "BEGIN READ ONLY"},
		Discard:  []string{"ROLLBACK", "ROLLBACK PREPARED " + gid, "BEGIN READ ONLY"},
		LockName: nameLockPrefix + a.gid(),
	}
}

var plainText = regexp.MustCompile(`^[\w/-]*$`)

// postgresText returns an expression for any text. It prefers a literal, which costs the server less.
func postgresText(text string) string {
	if plainText.MatchString(text) {
		return quote(text)
	}
	return fmt.Sprintf("convert_from(decode('%x', 'hex'), 'UTF8')", text)
}

// quote returns an SQL string literal for text without backslashes.
func quote(text string) string { return "'" + strings.ReplaceAll(text, "'", "''") + "'" }

// Template returns the branch's statements. On MariaDB the first one fails, because a
// session that has prepared a branch there is unusable until it is closed. isolation is
// as for [Postgres.Template].
func (m MySQL) Template(a Application, isolation string) Template {
	// MySQL has no conditional SIGNAL outside stored programs, but its error for an invalid
	// setting (1231) quotes the value. A SET that fails assigns none of its variables.
	raise := func(cases string) string {
		return "SET SESSION completion_type = CASE " + cases + " ELSE @@completion_type END"
	}
	xid := XID{GTRID: "{txid}", BQUAL: a.Branch.XID().BQUAL}.String()
	lock := fmt.Sprintf("CONCAT(CONVERT(X'%x' USING ascii), '{lock}')", MySQLLock(""))

	checks := `WHEN INSTR(@@version, 'MariaDB') THEN 'MariaDB cannot run a decree branch on a pooled connection, because the session is unusable after XA PREPARE. Use MySQL, or let decree run the statements'` +
		` /*!80029 WHEN NOT @@xa_detach_on_prepare THEN 'a decree branch needs xa_detach_on_prepare = ON' */`
	if _, place, ok := strings.Cut(a.Identity, ":"); ok {
		checks += fmt.Sprintf(` WHEN NOT EXISTS (SELECT 1 FROM %sdecree_resource`+
			` WHERE HEX(CONCAT(identity, '/', CONVERT(IFNULL(DATABASE(), '') USING utf8mb4))) = '%X') THEN '%s'`, m.qualifier, place, wrongDatabase)
	}
	checks += fmt.Sprintf(` WHEN EXISTS (SELECT 1 FROM %sdecree_fence WHERE cluster = '%s' AND horizon > %s) OR NOT GET_LOCK(%s, 0) THEN '%s'`,
		m.qualifier, a.Branch.Cluster, txidNanos, lock, alreadyUsed)

	seconds := a.lockTimeoutIn(time.Second)
	settings := `, @decree_owner = CONCAT_WS(' ', CONNECTION_ID(), ` + MySQLStarted + `, ` + lock + `),` +
		fmt.Sprintf(` @decree_lock_wait = IFNULL(@decree_lock_wait, @@innodb_lock_wait_timeout), SESSION innodb_lock_wait_timeout = %d,`, seconds) +
		fmt.Sprintf(` @decree_metadata_wait = IFNULL(@decree_metadata_wait, @@lock_wait_timeout), SESSION lock_wait_timeout = %d`, min(seconds, MySQLMaxMetadataWait))
	const restoreMetadataWait = `SET SESSION lock_wait_timeout = CAST(IFNULL(@decree_metadata_wait, @@lock_wait_timeout) AS UNSIGNED), @decree_metadata_wait = NULL`
	restore := restoreMetadataWait + `, SESSION innodb_lock_wait_timeout = CAST(IFNULL(@decree_lock_wait, @@innodb_lock_wait_timeout) AS UNSIGNED),` +
		` @decree_lock_wait = NULL, @decree_owner = IF(RELEASE_LOCK(` + lock + `), NULL, NULL)`
	if isolation != "" {
		// Older versions of MariaDB lack the variable, and would fail without giving the reason.
		const previous = "IFNULL(@decree_isolation, @@transaction_isolation)"
		settings += ` /*!80000 , @decree_isolation = ` + previous + `, SESSION transaction_isolation = ` + quote(strings.ReplaceAll(isolation, " ", "-")) + ` */`
		restore += `, SESSION transaction_isolation = ` + previous + `, @decree_isolation = NULL`
	}

	// Any idle session can roll back a prepared branch, but a session inside another
	// XA transaction cannot. The second transaction starts only if this session no
	// longer owns the branch, and so protects a branch that is already prepared.
	shield := XID{GTRID: "{txid}", BQUAL: "shield_{lock}"}.String()
	const readOnly = "START TRANSACTION READ ONLY"
	// A tombstone must not cause a duplicate key error, which applications take to mean that
	// their own row exists.
	mark := fmt.Sprintf("INSERT IGNORE INTO %sdecree_branch (gid, state, owner, reason) VALUES (%s, 'prepared', @decree_owner, %s)", m.qualifier, quote(a.gid()), m.database)
	checkMark := raise("WHEN ROW_COUNT() <> 1 THEN " + quote(alreadyUsed))
	t := Template{
		// The checks run before the COMMIT, which releases their locks: a prepared branch must
		// not keep the fence locked.
		Begin:   []string{raise(checks) + settings, "COMMIT", "XA START " + xid, mark, checkMark},
		Prepare: []string{"XA END " + xid, "XA PREPARE " + xid, restore, readOnly},
		// XA ROLLBACK waits for a backup's global read lock. If it timed out, the connection would
		// return to its pool with the branch still open.
		Rollback: []string{
			restoreMetadataWait, "XA END " + xid, "ROLLBACK", "XA START " + shield, "XA ROLLBACK " + xid,
			"XA END " + shield, "XA ROLLBACK " + shield, restore, readOnly,
		},
		Discard:  []string{"ROLLBACK", "XA ROLLBACK " + xid, readOnly},
		LockName: nameLockPrefix + a.gid(),
	}
	if !a.AnyEngine {
		// After such a write, even a rollback to a new savepoint raises a warning.
		check := raise("WHEN @@warning_count THEN " + nontransactionalRefusal(a.AcceptedTables))
		t.Prepare = append([]string{"SAVEPOINT decree", "ROLLBACK TO SAVEPOINT decree", check}, t.Prepare...)
	}
	if isolation == "" {
		// Unlike SET, SELECT INTO locks no rows, unless the session's own level is SERIALIZABLE.
		t.XID, t.Adopt = xid, []string{
			"SELECT CASE " + checks + " END INTO @decree_refusal",
			raise("WHEN @decree_refusal IS NOT NULL THEN @decree_refusal") + settings, mark, checkMark,
		}
	}
	return t
}

// nontransactionalRefusal returns an expression for the reason to refuse a write to a non-transactional table, which is
// @@completion_type if all such tables are accepted. The server's error quotes 200 characters of it.
func nontransactionalRefusal(accepted []string) string {
	reason := func(table string) string {
		return "CONCAT('an abort cannot undo this block''s write to a non-transactional table. Use ENGINE = InnoDB, or let the participant accept nontransactional-table', CHAR(58 USING ascii), " + table + ")"
	}
	if len(accepted) == 0 {
		return reason("'NAME'")
	}
	var names []string
	for _, name := range accepted {
		names = append(names, fmt.Sprintf("'%X'", name))
	}
	const qualified = "CONCAT(table_schema, '.', table_name)"
	const name = "IF(table_schema = DATABASE(), table_name, " + qualified + ")"
	return fmt.Sprintf("IFNULL((SELECT %s FROM information_schema.tables JOIN information_schema.engines USING (engine) WHERE transactions <> 'YES'"+
		" AND table_schema NOT IN ('information_schema', 'performance_schema', 'mysql', 'sys') AND HEX(%s) NOT IN (%s) AND HEX(%s) NOT IN (%[3]s)), @@completion_type)",
		reason("MIN("+name+")"), name, strings.Join(names, ", "), qualified)
}
