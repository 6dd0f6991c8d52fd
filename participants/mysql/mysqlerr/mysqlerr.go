// Package mysqlerr says which MySQL and MariaDB errors are retryable and which roll back the whole
// transaction. decree's driver and the decreesql library share it, so that both vote the same way.
// Applications do not need to import it.
//
// No error from XA PREPARE proves a rollback. Callers run XA ROLLBACK to make sure.
package mysqlerr

import (
	"errors"

	"github.com/go-sql-driver/mysql"
)

// The error numbers that callers also test for individually.
const (
	RecordChanged   = 1020 // ER_CHECKREAD, under MariaDB's innodb_snapshot_isolation
	LockWaitTimeout = 1205 // ER_LOCK_WAIT_TIMEOUT
	Deadlock        = 1213 // ER_LOCK_DEADLOCK
	XARolledBack    = 1402 // ER_XA_RBROLLBACK
	LockNoWait      = 3572 // ER_LOCK_NOWAIT
)

// transient lists the retryable errors, and says whether each rolls back more than the failed statement.
var transient = map[uint16]struct{ endsTransaction bool }{
	RecordChanged:   {true},
	LockWaitTimeout: {false}, // unless the server runs with innodb_rollback_on_timeout
	1206:            {true},  // ER_LOCK_TABLE_FULL
	Deadlock:        {true},
	1317:            {false}, // ER_QUERY_INTERRUPTED
	XARolledBack:    {true},
	1613:            {true},  // ER_XA_RBTIMEOUT
	1614:            {true},  // ER_XA_RBDEADLOCK
	1637:            {false}, // ER_TOO_MANY_CONCURRENT_TRXS
	1969:            {false}, // MariaDB's ER_STATEMENT_TIMEOUT
	3024:            {false}, // MySQL's ER_QUERY_TIMEOUT
	LockNoWait:      {false},
}

// Number returns the error number of err, or 0 if err did not come from the server.
func Number(err error) uint16 {
	var e *mysql.MySQLError
	if errors.As(err, &e) {
		return e.Number
	}
	return 0
}

// Retryable reports whether the statement that failed with err may succeed in a new transaction. A procedure
// can ask for a retry by signalling SQLSTATE 40001.
func Retryable(err error) bool {
	var e *mysql.MySQLError
	if !errors.As(err, &e) {
		return false
	}
	_, listed := transient[e.Number]
	return listed || string(e.SQLState[:]) == "40001"
}

// EndsTransaction reports whether the server rolls back the whole transaction when it raises err.
// The caller must not run further statements, because each would be committed automatically.
func EndsTransaction(err error) bool { return transient[Number(err)].endsTransaction }
