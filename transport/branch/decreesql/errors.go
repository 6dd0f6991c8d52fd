package decreesql

import (
	"errors"
	"slices"

	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
)

// Error numbers that this package tests for, in addition to those in mysqlerr.
const (
	accessDenied      = 1044 // no access to the database
	unknownDatabase   = 1049
	duplicateEntry    = 1062
	tableAccessDenied = 1142
	noSuchTable       = 1146
	noSavepoints      = 1178 // an engine in the transaction does not support them
	notUndone         = 1196 // the warning of a rollback that leaves writes behind
	savepointGone     = 1305 // the savepoint ended with its transaction
	xaUnknown         = 1397
	xaWrongState      = 1399
	xaOutside         = 1400 // an ordinary transaction is open
	xaDuplicate       = 1440 // the XA id is in use
	xaTimeout         = 1613
	xaDeadlock        = 1614
)

// PostgreSQL's SQLSTATEs that this package tests for.
const (
	inFailedTransaction = "25P02"
	undefinedObject     = "42704" // such as a prepared transaction
)

// sqlState returns the SQLSTATE of an error from pgx or lib/pq, or "".
func sqlState(err error) string {
	var e interface{ SQLState() string }
	if errors.As(err, &e) {
		return e.SQLState()
	}
	return ""
}

// isConflict reports whether err is a deadlock, a lock timeout or a serialization failure.
func isConflict(err error) bool {
	return is(err, mysqlerr.LockWaitTimeout, mysqlerr.Deadlock, xaDeadlock, mysqlerr.LockNoWait) ||
		slices.Contains([]string{"40001", "40P01", "55P03"}, sqlState(err))
}

// is reports whether err is one of these server errors.
func is(err error, numbers ...uint16) bool { return slices.Contains(numbers, mysqlerr.Number(err)) }
