package sqlbranch

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/transport/branch"
)

// schemaVersion is the version of the barrier tables that this release creates.
const schemaVersion = 1

// CheckVersion returns an error if this release does not support barrier tables of that version.
func CheckVersion(version int) error {
	if version != schemaVersion {
		return fmt.Errorf("the tables have version %d, but this release supports %d", version, schemaVersion)
	}
	return nil
}

// These are the states of a vote row; see [VoteRow].
const (
	stateResult = "result" // The payload column holds the result.
	stateRetry  = "retry"  // The vote was a Conflict.
)

// VoteRow returns the values of (cluster, txid, branch, state, payload) for the row that stores the
// result or the retry flag of r. It returns nil if r has neither.
//
// The row has the negative of the branch's number. Using a second row keeps the table layout of the
// first release, whose processes may share the tables. The row is deleted once it is older than the
// retention horizon, which never passes an unfinished transaction.
func VoteRow(name branch.Branch, r branch.Record) []any {
	state := stateResult
	switch {
	case r.Retry:
		state = stateRetry
	case len(r.Result) == 0:
		return nil
	}
	return []any{name.Cluster, name.TxID, -name.Number, state, r.Result}
}

// SelectRecord and FromRecord start the query that [ScanRecord] reads. The branch's row has the
// alias b, and its vote row has the alias v.
const (
	SelectRecord = `SELECT b.state, b.digest, b.payload, b.reason, v.payload, COALESCE(v.state = '` + stateRetry + `', FALSE)`
	FromRecord   = ` FROM decree_tcc b LEFT JOIN decree_tcc v ON v.cluster = b.cluster AND v.txid = b.txid AND v.branch = -b.branch`
)

// ScanRecord reads the columns of [SelectRecord], and any further columns into more. A row with an
// empty state was just inserted by the current transaction, and yields the zero Record.
func ScanRecord(row interface{ Scan(...any) error }, more ...any) (r branch.Record, err error) {
	var state string
	if err := row.Scan(append([]any{&state, &r.Digest, &r.Payload, &r.Reason, &r.Result, &r.Retry}, more...)...); err != nil || state == "" {
		return branch.Record{}, err
	}
	err = r.State.UnmarshalText([]byte(state))
	return r, err
}

const (
	// maxAttempts limits the attempts of one call. Conflicting calls back off randomly, so more than
	// a few failures indicate another problem, and decree retries the call anyway.
	maxAttempts = 6
	// firstBackoff is the mean wait before the second attempt. It doubles for each further attempt.
	firstBackoff = 5 * time.Millisecond
)

// ErrCommitUnknown means that a local transaction may or may not have committed. A retry is safe:
// it locks the same row, so it waits for that transaction to end and sees its outcome.
var ErrCommitUnknown = errors.New("the response to a commit was lost")

// Retry calls f until it succeeds, its error is not retryable, the attempts are used up or ctx is
// done. It returns the last error of f.
func Retry(ctx context.Context, retryable func(error) bool, f func() error) (err error) {
	retry := async.NewBackoff(firstBackoff, firstBackoff<<maxAttempts)
	retry.RandomizationFactor = 1
	for attempt := range maxAttempts {
		if attempt > 0 && !retry.Wait(ctx) {
			return err
		}
		if err = f(); err == nil || !retryable(err) {
			return err
		}
	}
	return err
}
