package client

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
)

// A Policy controls how [Client.Run] retries an aborted transaction. The zero Policy makes
// up to three attempts and retries only if [AbortReason.Retry] is set.
type Policy struct {
	// Attempts is the maximum number of attempts, including the first. Zero means 3.
	Attempts int
	// Retry reports whether to retry an abort. If it is nil, Run uses AbortReason.Retry.
	Retry func(AbortReason) bool
	// Base and Cap control the backoff. The delay is random, with an upper bound that
	// starts at Base and doubles after each attempt, up to Cap. Zero means 50ms for Base
	// and 2s for Cap.
	Base, Cap time.Duration
}

// OnCodes returns a function for [Policy.Retry] that retries aborts with any of the given
// codes.
func OnCodes(retry ...AbortCode) func(AbortReason) bool {
	return func(why AbortReason) bool { return slices.Contains(retry, why.Code) }
}

// Run calls build and submits the transaction that it returns, and repeats both steps
// after an abort that the policy retries. Each attempt is a separate transaction with a
// new txid, so build can read fresh state. Any TxID that build sets is ignored. If every
// attempt is identical, prefer [Transaction.Key]: the cluster then does the retrying, and
// the application can continue after a restart.
//
// Run returns a nil error only if an attempt committed without damage. Otherwise it
// returns the last attempt's [Result.Err] or the error from Submit. It never retries after
// an unknown outcome, because that attempt may still commit, or after an abort with
// [Damage] or [AbortReason.NoRerun], because a branch may have taken effect. An abort that
// breaks a deadlock is left to the policy like any other, so build is called before every run.
func (c *Client) Run(ctx context.Context, p Policy, build func() Transaction) (Result, error) {
	if p.Retry == nil {
		p.Retry = func(why AbortReason) bool { return why.Retry }
	}
	base, most := max(p.Base, 0), max(p.Cap, 0)
	for n := 0; ; n++ {
		t := build()
		t.TxID = ""
		r, err := c.submitOnce(ctx, t)
		if err == nil {
			err = r.Err()
		}
		if r.Outcome != Aborted || r.Damage != NoDamage || r.Reason.NoRerun || n+1 >= cmp.Or(p.Attempts, 3) || !p.Retry(r.Reason) {
			return r, err
		}
		async.Sleep(ctx, jitter(n, cmp.Or(base, 50*time.Millisecond), cmp.Or(most, 2*time.Second)))
		if ctx.Err() != nil {
			return r, err
		}
	}
}
