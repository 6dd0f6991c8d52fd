package auth

import (
	"context"
	"fmt"
	"slices"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/transport/access"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/certs"
)

// Scope is the part of the cluster that a reader or operator with a grant can see and manage: the
// participants at which it has access.Full, and the transactions with a branch there. It learns
// the state of those transactions' other branches, but not their data. Like a client, it sees the
// whole of a transaction that it began.
//
// scoperules.go applies a scope to each method, and scopefilters.go to each response. The node that
// receives a call enforces the whole scope itself, and so does the leader, because the other node
// may have an older access file.
//
// A scope belongs to one call. A nil scope has every participant and sees every transaction.
type Scope struct {
	guard *Guard
	who   certs.Identity
	grant access.Grant
	// subject is the transaction of another identity that the call aborts or inquires about.
	subject *decreev1.Transaction
}

// ScopeOf returns the scope of a call's caller under the current access file.
func (g *Guard) ScopeOf(ctx context.Context) *Scope { return g.scopeFor(CallerOf(ctx)) }

// scopeFor returns an identity's scope under the current access file.
func (g *Guard) scopeFor(who certs.Identity) *Scope {
	if g == nil || !monitors.has(who.Role) {
		return nil
	}
	grant, limited := g.cfg.Access.Grant(who)
	if !limited || grant.All() {
		return nil
	}
	return &Scope{guard: g, who: who, grant: grant}
}

// Has reports whether a participant is in the scope.
func (sc *Scope) Has(participant string) bool {
	return sc == nil || sc.grant.At(participant) == access.Full
}

// Lacks is the opposite of Has.
func (sc *Scope) Lacks(participant string) bool { return !sc.Has(participant) }

// Sees reports whether a transaction is in the scope.
func (sc *Scope) Sees(t *txn.Transaction) bool {
	return sc == nil || slices.ContainsFunc(t.Branches, func(b txn.Branch) bool { return sc.Has(b.Participant) }) ||
		t.Owner.String() == sc.who.String()
}

func (sc *Scope) owns(t *decreev1.Transaction) bool { return t.GetOwner() == sc.who.String() }

// seesPart is Sees for a message, which may be nil.
func (sc *Scope) seesPart(t *decreev1.Transaction) bool {
	return sc.owns(t) || slices.ContainsFunc(participantsIn(t), sc.Has)
}

func (sc *Scope) seesWhole(t *decreev1.Transaction) bool {
	return sc.owns(t) || len(t.GetBranches()) > 0 && !slices.ContainsFunc(participantsIn(t), sc.Lacks)
}

// mayAbort reports whether the grant names every participant of a visible transaction.
func (sc *Scope) mayAbort(t *decreev1.Transaction) bool {
	return sc.seesPart(t) && !slices.ContainsFunc(participantsIn(t), func(name string) bool { return sc.grant.At(name) == access.None })
}

func participantsIn(t *decreev1.Transaction) (names []string) {
	for _, b := range t.GetBranches() {
		if b.GetParticipant() != "" { // See txn.Branch.Missing.
			names = append(names, b.GetParticipant())
		}
	}
	return names
}

// participantAt returns "" if the transaction has no branch with that number.
func participantAt(t *decreev1.Transaction, branch uint32) string {
	if branch == 0 || uint64(branch) > uint64(len(t.GetBranches())) {
		return ""
	}
	return t.GetBranches()[branch-1].GetParticipant()
}

// find returns a transaction, or nil if it is unknown. It asks the leader if this node may lack a branch that matters.
func (sc *Scope) find(ctx context.Context, txid string) (*decreev1.Transaction, error) {
	if t := sc.guard.cfg.Transactions.Known(txid); t.GetDecided() != nil || sc.owns(t) {
		return t, nil
	}
	return sc.guard.cfg.Transactions.AtLeader(ctx, txid)
}

func (sc *Scope) deny(format string, args ...any) error {
	return grantError(fmt.Sprintf("the access file limits %s to some participants, so it may not %s; ask an operator without that limit",
		sc.who, fmt.Sprintf(format, args...)))
}
