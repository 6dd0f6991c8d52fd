package participants

import "context"

// Lineage is one small record about the servers behind a participant, replicated through the
// Raft log. Its content belongs to the driver, which uses it to recognize a promoted standby and
// to refuse the primary that it replaced. The record is kept until the participant's identity
// changes. A Lineage is safe for concurrent use.
type Lineage interface {
	// Load returns the record that was saved last, by any leader, or "". It does not block.
	// accept reports that an operator has told decree to use the next server that it reaches.
	Load() (record string, accept bool)
	// Save replaces the record and clears accept. It blocks until that is replicated, and fails
	// if the present record is not the one given as old. After an error, the record may or may
	// not have been replaced. A record has at most txn.MaxLineage bytes.
	//
	// failover reports that another server has taken over, which may lack recent commits. The
	// leader then calls the participant's [CommitChecker]. From the moment that Load returns
	// the new record, the driver must not begin any work on the previous server.
	Save(ctx context.Context, old, record string, failover bool) error
}

// MaxCheckedCommits is the most branches that one call of CheckCommits receives.
const MaxCheckedCommits = 500

// CommitChecker is implemented by participants that can check whether they still have the commits
// that they acknowledged.
type CommitChecker interface {
	// CheckCommits returns a status for each branch. All belong to one cluster, and their
	// commits were acknowledged earlier, unless [Branch.Undecided] is set. It changes no branch
	// and none of the users' data.
	//
	//   - StatusCommitted: the commit is there.
	//   - StatusPrepared: the server has the prepare but not the commit.
	//   - StatusAborted: the commit is provably not there, and the branch is not prepared.
	//   - StatusUnknown: the proof may have been deleted, or the branch never had one.
	CheckCommits(ctx context.Context, branches []Branch) ([]Status, error)
}

// Tables describes a database's marker tables. A restore in place changes both Storage and Loaded.
type Tables struct {
	// Server names the server, if the other values differ between its replicas.
	Server string
	// Storage changes when the table of marker rows is replaced, and may change when it is only rebuilt.
	Storage uint64
	// Loaded changes when a restore reaches the marker table that no transaction writes to. It is 0 if the database has
	// no sign of that, and a rebuild changes it to nothing but 0.
	Loaded uint64
}

// TableInspector is implemented by a [CommitChecker] whose database can be restored while it is in use.
type TableInspector interface {
	// InspectTables writes nothing, and is cheap enough to run every second. It fails if the table of marker rows is missing.
	InspectTables(ctx context.Context) (Tables, error)
}

// SharedLineage is the [Lineage] that a cluster provides. Participants whose records name the same
// instance (see txn.InstanceOf) use one database, and Save replaces all of their records.
type SharedLineage interface {
	Lineage
	// Others returns the records of all other participants that have one. It does not block.
	Others() []OtherLineage
	// PrimaryState returns the highest state that the database's other participants report.
	PrimaryWitness
}

// OtherLineage is the record of another participant.
type OtherLineage struct {
	Participant, Identity, Record string
}

// PrimaryState is the evidence that a server is the primary. A higher value is stronger evidence.
type PrimaryState uint8

const (
	// PrimaryUnreachable means that the server does not answer.
	PrimaryUnreachable PrimaryState = iota
	// PrimaryBusy means that it could not be asked, because all connections to it are in use.
	PrimaryBusy
	// PrimaryReadOnly means that it rejects writes.
	PrimaryReadOnly
	// PrimaryBlocked means that it cannot commit, because its synchronous standby is missing.
	PrimaryBlocked
	// PrimaryWritable means that it accepts writes.
	PrimaryWritable
	// PrimaryConfirmed means that a synchronous standby has just confirmed one of its writes.
	PrimaryConfirmed
)

// PrimaryWitness is implemented by participants that can examine the server in their [Lineage],
// before another server is allowed to replace it.
type PrimaryWitness interface {
	// PrimaryState returns by the time that ctx ends, and never changes the lineage. If it returns
	// PrimaryConfirmed, the confirmed write was a row with the given key.
	PrimaryState(ctx context.Context, key string) PrimaryState
}

// MovableLineage is the [Lineage] of a database that may be replaced by a copy, as after pg_upgrade, a restore or a
// cut-over to a logical replica. A cluster provides it.
type MovableLineage interface {
	// Expected returns the branches that a complete copy of the marker table has: the newest acknowledged commits,
	// and the prepared branches that may still have to commit. Their Horizon is zero.
	Expected() (committed, owed []Branch)
	// Drain passes the participant's branches that are owed a commit to a function, which may commit them. They are
	// still delivered as usual. Consistent reads that overlap the call fail.
	Drain(commit func([]Branch))
	// Move registers another identity for all names of the database, and aborts their undecided transactions. It
	// blocks until that is replicated. The drivers are then opened again, without a record.
	Move(ctx context.Context, identity string) error
}

// These begin the warnings that a database works, but perhaps not on the server that its operator expects.
const (
	// DSNWarning means that a new connection with the DSN does not reach the server in use.
	DSNWarning = "the DSN "
	// CutOverWarning means that the database lacks what was committed before it was registered.
	CutOverWarning = "the database in use "
)

// ServerFollower is implemented by participants whose DSN may come to lead to another server. It is safe for
// concurrent use.
type ServerFollower interface {
	// FollowDSN finds out where a new connection leads, and moves there if that is safe. It waits for a few seconds
	// at most. It returns an error only if the database is paused until an operator chooses a server.
	FollowDSN(ctx context.Context) error
	// ServerWarning returns a warning that begins with DSNWarning, or "". It does not block.
	ServerWarning() string
	// ChooseServer makes a server that the DSN leads to the primary, whichever commits it lacks. host is the
	// name that the driver's errors give it. If the result is nil, the choice is replicated.
	ChooseServer(ctx context.Context, host string) error
}
