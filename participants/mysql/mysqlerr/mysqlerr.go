// Package mysqlerr says which MySQL and MariaDB errors are retryable and which roll back the whole
// transaction. decree's driver and the decreesql library share it, so that both vote the same way.
// Applications do not need to import it.
//
// No error from XA PREPARE proves a rollback. Callers run XA ROLLBACK to make sure.
package mysqlerr

import (
	"errors"
	"strings"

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

// transient lists the errors from conflicts and interruptions, and says whether each rolls back more than the failed statement.
var transient = map[uint16]struct{ endsTransaction bool }{
	RecordChanged:   {true},
	LockWaitTimeout: {false}, // unless the server runs with innodb_rollback_on_timeout
	1206:            {true},  // ER_LOCK_TABLE_FULL
	Deadlock:        {true},
	1053:            {true},  // ER_SERVER_SHUTDOWN
	1317:            {false}, // ER_QUERY_INTERRUPTED
	XARolledBack:    {true},
	1613:            {true},  // ER_XA_RBTIMEOUT
	1614:            {true},  // ER_XA_RBDEADLOCK
	1637:            {false}, // ER_TOO_MANY_CONCURRENT_TRXS
	1969:            {false}, // MariaDB's ER_STATEMENT_TIMEOUT
	3024:            {false}, // MySQL's ER_QUERY_TIMEOUT
	3197:            {false}, // MySQL's ER_XA_RETRY
	LockNoWait:      {false},
}

// exhausted lists the errors for a lack of disk space, memory, threads or file handles, or for a limit on them that an
// administrator can raise. They are retryable, because they say nothing about the request.
var exhausted = map[uint16]bool{
	3:    true, // EE_WRITE, for example of a temporary file
	5:    true, // EE_OUTOFMEMORY
	20:   true, // EE_DISK_FULL
	23:   true, // EE_OUT_OF_FILERESOURCES
	1004: true, // ER_CANT_CREATE_FILE
	1015: true, // ER_CANT_LOCK
	1016: true, // ER_CANT_OPEN_FILE
	1021: true, // ER_DISK_FULL
	1024: true, // ER_ERROR_ON_READ
	1026: true, // ER_ERROR_ON_WRITE
	1030: true, // ER_GET_ERRNO, with which a storage engine reports an error of the operating system
	1037: true, // ER_OUTOFMEMORY
	1038: true, // ER_OUT_OF_SORTMEMORY
	1040: true, // ER_CON_COUNT_ERROR
	1041: true, // ER_OUT_OF_RESOURCES
	1114: true, // ER_RECORD_FILE_FULL
	1119: true, // ER_STACK_OVERRUN
	1135: true, // ER_CANT_CREATE_THREAD
	1180: true, // ER_ERROR_DURING_COMMIT
	1197: true, // ER_TRANS_CACHE_FULL
	1203: true, // ER_TOO_MANY_USER_CONNECTIONS
	1226: true, // ER_USER_LIMIT_REACHED
	1257: true, // ER_ZLIB_Z_MEM_ERROR
	1436: true, // ER_STACK_OVERRUN_NEED_MORE
	1461: true, // ER_MAX_PREPARED_STMT_COUNT_REACHED
	1598: true, // ER_BINLOG_LOGGING_IMPOSSIBLE
	1705: true, // ER_STMT_CACHE_FULL
	1878: true, // ER_TEMP_FILE_WRITE_FAILURE
	3015: true, // ER_ENGINE_OUT_OF_MEMORY
	3019: true, // ER_INNODB_UNDO_LOG_FULL
	3044: true, // ER_STD_BAD_ALLOC_ERROR
	3170: true, // MySQL's ER_CAPACITY_EXCEEDED
	3675: true, // MySQL's ER_DISK_FULL_NOWAIT
	3884: true, // MySQL's ER_NO_SESSION_TEMP
	3950: true, // MySQL's ER_DA_OOM
	3985: true, // MySQL's ER_MDL_OUT_OF_RESOURCES
}

// exhaustedIfMessageHas lists such errors whose number means something else on the other server.
var exhaustedIfMessageHas = map[uint16]string{
	4081: "memory limit", // MySQL's ER_DA_GLOBAL_CONN_LIMIT
	4082: "memory limit", // MySQL's ER_DA_CONN_LIMIT
	4139: "is full",      // MariaDB's ER_INDEX_FILE_FULL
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
	if words, ok := exhaustedIfMessageHas[e.Number]; ok {
		return strings.Contains(e.Message, words)
	}
	return listed || exhausted[e.Number] || string(e.SQLState[:]) == "40001"
}

// EndsTransaction reports whether the server rolls back the whole transaction when it raises err.
// The caller must not run further statements, because each would be committed automatically.
func EndsTransaction(err error) bool { return transient[Number(err)].endsTransaction }
