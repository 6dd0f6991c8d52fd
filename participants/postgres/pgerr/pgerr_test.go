package pgerr

import (
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
)

func TestErrorsAreClassifiedBySQLState(t *testing.T) {
	for _, tt := range []struct {
		codes                                   string
		retryable, rollback, rollbackInFunction bool
	}{
		{"40001,40P01,53100,55006,55P03", true, true, true},
		{"0A000,22003,23505,40002,42710,55000,P0001", false, true, true},
		{"53200", true, false, true},
		{"2F005,45000,U0001", false, false, true},
		{"40003,57014", true, false, false},
		{"08006,57P01,58030,F0000,XX000,40,4,", false, false, false},
	} {
		for code := range strings.SplitSeq(tt.codes, ",") {
			e := &pgconn.PgError{SeverityUnlocalized: "ERROR", Code: code}
			err := fmt.Errorf("wrapped: %w", e)
			if Retryable(err) != tt.retryable || ProvesRollback(err) != tt.rollback {
				t.Errorf("%q: retryable %t, proves a rollback %t", code, Retryable(err), ProvesRollback(err))
			}
			if e.Where = "PL/pgSQL function f() line 1 at RAISE"; ProvesRollback(err) != tt.rollbackInFunction {
				t.Errorf("%q in a function: proves a rollback %t", code, ProvesRollback(err))
			}
			for _, e.SeverityUnlocalized = range []string{"FATAL", "PANIC", ""} {
				if ProvesRollback(err) {
					t.Errorf("%q with severity %q proves a rollback", code, e.SeverityUnlocalized)
				}
			}
		}
	}
	if !ProvesRollback(&pgconn.PgError{SeverityUnlocalized: "ERROR", Code: "53200", Routine: "MarkAsPreparing"}) {
		t.Error("reaching max_prepared_transactions does not prove a rollback")
	}
	if Retryable(io.EOF) || ProvesRollback(io.EOF) {
		t.Error("a lost connection is classified like an error from the server")
	}
}
