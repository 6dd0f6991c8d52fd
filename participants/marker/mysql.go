package marker

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

// MySQLVersion is the version of the marker tables. Tables with a higher version belong to a later
// release and must not be used.
const MySQLVersion = 1

// MySQL holds the SQL for the marker tables in MariaDB and MySQL. The statements use question marks
// as placeholders. Those that a branch runs work at any isolation level, and the others assume READ COMMITTED.
type MySQL struct {
	// Tables creates any missing tables. Run the statements in order.
	Tables []string

	// Insert writes the marker row. It is the first statement of a branch's XA transaction, and the
	// caller must have checked Fence. Error 1062 means that the branch has already committed or
	// aborted, and 1205 that another session is running it. Arguments: gid, digest, owner.
	Insert string
	// InsertHere is like Insert, but inserts nothing if a proxy has switched to another session.
	// Arguments: gid, digest, owner, the owner's Connection.
	InsertHere string
	// CheckFence stores in a user variable whether the fence admits a branch. Arguments: cluster,
	// epoch, txid time.
	//
	// It must run in autocommit mode, just before the branch starts. Inside the branch, it would start
	// the snapshot too early, or keep the fence row locked while the branch is prepared. The next leader
	// must raise the fence before it ends the branch, so the two would deadlock.
	CheckFence string
	// InsertOpen is like Insert, but follows CheckFence. If the fence has rejected the branch, the
	// state is NULL and the insert fails with error 1048. Arguments: gid, digest in hex, owner.
	InsertOpen string
	// Guard checks whether a read-only branch, which inserts no row, may run. It returns two
	// columns that are 0 or 1: whether the branch has a row, and whether the fence rejects it.
	// Arguments: gid, cluster, epoch, txid time.
	Guard string
	// Among returns a query for those of n keys that have a row, omitting rows that belong to
	// another database. See Look for the isolation level.
	Among func(n int) string
	// States returns a query for the gid and state of the rows with n keys.
	States func(n int) string
	// Newest returns the key and state of the marker rows in a key range, in descending
	// order. Arguments: first key, exclusive end key, one more state to include, limit.
	Newest string
	// Mark writes a row by which decree recognizes a server after a failover. Look reads it.
	// Argument: the key.
	Mark string
	// Tombstone records an abort. Arguments: gid, reason.
	Tombstone string
	// Restored writes the row of [RestoredKey]. Look reads it. Argument: the time.
	Restored string
	// Free fails with error 3572 if the branch has an uncommitted row, and otherwise does nothing.
	// It is for MySQL, where the lock timeout cannot be zero. Argument: gid.
	Free string
	// Look returns a row's state, digest, owner and reason. The row of a running or prepared branch
	// is visible only at READ UNCOMMITTED. Argument: gid.
	Look string
	// LookOwner is Look with one more column, which is 1 if the owner's lock is free.
	LookOwner string

	// Times returns when decree_branch was created or rebuilt, and when decree_resource was last written, in Unix seconds. The
	// second is NULL after a rebuild or a restart.
	Times string

	// KeepResult stores one part of a branch's result for repeated prepares. It runs in the
	// branch's transaction. Arguments: [Branch.MySQLResultKey], the part.
	KeepResult string
	// Result returns the parts in order. While the branch is prepared, they are visible only at
	// READ UNCOMMITTED. Arguments: [Branch.ResultRange].
	Result string

	// Fence returns a cluster's stored epoch and horizon, or no row if there are none. Argument:
	// cluster.
	Fence string
	// RaiseFence raises the stored epoch and horizon, and never lowers either. Arguments: cluster,
	// epoch, horizon.
	RaiseFence string
	// Forgettable lists the keys of the committed rows in a range, which belong to finished
	// branches. Arguments: first key, exclusive end key, limit.
	Forgettable string
	// Forget deletes one row. A DELETE of many rows could scan other rows too, and wait for those
	// of prepared branches. Argument: gid.
	Forget string

	// Identify stores the database's identity unless it has one. Arguments: a new UUID,
	// MySQLVersion.
	Identify string
	// Identity returns that identity, the tables' version, and the connection's current database.
	Identity string

	qualifier string // goes before the name of a marker table
	database  string // the expression for the reason of a marker row
}

// The states of a marker row.
const (
	Prepared = "prepared" // proves a commit once the row is visible
	Aborted  = "aborted"  // the tombstone
)

var mysqlSchema = regexp.MustCompile(`^[A-Za-z0-9_$-]{1,64}$`)

