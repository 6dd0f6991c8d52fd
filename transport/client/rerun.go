package client

import "sync/atomic"

// A rerunGuard decides whether a block may run again after a transient failure. It must not if a
// branch that is prepared last may have taken effect, and only the cluster's abort shows that.
type rerunGuard struct {
	// mayHavePrepared is set once the block has prepared a branch early, or has read the header
	// with which another service can do that.
	mayHavePrepared atomic.Bool
	confirmed       atomic.Pointer[AbortReason] // nil until the cluster has reported the abort
}

// confirm records the reason if r is an abort.
func (g *rerunGuard) confirm(r Result) {
	if r.Outcome == Aborted {
		g.confirmed.Store(&r.Reason)
	}
}

// forbids reports whether the block must not run again, and why.
func (g *rerunGuard) forbids() (AbortReason, bool) {
	if why := g.confirmed.Load(); why != nil {
		return *why, why.NoRerun
	}
	return AbortReason{Code: AbortClient, Detail: "decree did not confirm the abort", NoRerun: true}, g.mayHavePrepared.Load()
}
