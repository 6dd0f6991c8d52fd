package client

import (
	"cmp"
	"context"
	"slices"
	"time"
)

// Policy says how Run repeats an aborted transaction. The zero Policy makes three
// attempts, and repeats what may be tried again ([AbortReason.Retry]).
type Policy struct {
	// Attempts in all; 0 means 3.
	Attempts int
	// Retry tells which aborts are worth another attempt; nil means those with
	// AbortReason.Retry.
	Retry func(AbortReason) bool
	// Base and Cap bound the pause before the next attempt, which is random up to
	// Base doubled each time. 0 means 50ms and 2s.
	Base, Cap time.Duration
}

// OnCodes retries aborts with one of the codes.
func OnCodes(retry ...AbortCode) func(AbortReason) bool {
	return func(why AbortReason) bool { return slices.Contains(retry, why.Code) }
}

// Run submits what build makes, and builds and submits it again where it was
// aborted for a reason that the policy retries. Each attempt is a transaction of
// its own under a new txid, so that build may read fresh state; a TxID that it
// sets is ignored. Where every attempt is the same, a [Transaction.Key] does more:
// the cluster makes the attempts, and a restarted application may go on with them.
//
// The error is nil only if an attempt committed, without damage. It is
// [Result.Err] of the last attempt otherwise, or Submit's. An outcome that is not
// known is never followed by another attempt: the first may yet commit. Neither is an
// abort with [Damage], because one of its branches may have taken effect. An abort that
// ends a deadlock is left to the policy like any other, so build is called before every run.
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
		if r.Outcome != Aborted || r.Damage != NoDamage || n+1 >= cmp.Or(p.Attempts, 3) || !p.Retry(r.Reason) {
			return r, err
		}
		sleep(ctx, jitter(n, cmp.Or(base, 50*time.Millisecond), cmp.Or(most, 2*time.Second)))
		if ctx.Err() != nil {
			return r, err
		}
	}
}