// NewMySQL returns the SQL for marker tables in a schema. An empty schema means the connection's
// current database.
func NewMySQL(schema string) (MySQL, error) {
	at := ""
	if schema != "" {
		if !mysqlSchema.MatchString(schema) {
			return MySQL{}, errors.New("schema: must be 1 to 64 letters, digits, '_', '$' or '-'")
		}
		at = "`" + schema + "`."
	}
	in := func(sql string) string { return strings.ReplaceAll(sql, "@", at) }
	// Several databases of a server can share a schema, so its marker rows name their database.
	// In a user's session, MariaDB's EMPTY_STRING_IS_NULL can turn the literal '' into NULL.
	database, ours := "SPACE(0)", ""
	if schema != "" {
		database, ours = "IFNULL(DATABASE(), SPACE(0))", " AND (state <> 'prepared' OR reason IN ('', DATABASE()))"
	}
	table := " FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = "
	if schema != "" {
		table = strings.Replace(table, "DATABASE()", "'"+schema+"'", 1)
	}
	return MySQL{
		qualifier: at,
		database:  database,
		Tables: []string{
			// The key has a binary collation, which the ranges from Horizon require. digest
			// identifies the branch's payload, and owner is the session that ran it (see
			// MySQLOwner).
			in(`CREATE TABLE IF NOT EXISTS @decree_branch (
  gid VARCHAR(128) CHARACTER SET ascii COLLATE ascii_bin NOT NULL PRIMARY KEY,
  state VARCHAR(8) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  digest BINARY(32) NULL,
  owner VARCHAR(96) CHARACTER SET ascii COLLATE ascii_bin NOT NULL DEFAULT '',
  reason VARCHAR(512) CHARACTER SET utf8mb4 NOT NULL DEFAULT '',
  created TIMESTAMP(3) NOT NULL DEFAULT CURRENT_TIMESTAMP(3)
) ENGINE=InnoDB COMMENT='decree: what became of each branch'`),
			in(`CREATE TABLE IF NOT EXISTS @decree_fence (
  cluster VARCHAR(48) CHARACTER SET ascii COLLATE ascii_bin NOT NULL PRIMARY KEY,
  epoch BIGINT UNSIGNED NOT NULL,
  horizon BIGINT NOT NULL
) ENGINE=InnoDB COMMENT='decree: the highest epoch and horizon heard of'`),
			in(`CREATE TABLE IF NOT EXISTS @decree_resource (
  one TINYINT NOT NULL PRIMARY KEY CHECK (one = 1),
  identity CHAR(36) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  version INT NOT NULL
) ENGINE=InnoDB COMMENT='decree: the name of this database, and the version of these tables'`),
		},
		Insert:     in(`INSERT INTO @decree_branch (gid, state, digest, owner) VALUES (?, 'prepared', ?, ?)`),
		InsertHere: in(`INSERT INTO @decree_branch (gid, state, digest, owner) SELECT ?, 'prepared', ?, ? FROM DUAL WHERE CONNECTION_ID() = ?`),
		CheckFence: in(`SELECT IF(COUNT(*), NULL, 'prepared') FROM @decree_fence WHERE cluster = ? AND (epoch > ? OR horizon > ?)`) + ` INTO @decree_state`,
		InsertOpen: in(`INSERT INTO @decree_branch (gid, digest, owner, reason, state) VALUES (?, UNHEX(?), ?, `+database) + `, @decree_state)`,
		Guard: in(`SELECT EXISTS (SELECT 1 FROM @decree_branch WHERE gid = ?),` +
			` EXISTS (SELECT 1 FROM @decree_fence WHERE cluster = ? AND (epoch > ? OR horizon > ?))`),
		Tombstone: in(`INSERT INTO @decree_branch (gid, state, reason) VALUES (?, 'aborted', ?)`),
		Restored:  in(`INSERT IGNORE INTO @decree_branch (gid, state, reason) VALUES ('` + RestoredKey + `', 'note', ?)`),
		Free:      in(`DO (SELECT COUNT(*) FROM @decree_branch WHERE gid = ? FOR SHARE NOWAIT)`),
		Look:      in(`SELECT state, digest, owner, reason FROM @decree_branch WHERE gid = ?`),
		LookOwner: in(`SELECT state, digest, owner, reason,` +
			` IF(INSTR(owner, 'decree:'), IS_FREE_LOCK(SUBSTRING(owner, INSTR(owner, 'decree:'), 64)), 0) FROM @decree_branch WHERE gid = ?`),
		// MySQL would otherwise cache the second time for a day.
		Times: "SET @decree_unused = NULL /*!80000 , SESSION information_schema_stats_expiry = 0 */;\n" +
			"SELECT (SELECT UNIX_TIMESTAMP(create_time)" + table + "'decree_branch'), (SELECT UNIX_TIMESTAMP(update_time)" + table + "'decree_resource')",
		KeepResult:  in(`INSERT INTO @decree_branch (gid, state, reason) VALUES (?, 'result', ?)`),
		Result:      in(`SELECT reason FROM @decree_branch WHERE gid > ? AND gid < ? ORDER BY gid`),
		Fence:       in(`SELECT epoch, horizon FROM @decree_fence WHERE cluster = ?`),
		RaiseFence:  in(`INSERT INTO @decree_fence (cluster, epoch, horizon) VALUES (?, ?, ?) ON DUPLICATE KEY UPDATE epoch = GREATEST(epoch, VALUES(epoch)), horizon = GREATEST(horizon, VALUES(horizon))`),
		Forgettable: in(`SELECT gid FROM @decree_branch WHERE gid >= ? AND gid < ?` + ours + ` ORDER BY gid LIMIT ?`),
		Among:       func(n int) string { return in(`SELECT gid FROM @decree_branch WHERE gid IN `) + keys(n) + ours },
		States:      func(n int) string { return in(`SELECT gid, state FROM @decree_branch WHERE gid IN `) + keys(n) },
		Newest:      in(`SELECT gid, state FROM @decree_branch WHERE gid >= ? AND gid < ? AND state IN ('prepared', ?)` + ours + ` ORDER BY gid DESC LIMIT ?`),
		Mark:        in(`INSERT INTO @decree_branch (gid, state) VALUES (?, 'note')`),
		Forget:      in(`DELETE FROM @decree_branch WHERE gid = ?`),
		Identify:    in(`INSERT IGNORE INTO @decree_resource (one, identity, version) VALUES (1, ?, ?)`),
		Identity:    in(`SELECT identity, version, DATABASE() FROM @decree_resource`),
	}, nil
}

