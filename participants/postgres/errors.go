package postgres

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"syscall"
	"time"
	"unicode/utf8"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/postgres/pgerr"
)

// SQLSTATEs that the driver tests for, in addition to those in pgerr.
const (
	undefinedObject         = "42704" // no such prepared transaction
	syntaxError             = "42601"
	undefinedTable          = "42P01"
	noMatchingIndex         = "42P10" // for ON CONFLICT
	undefinedFunction       = "42883"
	internalError           = "XX000"
	undefinedSchema         = "3F000"
	wrongObjectState        = "55000" // prepared transactions are disabled, or this one is busy
	readOnlyTransaction     = "25006"
	untranslatableCharacter = "22P05"
	permissionDenied        = "42501"
	invalidText             = "22P02" // for example, a malformed number
	invalidPassword         = "28P01"
	tooManyConnections      = "53300" // max_connections, or the CONNECTION LIMIT of a role or database
	featureNotSupported     = "0A000"
	invalidStatement        = "26000" // no such prepared statement
	duplicateStatement      = "42P05"
	adminShutdown           = "57P01" // pg_terminate_backend or a server shutdown
)

// serverError returns the server's error in err, or nil.
func serverError(err error) *pgconn.PgError {
	e, _ := errors.AsType[*pgconn.PgError](err)
	return e
}

// endsSession reports whether the server has ended the session with this error.
func endsSession(e *pgconn.PgError) bool {
	return e.SeverityUnlocalized != "ERROR" && (e.SeverityUnlocalized != "" || e.Severity != "ERROR")
}

func isASCII(s string) bool {
	return !strings.ContainsFunc(s, func(r rune) bool { return r >= utf8.RuneSelf })
}

// toASCII replaces non-ASCII characters, so that any database encoding can store the text.
func toASCII(s string) string {
	return strings.Map(func(r rune) rune {
		if r >= utf8.RuneSelf {
			return '?'
		}
		return r
	}, s)
}

// statementsOutOfSync reports whether the driver and the server disagree about which statements are parsed.
// That happens when a pooler mixes sessions. The connection is unusable, and the statement is not at fault.
func statementsOutOfSync(err error) bool {
	code := pgerr.Code(err)
	return code == invalidStatement || code == duplicateStatement
}

// abortVote returns the vote for a failed statement. Its reason has the kind of failure, the SQLSTATE and the
// server's message.
func abortVote(what string, e *pgconn.PgError) participants.Vote {
	reason := fmt.Sprintf("%s: %s (SQLSTATE %s): %s", what, describeFailure(e), e.Code, e.Message)
	if advice := alternatives[e.Routine]; e.Code == featureNotSupported && advice != "" {
		reason += ": " + advice
	}
	if e.Routine == "exec_stmt_raise" { // the application's message goes first, so that truncation spares it
		reason = fmt.Sprintf("%s (raised by %s, SQLSTATE %s)", e.Message, what, e.Code)
	}
	vote := participants.No("%s", reason)
	vote.Retry = pgerr.Retryable(e)
	return vote
}

// exceededTimeout names the configured timeout that caused e, or returns "".
func (s *session) exceededTimeout(e *pgconn.PgError) string {
	switch {
	case e.Routine != "ProcessInterrupts": // such as NOWAIT
		return ""
	case e.Code == pgerr.LockNotAvailable:
		return fmt.Sprintf(" exceeded the lock_timeout of %s", time.Duration(s.lockTimeout))
	case e.Code == pgerr.QueryCanceled:
		return fmt.Sprintf(" exceeded the statement_timeout of %s", time.Duration(s.statementTimeout))
	}
	return ""
}

// alternatives has advice for transactions that PostgreSQL cannot prepare, by the server routine that rejects
// them.
var alternatives = map[string]string{
	"AtPrepare_Notify":    "send the notification from the application after the transaction commits",
	"PrepareTransaction":  "use an ordinary table or a WITH query instead of a temporary table",
	"PreCommit_Portals":   "declare the cursor without WITH HOLD",
	"AtPrepare_Locks":     "use only pg_advisory_xact_lock to take the advisory lock",
	"pgfdw_xact_callback": "register the other database as a participant and give it its own branch",
}

