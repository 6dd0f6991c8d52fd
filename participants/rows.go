package participants

import "time"

// RowNamer is implemented by participants that know which row a branch locks first. The leader then sends the
// prepares for one row in turn, so that those that wait hold no connection. The participant must honor
// [Branch.LockWaited].
type RowNamer interface {
	// FirstRow returns a row that the branch locks before any other and without which it cannot vote yes, or the
	// zero Row. It is only a hint, because the resource's own locks still decide. It must not perform I/O.
	FirstRow(payload []byte) Row
}

// Row names a row of a participant.
type Row struct {
	// Key is the same for all branches that lock the row.
	Key string
	// MaxWait is how long the leader may hold back the prepare while the row does not change hands. It is less
	// than the lock timeout.
	MaxWait time.Duration
}
