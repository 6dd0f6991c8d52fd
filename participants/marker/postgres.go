package marker

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/decree-tx/decree/fsm/txn"
)

// PostgresVersion is the version of the marker tables. Tables with a higher version belong to a
// later release and must not be used.
const PostgresVersion = 1

// PostgresSchema is the default schema of the marker tables. Their names are always qualified, so
// that a change of search_path cannot hide the proof of a commit.
const PostgresSchema = "public"

// Postgres holds the SQL for the marker tables in PostgreSQL.
//
// In the lists of arguments, the name lock is [Branch.PostgresLock], and the content lock is
// [Branch.PostgresContentLock].
type Postgres struct {
	// Tables creates any missing tables and upgrades older ones. Run the statements in order, in
	// one transaction, after LockTables.
	Tables []string
	// LockTables serializes the creation of the tables, because IF NOT EXISTS is not safe against
	// concurrent sessions.
	LockTables string
	// Version returns the version of the existing tables.
	Version string

	// Insert writes the marker row, and is the first statement of a branch's transaction. If the
	// branch must not start, it fails with an error that [PostgresRefused] recognizes. It waits for
	// a duplicate or an abort of the branch only while that is committing. Arguments:
	// [Branch.PostgresArgs].
	//
	// It takes two advisory locks, which a prepared transaction keeps even across a server restart.
	// The name lock is exclusive, so pg_locks shows which session is running the branch. The
	// content lock covers the name and the digest, so other sessions can check the payload while
	// the row is still invisible. A SERIALIZABLE transaction takes a third lock, which Witness
	// looks for.
	Insert string
	// Witness reads the marker row of a prepared branch. In a SERIALIZABLE transaction, that fails
	// if the branch's reads are out of date. It returns whether the row is visible, which does not
	// matter, and whether the branch holds its third lock. Arguments: gid, name lock.
	Witness string
	// Tombstone records an abort. It inserts nothing if a row exists, another transaction holds the
	// branch, or the fence rejects the caller; use Look to find out why. It takes the name lock in
	// shared mode, so concurrent aborts do not exclude each other. Arguments: gid, reason, name
	// lock, cluster, epoch, txid time.
	Tombstone string
	// Guard replaces Insert for a read-only branch. It returns whether the name lock was free,
	// followed by the columns of Look. Arguments: gid, name lock, cluster.
	Guard string

	// Holders returns four columns: whether the gid is prepared in this database, whether a running
	// or prepared branch holds the name lock, the holder's process ID (0 if it is prepared or there
	// is none), and whether the content lock is held. Arguments: gid, name lock, content lock.
	//
	// Run it before Look, in a separate transaction. A committing branch makes its row visible
	// before it releases its locks, so that order cannot miss a commit.
	Holders string
	// Look returns the state, digest and reason of a branch's row, and the epoch and horizon of its
	// cluster's fence. Missing values are NULL. Arguments: gid, cluster.
	Look string
	// End terminates the session that is running a branch, and does nothing if the branch is
	// prepared. It returns the process ID and whether the signal was sent. Argument: name lock.
	End string
	// EndOwn is like End, but spares a session that decree did not open.
	EndOwn string

	// KeepResult stores a branch's result for repeated prepares. It runs in a separate transaction
	// before the branch is prepared. It commits asynchronously, because the later prepare flushes
	// the WAL up to its own record. Arguments: [Branch.PostgresResultKey], result.
	KeepResult string
	// HoldResult then runs in the branch's transaction. Several attempts may have stored results,
	// so it takes a lock that identifies this one. Argument: [Branch.PostgresResultLock].
	HoldResult string
	// Result returns the result of a prepared branch. Arguments: [Branch.ResultRange].
	Result string

	// Confirm describes a prepared transaction, and returns no row if there is none. The columns
	// are the OID of its database, its owner, whether the login can end it (after SET ROLE), the
	// current role, whether it holds the name lock (which shows that it ran Insert), and whether
	// the server replicates synchronously. Arguments: gid, name lock.
	Confirm string
	// ConfirmMarked is a short form of Confirm for several branches. It returns a row for each that is
	// prepared in this database, with its gid, whether the login can end it and it holds the name lock,
	// and whether the server replicates synchronously. Arguments: an array of gids, an array of their
	// name locks, the database's OID.
	ConfirmMarked string
	// Note records the server's identifier and the 64-bit transaction ID of a prepared branch that
	// may have no marker row. Arguments: [Branch.PostgresNoteKey], gid.
	Note string
	// NotedStatus returns the status of that transaction: "committed", "aborted", "in progress", or
	// NULL if the server no longer knows. It returns no row without a note. Argument:
	// [Branch.PostgresNoteKey].
	NotedStatus string
	// Restored writes the row of [RestoredKey]. Argument: the time.
	Restored string
	// Identifiers returns the file number of decree_branch, which a rewrite changes too, and the OID of decree_schema.
	// The latter is NULL if that table is missing.
	Identifiers string
	// RestoredAt reads that time, and returns no row if the table was never restored.
	RestoredAt string

	// States returns the key and state of each row that exists. Argument: an array of keys.
	States string
	// Newest returns the key and state of the marker rows and notes in a key range, in descending
	// order. Arguments: first key, exclusive end key, one more state to include, limit.
	Newest string
	// Mark writes a row that identifies a primary, without waiting for standbys. Argument: the key.
	Mark string
	// Unmark deletes such a row. Argument: the key.
	Unmark string

	// RaiseFence raises the stored epoch and horizon, never lowers either, and returns the stored
	// values. A caller with a stale epoch cannot raise the horizon. Arguments: cluster, epoch,
	// horizon.
	RaiseFence string
	// Sync inserts a row for Unmark to delete. Once a transaction with both has committed, the
	// synchronous standbys have everything that was visible before it. Argument: [SyncKey].
	Sync string
	// Forget deletes the visible rows in a key range, which excludes the marker rows of prepared
	// branches. It returns the last key if it reached the limit, and otherwise no row. Arguments:
	// first key, exclusive end key, limit.
	Forget string

	qualifier string // goes before the name of a marker table
	// serializableMask turns the key of the lock on a branch's name into that of its third lock. It depends
	// on the schema, because a witness would not notice a conflict of a branch whose row is in another one.
	serializableMask string
}