func describeFailure(e *pgconn.PgError) string {
	switch e.Code {
	case pgerr.LockNotAvailable:
		return "lock timeout"
	case pgerr.DeadlockDetected:
		return "deadlock"
	case pgerr.SerializationFailure:
		return "serialization failure"
	case pgerr.QueryCanceled:
		return "statement timeout"
	case permissionDenied:
		return "insufficient privilege"
	case pgerr.OutOfMemory:
		return "out of memory"
	case wrongObjectState:
		return "object not in prerequisite state; if prepared transactions are disabled, set max_prepared_transactions in postgresql.conf and restart"
	case featureNotSupported:
		return "not supported in a branch"
	}
	switch e.Code[:min(2, len(e.Code))] {
	case "22":
		return "bad value"
	case "23":
		return "constraint violated"
	case "42":
		return "bad statement"
	case "P0":
		return "raised"
	}
	return "failed"
}

// explainFinish adds advice to an error from COMMIT PREPARED or ROLLBACK PREPARED that needs an operator.
func explainFinish(gid string, err error) error {
	switch pgerr.Code(err) {
	case permissionDenied:
		return fmt.Errorf("this role is not allowed to finish %s: if the role that prepared it was dropped, use a superuser in the DSN until it has finished: %w", gid, err)
	case featureNotSupported:
		return fmt.Errorf("%s was prepared in a different database on this server than the one in the DSN: %w", gid, err)
	}
	return err
}

// explainConnect explains a failed connection attempt without quoting any part of the DSN.
func explainConnect(dsn participants.Reference, err error) error {
	var connecting *pgconn.ConnectError
	if !errors.As(err, &connecting) {
		return err // the driver's own error, or the context's
	}
	var (
		former  formerPrimaryError
		own     setUpError
		delayed delayedLoginError
	)
	switch {
	case pgerr.Code(err) == tooManyConnections: // takes precedence over the errors of other hosts
	case errors.As(err, &former):
		return former.error
	case errors.As(err, &own):
		return own.error
	case errors.As(err, &delayed):
		return fmt.Errorf("cannot connect with %s: %w", dsn, delayed.error)
	case errors.Is(err, context.Canceled):
		return fmt.Errorf("cannot connect with %s: %w", dsn, context.Canceled)
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, os.ErrDeadlineExceeded):
		return fmt.Errorf("cannot connect with %s: %w", dsn, context.DeadlineExceeded)
	}
	return fmt.Errorf("cannot connect with %s: %s", dsn, connectFailure(err))
}

func connectFailure(err error) string {
	var (
		pgErr   *pgconn.PgError
		name    *net.DNSError
		unknown x509.UnknownAuthorityError
		host    x509.HostnameError
		invalid x509.CertificateInvalidError
		record  tls.RecordHeaderError
		errno   syscall.Errno
	)
	switch {
	case errors.As(err, &pgErr):
		return connectRejection(pgErr)
	case errors.As(err, &name):
		return "cannot resolve the host name"
	case errors.As(err, &unknown):
		return "TLS: the server's certificate is signed by an unknown authority"
	case errors.As(err, &host):
		return "TLS: the server's certificate is for another host name"
	case errors.As(err, &invalid):
		return "TLS: the server's certificate has expired, is not yet valid, or is not valid for this use"
	case errors.As(err, &record):
		return "TLS: the server does not support TLS"
	case strings.Contains(err.Error(), "tls: ") && strings.Contains(err.Error(), "protocol version"):
		return "TLS: the server and the DSN have no version in common; the default is TLS 1.2 or 1.3"
	case errors.Is(err, syscall.ENOENT):
		return "the server's Unix socket does not exist: check that the server is running"
	case errors.As(err, &errno):
		return errno.Error()
	default:
		return "the connection failed, or the security settings of the server and the DSN do not match"
	}
}

// connectRejection explains why the server rejected a connection. It omits the server's message, which quotes
// the user and database from the DSN.
func connectRejection(e *pgconn.PgError) string {
	why := "the server refused the connection"
	switch e.Code {
	case invalidPassword, "28000":
		why = "authentication failed: check the role, its password and pg_hba.conf"
	case "3D000":
		why = "the database does not exist"
	case "42501":
		why = "the role may not connect to the database: GRANT CONNECT"
	case tooManyConnections:
		why = "too many connections: raise the server's max_connections or the CONNECTION LIMIT of the role or database, or lower the participant's max_connections"
	case "57P03", "57P01", "57P02":
		why = "the server is starting or stopping"
	case "42704":
		why = "the DSN has a parameter that neither libpq nor the server recognizes; check the spelling and use lower case"
	case "22023":
		why = "the server rejected the value of a DSN parameter"
	case "08P01":
		why = "a proxy, such as a connection pooler, rejected the session settings: connect directly to the server"
	case "55000":
		why = "the database does not accept connections (datallowconn)"
	}
	return why + " (SQLSTATE " + e.Code + ")"
}
