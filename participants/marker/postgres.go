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

// PostgresVersion is that of the tables below. A database with a higher one
// belongs to a later release, and an earlier one must leave it alone.
const PostgresVersion = 1

// PostgresSchema is where the tables are unless somebody says otherwise. They are
// always named with their schema: a search_path that changes must not make the
// proof of a commit disappear.
const PostgresSchema = "public"

// Postgres is the SQL around the marker tables in PostgreSQL. It was tried on
// PostgreSQL 15.
type Postgres struct {
	// Tables makes what is missing of the tables, one statement after the other,
	// and brings tables of an earlier version up to date. Run it in one transaction
	// that has run LockTables first.
	Tables []string
	// LockTables keeps others from making the tables at the same time: PostgreSQL's
	// IF NOT EXISTS does not.
	LockTables string
	// Version reads the version of the tables that are there.
	Version string

	// Insert is a branch's first statement in its own transaction. Its arguments
	// are those of [Branch.PostgresArgs]. It fails where the branch must not begin:
	// with one of the errors that [PostgresRefused] knows. It never waits for
	// another copy of the branch, nor for its abort, except in the instant in which
	// such a one commits.
	//
	// It takes two advisory locks, which a prepared transaction keeps until it ends,
	// through a restart of the server. The first, exclusive, is on the branch's
	// name, so that pg_locks tells who is at work on it. The second is on the name
	// with the digest, so that it can be told what the branch that holds the first
	// was prepared with: its row is still invisible. A SERIALIZABLE transaction
	// takes a third lock, which Witness looks for.
	Insert string
	// Witness reads the marker row of a prepared branch: gid, the name's lock. In a
	// SERIALIZABLE transaction, that fails if the branch's reads are out of date. It
	// returns whether the row is visible, which does not matter, and whether the
	// branch holds its third lock.
	Witness string
	// Tombstone is an abort's row: gid, reason, the name's lock, cluster, epoch,
	// txid time. It touches no row where there is one already, where somebody is at
	// work on the branch, or where the fence is closed to the caller: Look tells.
	// Two aborts do not keep each other out.
	Tombstone string
	// Guard is what a branch that only reads asks in the place of Insert: gid,
	// the name's lock, cluster. It answers with whether the lock was free and, as
	// Look does, with row and fence.
	Guard string

	// Holders tells who is at work on a branch: gid, the name's lock, the content's
	// lock. It answers whether the gid is prepared in this database; whether a
	// branch, prepared or not, holds the name; the process that does, 0 where it is
	// prepared or nobody does; whether what holds the name has this content.
	//
	// Ask it before Look and never after, nor in the same transaction: a branch
	// that commits is visible before it lets go.
	Holders string
	// Look reads a branch's row and its cluster's fence: gid, cluster. It answers
	// with state, digest, reason, epoch, horizon, each NULL where there is none.
	Look string
	// End terminates the session that is at work on a branch, none where it is
	// prepared: the name's lock. It answers with the process, and whether it was told.
	End string
	// EndOwn is like End, but spares a session that decree did not open.
	EndOwn string

	// KeepResult stores what a branch answers with, for whoever prepares it again, before the
	// branch is prepared and in a transaction of its own: [Branch.PostgresResultKey], result. It does
	// not wait for the disk: whatever is prepared after it gets there after it.
	KeepResult string
	// HoldResult is run by the branch itself then, and says which of the results that may be
	// stored is its own: the result's lock.
	HoldResult string
	// Result reads the result of a branch that is prepared: [Branch.ResultRange].
	Result string

	// Confirm describes a prepared transaction: gid, the name's lock. It returns no
	// row if there is none, and otherwise the OID of its database,
	// its owner, whether the login can end it (after SET ROLE), the current role,
	// whether it holds the name's lock, which shows that it ran Insert, and whether
	// the server replicates synchronously.
	Confirm string
	// Note records the server's identifier and the 64-bit transaction ID of a prepared
	// branch that may have no marker row: [Branch.PostgresNoteKey], gid.
	Note string
	// NotedStatus reads the status of that transaction: [Branch.PostgresNoteKey]. It
	// returns no row without a note, and otherwise "committed", "aborted", "in
	// progress", or NULL if the server no longer knows.
	NotedStatus string
	// Restored writes the row of [RestoredKey]: the time.
	Restored string
	// RestoredAt reads that time, and returns no row if the table was never restored.
	RestoredAt string

	// States returns the key and state of each row that exists: an array of keys.
	States string
	// Mark writes a row that identifies a primary: its key. It does not wait for standbys.
	Mark string
	// Unmark deletes such a row: its key.
	Unmark string

	// RaiseFence stores what was heard, unless more is stored: cluster, epoch,
	// horizon. It answers with what is stored then. An epoch that is over does not
	// raise the horizon either.
	RaiseFence string
	// Sync inserts a row and Unmark deletes it: [SyncKey]. Once a transaction with both
	// has committed, the synchronous standbys have everything that was visible before it.
	Sync string
	// Forget deletes rows in a range: from, before, limit. It sees only those of
	// branches that have ended. It returns the last key if it reached the limit, and otherwise no row.
	Forget string

	qualifier string // goes before the name of a marker table
	// serializableMask turns the key of the lock on a branch's name into that of its third lock. It depends
	// on the schema, because a witness would not notice a conflict of a branch whose row is in another one.
	serializableMask string
}

