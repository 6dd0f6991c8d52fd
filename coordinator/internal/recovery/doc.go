// Package recovery decides what the marker rows in the databases say about the log, and when the leader looks at its
// participants. It performs no I/O and reads no clock. DESIGN.md has the argument.
//
//   - [Knowledge.Judge] says whether a txid or key has committed, has not, or is unknown.
//   - [Check] finds out whether the log has lost commits.
//   - [Pass] brings those commits back after a restore.
//   - [Schedule] orders both, together with the scans for orphaned branches.
package recovery

import "github.com/decree-tx/decree/fsm/txn"

// Log is the applied state. It may change between two calls.
type Log interface {
	Transaction(id txn.TxID) (*txn.Transaction, bool)
	Cluster() txn.Cluster
}

// lookup returns nil for an unknown txid, and reports whether the log would still have it if it had ever been there.
func lookup(log Log, id txn.TxID) (_ *txn.Transaction, retained bool) {
	if tx, known := log.Transaction(id); known {
		return tx, true
	}
	cluster := log.Cluster() // It is read second, because the transaction may just have expired.
	return nil, id.Time() >= cluster.Expired() && cluster.CheckGroup(id) == nil
}