// Script returns Tables as one script, for an administrator to run.
func (m MySQL) Script() string { return strings.Join(m.Tables, ";\n") + ";" }

func keys(n int) string { return "(?" + strings.Repeat(", ?", n-1) + ")" }

// MySQLOwner identifies the session that prepared a branch. On MariaDB, no other session can end
// the branch until this one disconnects. On MySQL, that applies only until XA PREPARE returns.
type MySQLOwner struct {
	// Connection is the session's CONNECTION_ID(). A restarted server reuses these IDs.
	Connection uint64
	// Started is the server's start time in Unix seconds, by its own clock. If the server reports a
	// different one later, the session no longer exists.
	Started int64
	// Lock is the name of a lock that the session took with GET_LOCK, and holds at least as long as
	// the branch is attached to it. The name is unique, so IS_USED_LOCK(Lock) returns the
	// connection to kill, or NULL.
	Lock string
	// Keeps is true for a MySQL session with xa_detach_on_prepare = OFF, whose prepared branch
	// stays attached as on MariaDB.
	Keeps bool
}

// MySQLStarted is an SQL expression for the server's start time. Both of its terms derive from the
// statement's start time, so the value is constant while the server runs. MariaDB executes the
// first of the two comments, and MySQL the second.
const MySQLStarted = `CAST(UNIX_TIMESTAMP() - (SELECT variable_value FROM /*M! information_schema.global_status */ /*!80000 performance_schema.global_status */` +
	` WHERE variable_name = 'UPTIME') AS SIGNED)`

// MySQLMaxMetadataWait is the highest lock_wait_timeout that the servers accept, in seconds.
const MySQLMaxMetadataWait = 365 * 24 * 60 * 60

// MySQLClaim takes the named lock that is its argument. It returns the owner's Connection and
// Started, and 1 if it got the lock.
const MySQLClaim = `SELECT CONNECTION_ID(), ` + MySQLStarted + `, GET_LOCK(?, 0)`

// MySQLLock returns the name of a session's lock. The UUID must be new.
func MySQLLock(uuid string) string { return "decree:" + uuid }

// keeps is the suffix that encodes MySQLOwner.Keeps.
const keeps = " keeps"

// String encodes the owner for a marker row.
func (o MySQLOwner) String() string {
	s := fmt.Sprintf("%d %d %s", o.Connection, o.Started, o.Lock)
	if o.Keeps {
		s += keeps
	}
	return s
}

// ParseMySQLOwner decodes the result of [MySQLOwner.String], and reports whether s is valid.
func ParseMySQLOwner(s string) (MySQLOwner, bool) {
	s, kept := strings.CutSuffix(s, keeps)
	parts := strings.Split(s, " ")
	if len(parts) != 3 || !strings.HasPrefix(parts[2], MySQLLock("")) {
		return MySQLOwner{}, false
	}
	connection, err1 := strconv.ParseUint(parts[0], 10, 64)
	started, err2 := strconv.ParseInt(parts[1], 10, 64)
	return MySQLOwner{Connection: connection, Started: started, Lock: parts[2], Keeps: kept}, err1 == nil && err2 == nil
}
