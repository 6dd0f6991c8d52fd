package txn

import "errors"

// Lineage is what the cluster knows about the servers behind a participant. The record is kept until the
// participant's driver or identity changes.
type Lineage struct {
	Record string // opaque driver data of at most MaxLineage bytes; see participants.Lineage
	// Since is a log index. Transactions that had begun by then may have their marker rows in another
	// table, so they are not checked.
	Since uint64
	// Unchecked identifies the last failover or missing commit until the leader has checked all
	// commits, and is 0 otherwise.
	Unchecked uint64
	// Accept is an operator's instruction to use the next server that the driver reaches.
	Accept bool
	// Scope identifies the marker table that Since refers to. It is 0 in the data of releases before 0.4.0.
	Scope uint64
	// Horizon limits the horizon that the database receives, if Scope is set. It advances only while no
	// commit is waiting to be checked, because a missing marker row before the horizon proves nothing.
	Horizon Time
	// Tables describes the marker tables, so that any leader notices a restore in place.
	Tables Tables
	// Refreshed is the log index at which an operator last accepted new contents of the database, or 0.
	Refreshed uint64
}

// Tables is what the leaders have seen of a database's marker tables. It is zero until one has inspected them.
type Tables struct {
	// Server identifies the server and the schema. Storage and Loaded are its values; see participants.Tables.
	Server, Storage, Loaded uint64
	// Seen is a log index. The transactions that were decided by then had prepared before any replacement of the tables.
	Seen uint64
	// Suspected is what Seen was before the last event that may have been the start of a restore, or 0.
	Suspected uint64
	// Replaced is true from the discovery of a restore until an operator resumes the participant.
	Replaced bool
	// Watched means that the leader keeps checking the commits during the pause, because no operator has asked for it.
	Watched bool
}

// Database is equal for the participants that share a record. It is empty if the record names no instance.
func (l Lineage) Database() string { return InstanceOf(l.Record) }

// ErrLineageChanged rejects a change of a lineage whose proposer has not seen the present one.
var ErrLineageChanged = errors.New("the participant's current server changed at the same time; try again")