// NewPostgres is the SQL for tables in a schema, PostgresSchema where it is empty.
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
	// Materialized, because a planner that is free may end a session first and ask
	// what it holds afterwards.
	end := func(condition string) string {
		return `WITH worker AS MATERIALIZED (SELECT pid FROM pg_locks` + postgresAdvisory +
			` AND classid::bigint << 32 | objid::bigint = $1 AND mode = 'ExclusiveLock' AND pid <> pg_backend_pid()` + condition + `)` +
			` SELECT pid, pg_terminate_backend(pid) FROM worker`
	}
	mask := fmt.Sprintf(" # %d", uint64(postgresLock("serializable\x00"+schema))>>1)
	return Postgres{
		qualifier: in("@"), serializableMask: mask,
		Tables: []string{
			// The key's collation compares bytes, so that ranges over it hold what
			// Horizon says. The digest is what the branch was prepared with.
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

		// The state that must not be null refuses the branch with an error, so that
		// whatever was sent behind it in one batch is not run.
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
		Confirm: `SELECT dbid, pg_get_userbyid(ownerid),` +
			` pg_get_userbyid(ownerid) = current_user OR pg_has_role(session_user, ownerid,` +
			` CASE WHEN current_setting('server_version_num')::int >= 160000 THEN 'SET' ELSE 'MEMBER' END), current_user,` +
			` NOT pg_try_advisory_xact_lock_shared($2), current_setting('synchronous_standby_names') <> ''` +
			` FROM pg_prepared_xact() WHERE gid = $1`,
		// The view has only the low 32 bits of the ID. The rest follows from the ID of
		// this transaction, which is less than 2^31 later.
		Note: in(`INSERT INTO @decree_branch (gid, state, reason) SELECT $1, 'note',` +
			` system_identifier || ' ' || (txid_current() - ((txid_current() - transaction::text::bigint) & 4294967295))` +
			` FROM pg_prepared_xacts, pg_control_system() WHERE gid = $2 ON CONFLICT (gid) DO NOTHING`),
		NotedStatus: in(`SELECT CASE WHEN split_part(reason, ' ', 1) = system_identifier::text` +
			` THEN txid_status(split_part(reason, ' ', 2)::bigint) END FROM @decree_branch, pg_control_system() WHERE gid = $1`),
		Restored:   in(`INSERT INTO @decree_branch (gid, state, reason) VALUES ('` + RestoredKey + `', 'note', $1) ON CONFLICT (gid) DO NOTHING`),
		RestoredAt: in(`SELECT reason FROM @decree_branch WHERE gid = '` + RestoredKey + `'`),

		States: in(`SELECT gid, state FROM @decree_branch WHERE gid = ANY ($1::text[])`),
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
	// postgresTablesLock is any number that nobody else uses.
	postgresTablesLock = "6009914532137"
	// postgresAdvisory picks the advisory locks of this database, whose keys have
	// 64 bits: the other kind, of two keys, has an objsubid of 2.
	postgresAdvisory = ` WHERE locktype = 'advisory' AND objsubid = 1 AND granted` +
		` AND database = (SELECT oid FROM pg_database WHERE datname = current_database())`
)

// PostgresRefused reports whether an error of Postgres.Insert, by its SQLSTATE and
// the table that it names, says that the branch must not begin: it is known
// already, somebody is at work on it, or the fence is closed to it.
func PostgresRefused(sqlstate, table string) bool {
	const notNull, unique = "23502", "23505"
	return (sqlstate == notNull || sqlstate == unique) && table == "decree_branch"
}

// PostgresArgs are the arguments of Postgres.Insert, in order. A digest of zeros
// stands for none. Epoch is that of the leader who asks; nil for a branch that an
// application runs itself, which has no leader and is held against the horizon
// alone.
func (b Branch) PostgresArgs(digest txn.Digest, epoch *int64) []any {
	gid := b.GID()
	return []any{gid, digest[:], nameLock(gid), contentLock(gid, digest), b.Cluster, epoch, int64(b.TxID.Time())}
}

// PostgresLock is the key of the advisory lock on the branch's name.
func (b Branch) PostgresLock() int64 { return nameLock(b.GID()) }

// PostgresContentLock is the key of the advisory lock on the branch's name with
// what it is prepared with.
func (b Branch) PostgresContentLock(digest txn.Digest) int64 { return contentLock(b.GID(), digest) }

// PostgresNoteKey is the key of the row that Postgres.Note writes. It starts with
// the branch's own key, so both are deleted at the same horizon.
func (b Branch) PostgresNoteKey() string { return b.GID() + "_note" }

const nameLockPrefix = "name\x00"

func nameLock(gid string) int64 { return postgresLock(nameLockPrefix + gid) }

func contentLock(gid string, digest txn.Digest) int64 {
	return postgresLock("content\x00" + gid + "\x00" + string(digest[:]))
}

func postgresLock(what string) int64 {
	sum := sha256.Sum256([]byte(what))
	return int64(binary.BigEndian.Uint64(sum[:8])) // any 64 bits will do
}