// NewPostgres returns the SQL for marker tables in a schema. An empty schema means PostgresSchema.
func NewPostgres(schema string) (Postgres, error) {
	if schema == "" {
		schema = PostgresSchema
	}
	if !postgresSchema.MatchString(schema) {
		return Postgres{}, errors.New("schema: must be 1 to 63 letters, digits or '_'")
	}
	in := func(sql string) string { return strings.ReplaceAll(sql, "@", `"`+schema+`".`) }
	closed := `EXISTS (SELECT FROM @decree_fence WHERE cluster = $C AND (epoch > $E OR horizon > $T))`
	fence := func(cluster, epoch, at string) string {
		return strings.NewReplacer("$C", cluster, "$E", epoch, "$T", at).Replace(closed)
	}
	// Without MATERIALIZED, the planner could terminate a session before it checks which lock the
	// session holds.
	end := func(condition string) string {
		return `WITH worker AS MATERIALIZED (SELECT pid FROM pg_locks` + postgresAdvisory +
			` AND classid::bigint << 32 | objid::bigint = $1 AND mode = 'ExclusiveLock' AND pid <> pg_backend_pid()` + condition + `)` +
			` SELECT pid, pg_terminate_backend(pid) FROM worker`
	}
	mask := fmt.Sprintf(" # %d", uint64(postgresLock("serializable\x00"+schema))>>1)
	return Postgres{
		qualifier: in("@"), serializableMask: mask,
		Tables: []string{
			// The key has a binary collation, which the ranges from Horizon require. digest
			// identifies the branch's payload.
			in(`CREATE TABLE IF NOT EXISTS @decree_branch (
  gid text COLLATE "C" PRIMARY KEY,
  state text NOT NULL,
  digest bytea,
  reason text,
  created timestamptz NOT NULL DEFAULT now()
)`),
			in(`CREATE TABLE IF NOT EXISTS @decree_fence (
  cluster text COLLATE "C" PRIMARY KEY,
  epoch bigint NOT NULL,
  horizon bigint NOT NULL
)`),
			in(`CREATE TABLE IF NOT EXISTS @decree_schema (
  one boolean PRIMARY KEY CHECK (one),
  version int NOT NULL
)`),
			in(`INSERT INTO @decree_schema (one, version) VALUES (true, 1) ON CONFLICT (one) DO NOTHING`),
		},
		LockTables: `SELECT pg_advisory_xact_lock(` + postgresTablesLock + `)`,
		Version:    in(`SELECT version FROM @decree_schema`),

		// A rejected branch gets a NULL state, which raises an error and so stops the rest of the
		// batch.
		Insert: in(`INSERT INTO @decree_branch (gid, digest, state) VALUES ($1, $2, CASE` +
			` WHEN pg_try_advisory_xact_lock($3) AND pg_try_advisory_xact_lock_shared($4)` +
			` AND CASE WHEN ` + isSerializable + ` THEN pg_try_advisory_xact_lock($3` + mask + `) ELSE true END` +
			` AND NOT ` + fence("$5", "$6", "$7") + ` THEN 'prepared' END)`),
		Witness: in(`SELECT EXISTS (SELECT FROM @decree_branch WHERE gid = $1), NOT pg_try_advisory_xact_lock_shared($2::bigint` + mask + `)`),
		Tombstone: in(`INSERT INTO @decree_branch (gid, state, reason) SELECT $1, 'aborted', $2` +
			` WHERE pg_try_advisory_xact_lock_shared($3) AND NOT ` + fence("$4", "$5", "$6") +
			` ON CONFLICT (gid) DO NOTHING`),
		Guard: in(`SELECT pg_try_advisory_xact_lock_shared($2), b.state, b.digest, b.reason, f.epoch, f.horizon` +
			` FROM (VALUES (1)) one LEFT JOIN @decree_branch b ON b.gid = $1 LEFT JOIN @decree_fence f ON f.cluster = $3`),

		Holders: `SELECT EXISTS (SELECT FROM pg_prepared_xacts WHERE gid = $1 AND database = current_database()),` +
			` count(*) FILTER (WHERE l.key = $2) > 0, coalesce(max(l.pid) FILTER (WHERE l.key = $2), 0),` +
			` count(*) FILTER (WHERE l.key = $3) > 0` +
			` FROM (SELECT pid, mode, classid::bigint << 32 | objid::bigint AS key FROM pg_locks` + postgresAdvisory + `) l` +
			` WHERE l.key = $2 AND l.mode = 'ExclusiveLock' OR l.key = $3`,
		Look: in(`SELECT b.state, b.digest, b.reason, f.epoch, f.horizon` +
			` FROM (VALUES (1)) one LEFT JOIN @decree_branch b ON b.gid = $1 LEFT JOIN @decree_fence f ON f.cluster = $2`),
		End:    end(""),
		EndOwn: end(` AND pid IN (SELECT pid FROM pg_stat_activity WHERE application_name = current_setting('application_name'))`),

		KeepResult: in(`INSERT INTO @decree_branch (gid, state, reason) SELECT $1, 'result', $2` +
			` WHERE set_config('synchronous_commit', 'off', true) = 'off' ON CONFLICT (gid) DO NOTHING`),
		HoldResult: `SELECT pg_advisory_xact_lock_shared($1)`,
		Result: in(`SELECT reason FROM @decree_branch WHERE gid > $1 AND gid < $2 AND split_part(gid, '_', 6)::bigint IN` +
			` (SELECT classid::bigint << 32 | objid::bigint FROM pg_locks` + postgresAdvisory + `)`),

		// The joins of the view pg_prepared_xacts cost more than the rest of this query.
		Confirm: `SELECT dbid, pg_get_userbyid(ownerid), ` + mayEndPrepared + `, current_user,` +
			` NOT pg_try_advisory_xact_lock_shared($2), current_setting('synchronous_standby_names') <> ''` +
			` FROM pg_prepared_xact() WHERE gid = $1`,
		// With = ANY, a plan for the actual array would look cheaper, and the server would plan every call.
		ConfirmMarked: `SELECT gid, ` + mayEndPrepared + ` AND NOT pg_try_advisory_xact_lock_shared(($2::bigint[])[array_position($1::text[], gid)]),` +
			` current_setting('synchronous_standby_names') <> '' FROM pg_prepared_xact() WHERE dbid = $3 AND array_position($1::text[], gid) > 0`,
		// The view has only the low 32 bits of the ID. The rest follows from the ID of
		// this transaction, which is less than 2^31 later.
		Note: in(`INSERT INTO @decree_branch (gid, state, reason) SELECT $1, 'note',` +
			` system_identifier || ' ' || (txid_current() - ((txid_current() - transaction::text::bigint) & 4294967295))` +
			` FROM pg_prepared_xacts, pg_control_system() WHERE gid = $2 ON CONFLICT (gid) DO NOTHING`),
		NotedStatus: in(`SELECT CASE WHEN split_part(reason, ' ', 1) = system_identifier::text` +
			` THEN txid_status(split_part(reason, ' ', 2)::bigint) END FROM @decree_branch, pg_control_system() WHERE gid = $1`),
		Restored:    in(`INSERT INTO @decree_branch (gid, state, reason) VALUES ('` + RestoredKey + `', 'note', $1) ON CONFLICT (gid) DO NOTHING`),
		Identifiers: in(`SELECT pg_relation_filenode('@decree_branch'), to_regclass('@decree_schema')::oid`),
		RestoredAt:  in(`SELECT reason FROM @decree_branch WHERE gid = '` + RestoredKey + `'`),

		States: in(`SELECT gid, state FROM @decree_branch WHERE gid = ANY ($1::text[])`),
		Newest: in(`SELECT gid, state FROM @decree_branch WHERE gid >= $1 AND gid < $2 AND state IN ('prepared', 'note', $3) ORDER BY gid DESC LIMIT $4`),
		Mark: in(`INSERT INTO @decree_branch (gid, state) SELECT $1, 'note'` +
			` WHERE set_config('synchronous_commit', 'local', true) = 'local' ON CONFLICT (gid) DO NOTHING`),
		Unmark: in(`DELETE FROM @decree_branch WHERE gid = $1`),

		RaiseFence: in(`INSERT INTO @decree_fence AS f (cluster, epoch, horizon) VALUES ($1, $2, $3)` +
			` ON CONFLICT (cluster) DO UPDATE SET epoch = greatest(f.epoch, excluded.epoch),` +
			` horizon = CASE WHEN excluded.epoch >= f.epoch THEN greatest(f.horizon, excluded.horizon) ELSE f.horizon END` +
			` RETURNING epoch, horizon`),
		Sync: in(`INSERT INTO @decree_branch (gid, state) VALUES ($1, 'note')`),
		// With IN instead of an array, the planner can choose a join that reads the whole table.
		Forget: in(`WITH deleted AS (DELETE FROM @decree_branch WHERE gid = ANY (ARRAY (SELECT gid FROM @decree_branch` +
			` WHERE gid >= $1 AND gid < $2 ORDER BY gid LIMIT $3)) RETURNING gid) SELECT max(gid) FROM deleted HAVING count(*) = $3`),
	}, nil
}

