// Package deadlock runs a transaction again after it was aborted to end a deadlock. Only the side
// that made the txid may do so: a node for a request without txid and key, and the SDK for a caller
// that gave neither. The coordinator retries requests with a key itself.
package deadlock

import (
	"context"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

const (
	// MaxReruns bounds the runs after the first. One is enough once the participants are prepared
	// in order, but statements in opposite order within one database can deadlock every time.
	MaxReruns = 5
	// minTimeLeft is the least time worth a rerun. With less, it would probably replace an abort
	// that names its cause with a timeout or an unknown outcome.
	minTimeLeft = 100 * time.Millisecond
)

// Caused reports whether a transaction was aborted to end a deadlock. The reason may be nil.
func Caused(r *decreev1.AbortReason) bool {
	return r.GetRetry() && txn.Reason{Code: txn.ReasonCode(r.GetCode()), Retry: true, Detail: r.GetDetail()}.Deadlock() // the enums have the same numbers
}

// Request is a submission that may be run again.
type Request struct {
	// Until is the end of the request's timeout, which all runs share.
	Until time.Time
	// Await repeats the latest run under its txid, waiting for delivery.
	Await func(ctx context.Context) (*decreev1.Result, error)
	// Submit starts a run under a new txid, with a timeout.
	Submit func(ctx context.Context, timeout time.Duration) (*decreev1.Result, error)
}

// Rerun takes the result of the first run, and blocks until it can return the result or error of
// the last.
//
// A run starts only after every branch has acknowledged the previous abort without damage. Until
// then a branch may still turn out to have committed. Also, a service may identify what it undoes
// by the payload, which all runs share, so a late undo would take back the work of the next run.
func (q Request) Rerun(ctx context.Context, r *decreev1.Result) (*decreev1.Result, error) {
	until := q.Until
	if deadline, ok := ctx.Deadline(); ok && deadline.Before(until) {
		until = deadline
	}
	possible := func() bool {
		return Caused(r.GetReason()) && r.GetDamage() <= decreev1.Receipt_RECEIPT_DONE &&
			ctx.Err() == nil && time.Until(until) >= minTimeLeft
	}
	for range MaxReruns {
		if possible() && !r.GetDelivered() {
			r = q.awaitDelivery(ctx, r)
		}
		if !possible() || !r.GetDelivered() {
			break
		}
		var err error
		if r, err = q.Submit(ctx, max(time.Until(q.Until), minTimeLeft)); err != nil {
			return nil, err
		}
	}
	return r, nil
}

// awaitDelivery returns a newer result of an aborted run. If that fails, the known abort is still
// the correct response.
func (q Request) awaitDelivery(ctx context.Context, known *decreev1.Result) *decreev1.Result {
	ctx, cancel := context.WithDeadline(ctx, q.Until)
	defer cancel()
	replayed := known.GetReplayed()
	r, err := q.Await(ctx)
	if err != nil {
		return known
	}
	r.Replayed = replayed
	return r
}
