package participants

import "context"

// ResourceChecker is implemented by participants whose resource can respond
// and still be unusable, such as a database that has lost decree's tables.
type ResourceChecker interface {
	// CheckResource returns an error that says what to fix. It changes nothing in
	// the resource, and is cheap enough to run for every status request.
	CheckResource(ctx context.Context) error
}

// ReplicationWarning begins each warning of a [ReplicationChecker]. It distinguishes them from the
// warnings about locks, with which they are reported.
const ReplicationWarning = "replication "

// These begin the warnings of a [ReplicationChecker] that are not about a setting.
const (
	// ReplicationUnchecked says what the driver cannot see. It does not mean that anything is wrong.
	ReplicationUnchecked = ReplicationWarning + "is only partly checked: "
	// ReplicationSuspect reports an event that is known to stop replicas.
	ReplicationSuspect = ReplicationWarning + "may have stopped: "
)

// ReplicationChecker is implemented by participants whose resource can fail over to a replica.
type ReplicationChecker interface {
	// CheckReplication returns a warning, with its fix, for each setting that lets a failover
	// lose commits, and for replicas whose state is unknown. It changes nothing in the resource.
	CheckReplication(ctx context.Context) ([]string, error)
}
