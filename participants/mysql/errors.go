package mysql

import (
	"errors"
	"strings"

	"github.com/go-sql-driver/mysql"

	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
)

// These are the server errors that the driver handles specially.
const (
	errReadOnlyTable  = 1036 // ER_OPEN_AS_READONLY
	errReadOnlyMode   = 1836 // ER_READ_ONLY_MODE
	errReadOnlyEngine = 1874 // ER_INNODB_READ_ONLY
	errReadOnlySchema = 3989 // ER_SCHEMA_READ_ONLY
	errTableDenied    = 1142 // ER_TABLEACCESS_DENIED_ERROR

	errWrongPassword  = 1045 // ER_ACCESS_DENIED_ERROR
	errLoginDenied    = 1698 // ER_ACCESS_DENIED_NO_PASSWORD_ERROR
	errBlockedMySQL   = 3955 // because of FAILED_LOGIN_ATTEMPTS
	errBlockedMariaDB = 4150 // ER_USER_IS_BLOCKED, because of max_password_errors

	errManyConnections = 1040 // ER_CON_COUNT_ERROR
	errNull            = 1048 // ER_BAD_NULL_ERROR; for a marker row, the fence rejected the branch
	errDuplicateKey    = 1062 // ER_DUP_ENTRY
	errNoSuchThread    = 1094 // ER_NO_SUCH_THREAD
	errKillDenied      = 1095 // ER_KILL_DENIED_ERROR
	errNoSuchDatabase  = 1049 // ER_BAD_DB_ERROR
	errNoSuchTable     = 1146 // ER_NO_SUCH_TABLE
	errNoSavepoint     = 1178 // ER_CHECK_NOT_IMPLEMENTED
	errUserConnections = 1203 // ER_TOO_MANY_USER_CONNECTIONS
	errUserLimit       = 1226 // ER_USER_LIMIT_REACHED
	errDenied          = 1227 // ER_SPECIFIC_ACCESS_DENIED_ERROR
	errWrongValue      = 1231 // ER_WRONG_VALUE_FOR_VAR
	errManyRows        = 1242 // ER_SUBQUERY_NO_1_ROW
	errPrevented       = 1290 // ER_OPTION_PREVENTS_STATEMENT, from a read-only server
	errUnknownXID      = 1397 // ER_XAER_NOTA
	errXAState         = 1399 // ER_XAER_RMFAIL
	errXARights        = 1401 // ER_XAER_RMERR, MySQL's answer to XA RECOVER without XA_RECOVER_ADMIN
	errDuplicateXID    = 1440 // ER_XAER_DUPID
	errSignal          = 1644 // ER_SIGNAL_EXCEPTION
	errOutOfRange      = 1690 // ER_DATA_OUT_OF_RANGE
	errReadOnlyTx      = 1792 // ER_CANT_EXECUTE_IN_READ_ONLY_TRANSACTION

	errDatabaseDenied = 1044 // ER_DBACCESS_DENIED_ERROR
	errColumnDenied   = 1143 // ER_COLUMNACCESS_DENIED_ERROR
	errRoutineDenied  = 1370 // ER_PROCACCESS_DENIED_ERROR
	errInvalidRole    = 1959 // ER_INVALID_ROLE of MariaDB
	errRoleNotGranted = 3530 // ER_ROLE_NOT_GRANTED of MySQL

	errTableChanged = 1412 // ER_TABLE_DEF_CHANGED, after the snapshot was taken
	errReprepare    = 1615 // ER_NEED_REPREPARE
	errKilled       = 1927 // ER_CONNECTION_KILLED of MariaDB

	connectionFailure = "08S01" // the SQLSTATE of a shutdown and of network errors

	errNotUndone = "1196" // ER_WARNING_NOT_COMPLETE_ROLLBACK, a warning
)

// atConnectionLimit reports whether the server refused a connection because too many are open.
func atConnectionLimit(err error) bool {
	number := mysqlerr.Number(err)
	return number == errManyConnections || number == errUserConnections ||
		number == errUserLimit && strings.Contains(err.Error(), "max_user_connections")
}

// isDenied reports whether the session lacked a privilege. A new session may have it, because default roles and global
// privileges take effect at login.
func isDenied(err error) bool {
	switch mysqlerr.Number(err) {
	case errDatabaseDenied, errTableDenied, errColumnDenied, errDenied, errRoutineDenied:
		return true
	}
	return lostRole(err)
}

// lostRole reports whether a session's setup failed because the role from its login was revoked.
func lostRole(err error) bool {
	return mysqlerr.Number(err) == errInvalidRole || mysqlerr.Number(err) == errRoleNotGranted
}

// isReadOnly reports whether a read-only server refused a write, or failed the guard before the
// end of a branch.
func isReadOnly(err error) bool {
	number := mysqlerr.Number(err)
	return number == errPrevented && strings.Contains(err.Error(), "read-only") ||
		number == errWrongValue && strings.Contains(err.Error(), "'autocommit'")
}

// kinds has short descriptions of common errors, which precede the server's message in the reason
// for a no vote.
var kinds = map[uint16]string{
	errDuplicateKey:          "duplicate key",
	mysqlerr.LockWaitTimeout: "lock timeout",
	mysqlerr.Deadlock:        "deadlock",
	errXAState:               "not allowed in a branch",
}

// isRetryable reports whether a statement that the server has refused may succeed in a new transaction. That includes
// one whose table a migration has replaced meanwhile.
func isRetryable(err error) bool {
	number := mysqlerr.Number(err)
	return mysqlerr.Retryable(err) || number == errTableChanged || number == errReprepare
}

// isRetryableRead reports whether a consistent read that the server has refused may succeed later.
func isRetryableRead(err error) bool {
	var refused *mysql.MySQLError
	if !errors.As(err, &refused) {
		return false
	}
	return isRetryable(err) || refused.Number == errKilled || string(refused.SQLState[:]) == connectionFailure
}

// signalled returns the message that a procedure or trigger raised with SIGNAL, or an empty string
// for any other error.
func signalled(err error) string {
	var refused *mysql.MySQLError
	if errors.As(err, &refused) && (refused.Number == errSignal || strings.HasPrefix(string(refused.SQLState[:]), "45")) {
		return refused.Message
	}
	return ""
}

// reasonOf formats a server error as the reason for a no vote.
func reasonOf(err error) string {
	if class, ok := kinds[mysqlerr.Number(err)]; ok {
		return class + ": " + err.Error()
	}
	return err.Error()
}