var postgresSchema = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]{0,62}$`)

const (
	isSerializable = `current_setting('transaction_isolation') = 'serializable'`
	// mayEndPrepared is true for a row of pg_prepared_xact() that the login can end, if necessary after SET ROLE.
	mayEndPrepared = `(pg_get_userbyid(ownerid) = current_user OR pg_has_role(session_user, ownerid,` +
		` CASE WHEN current_setting('server_version_num')::int >= 160000 THEN 'SET' ELSE 'MEMBER' END))`
	// postgresTablesLock is an arbitrary key that other applications are unlikely to use.
	postgresTablesLock = "6009914532137"
	// postgresAdvisory selects this database's advisory locks with one 64-bit key. Those with two
	// 32-bit keys have objsubid 2.
	postgresAdvisory = ` WHERE locktype = 'advisory' AND objsubid = 1 AND granted` +
		` AND database = (SELECT oid FROM pg_database WHERE datname = current_database())`
)

// PostgresRefused reports whether an error from Postgres.Insert means that the branch must not
// start, given the error's SQLSTATE and table. That happens if the branch already has a row,
// another transaction holds it, or the fence rejects it.
func PostgresRefused(sqlstate, table string) bool {
	const notNull, unique = "23502", "23505"
	return (sqlstate == notNull || sqlstate == unique) && table == "decree_branch"
}

// PostgresArgs returns the arguments of Postgres.Insert. A zero digest means that there is none.
// epoch is the calling leader's. It is nil for a branch that an application runs, which is checked
// only against the horizon.
func (b Branch) PostgresArgs(digest txn.Digest, epoch *int64) []any {
	gid := b.GID()
	return []any{gid, digest[:], nameLock(gid), contentLock(gid, digest), b.Cluster, epoch, int64(b.TxID.Time())}
}

// PostgresLock is the key of the advisory lock on the branch's name.
func (b Branch) PostgresLock() int64 { return nameLock(b.GID()) }

// PostgresContentLock is the key of the advisory lock on the branch's name and payload digest.
func (b Branch) PostgresContentLock(digest txn.Digest) int64 { return contentLock(b.GID(), digest) }

// PostgresNoteKey is the key of the row that Postgres.Note writes. It starts with
// the branch's own key, so both are deleted at the same horizon.
func (b Branch) PostgresNoteKey() string { return b.GID() + NoteSuffix }

// NoteSuffix follows the GID in the key of a note.
const NoteSuffix = "_note"

const nameLockPrefix = "name\x00"

func nameLock(gid string) int64 { return postgresLock(nameLockPrefix + gid) }

func contentLock(gid string, digest txn.Digest) int64 {
	return postgresLock("content\x00" + gid + "\x00" + string(digest[:]))
}

func postgresLock(what string) int64 {
	sum := sha256.Sum256([]byte(what))
	return int64(binary.BigEndian.Uint64(sum[:8])) // any 64 bits will do
}
