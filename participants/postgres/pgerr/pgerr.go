// Package pgerr says which PostgreSQL errors are retryable and which prove a rollback. decree's driver and
// the decreepg library share it, so that both vote the same way. Applications do not need to import it.
package pgerr

import (
	"errors"

	"github.com/jackc/pgx/v5/pgconn"
)

// The SQLSTATEs that callers also test for individually.
const (
	SerializationFailure = "40001"
	DeadlockDetected     = "40P01"
	OutOfMemory          = "53200" // also when max_prepared_transactions is reached
	LockNotAvailable     = "55P03" // lock_timeout or NOWAIT
	QueryCanceled        = "57014" // statement_timeout or a cancel request
)

// timing says when PREPARE TRANSACTION can raise an error, relative to writing its WAL record.
type timing uint8

const (
	beforeIfInFunction timing = iota // functions, such as deferred triggers, only run before the record
	before                           // so the transaction was rolled back
	possiblyAfter                    // so the transaction may be prepared
)

type rule struct {
	retryable bool
	timing    timing
}

// rules is keyed by SQLSTATE or by class (its first two characters). The SQLSTATE takes precedence. An
// unlisted error is permanent, and proves a rollback only if a function raised it.
var rules = map[string]rule{
	"08":             {false, possiblyAfter},     // connection exception
	"0A":             {false, before},            // feature not supported
	"21":             {false, before},            // cardinality violation
	"22":             {false, before},            // data exception
	"23":             {false, before},            // integrity constraint violation
	"25":             {false, before},            // invalid transaction state
	"2D":             {false, before},            // invalid transaction termination
	"34":             {false, before},            // invalid cursor name
	"38":             {false, before},            // external routine exception
	"39":             {false, before},            // external routine invocation exception
	"40":             {true, before},             // transaction rollback
	"40002":          {false, before},            // transaction integrity constraint violation
	"40003":          {true, possiblyAfter},      // statement completion unknown
	"42":             {false, before},            // syntax error or access rule violation
	"44":             {false, before},            // WITH CHECK OPTION violation
	"53":             {true, before},             // insufficient resources
	OutOfMemory:      {true, beforeIfInFunction}, // the cleanup after the record allocates memory too
	"54":             {false, before},            // program limit exceeded
	"55":             {false, before},            // object not in prerequisite state
	"55006":          {true, before},             // object in use
	LockNotAvailable: {true, before},
	"57":             {false, possiblyAfter}, // operator intervention
	QueryCanceled:    {true, possiblyAfter},  // the server defers a cancel request while it prepares
	"58":             {false, possiblyAfter}, // system error
	"F0":             {false, possiblyAfter}, // configuration file error
	"P0":             {false, before},        // PL/pgSQL error
	"XX":             {false, possiblyAfter}, // internal error
}

func ruleFor(code string) rule {
	if len(code) != 5 {
		return rule{false, possiblyAfter}
	}
	if r, ok := rules[code]; ok {
		return r
	}
	return rules[code[:2]]
}

func serverError(err error) *pgconn.PgError {
	var e *pgconn.PgError
	if errors.As(err, &e) {
		return e
	}
	return &pgconn.PgError{}
}

// Code returns the SQLSTATE of err, or "" if err did not come from the server.
func Code(err error) string { return serverError(err).Code }

// Retryable reports whether the statement that failed with err may succeed in a new transaction.
func Retryable(err error) bool { return ruleFor(Code(err)).retryable }

// NoSlot reports whether PREPARE TRANSACTION failed because max_prepared_transactions is reached.
func NoSlot(err error) bool {
	e := serverError(err)
	return e.Code == OutOfMemory && e.Routine == "MarkAsPreparing"
}

// ProvesRollback reports whether err, returned by PREPARE TRANSACTION, proves that nothing was prepared. A
// FATAL error never does, because a session can be terminated at any point.
func ProvesRollback(err error) bool {
	e := serverError(err)
	if e.SeverityUnlocalized != "ERROR" {
		return false
	}
	timing := ruleFor(e.Code).timing
	return timing == before || timing == beforeIfInFunction && e.Where != "" || NoSlot(e)
}
