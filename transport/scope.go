package transport

import (
	"context"
	"fmt"
	"slices"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/transport/access"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/internal/apierr"
)

// scope is the part of the cluster that a reader or operator with a grant can see and manage: the
// participants at which it has access.Full, and the transactions with a branch there. It learns
// the state of those transactions' other branches, but not their data. Like a client, it sees the
// whole of a transaction that it began.
//
// scoperules.go applies a scope to each method, and scopefilters.go to each response. The node that
// receives a call enforces the whole scope itself, and so does the leader, because the other node
// may have an older access file.
//
// A scope belongs to one call. A nil scope has every participant and sees every transaction.
type scope struct {
	server *Server
	who    certs.Identity
	grant  access.Grant
	// subject is the transaction of another identity that the call aborts or inquires about.
	subject *decreev1.Transaction
}

// scopeOf returns an identity's scope under the current access file.
func (g *guard) scopeOf(who certs.Identity) *scope {
	if g == nil || !monitors.has(who.Role) {
		return nil
	}
	grant, limited := g.access.Grant(who)
	if !limited || grant.All() {
		return nil
	}
	return &scope{server: g.server, who: who, grant: grant}
}

func (s *Server) callerScope(ctx context.Context) *scope { return s.guard.scopeOf(callerOf(ctx)) }

func (sc *scope) has(participant string) bool {
	return sc == nil || sc.grant.At(participant) == access.Full
}

func (sc *scope) lacks(participant string) bool { return !sc.has(participant) }

func (sc *scope) sees(t *txn.Transaction) bool {
	return sc == nil || slices.ContainsFunc(t.Branches, func(b txn.Branch) bool { return sc.has(b.Participant) }) ||
		t.Owner.String() == sc.who.String()
}

func (sc *scope) owns(t *decreev1.Transaction) bool { return t.GetOwner() == sc.who.String() }

// seesPart is sees for a message, which may be nil.
func (sc *scope) seesPart(t *decreev1.Transaction) bool {
	return sc.owns(t) || slices.ContainsFunc(participantsIn(t), sc.has)
}

func (sc *scope) seesWhole(t *decreev1.Transaction) bool {
	return sc.owns(t) || len(t.GetBranches()) > 0 && !slices.ContainsFunc(participantsIn(t), sc.lacks)
}

// mayAbort reports whether the grant names every participant of a visible transaction.
func (sc *scope) mayAbort(t *decreev1.Transaction) bool {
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
func (sc *scope) find(ctx context.Context, txid string) (*decreev1.Transaction, error) {
	if _, err := txidOf(txid); err != nil {
		return nil, err
	}
	if t := sc.server.known(txid); t.GetDecided() != nil || sc.owns(t) {
		return t, nil
	}
	found, err := callLeader(ctx, sc.server, &leaderCall[*decreev1.GetResponse]{
		budget:   callBudget,
		readOnly: true,
		local: func(context.Context) (*decreev1.GetResponse, error) {
			return &decreev1.GetResponse{Transaction: sc.server.known(txid)}, nil
		},
		remote: rpc(decreev1.NewTransactionsClient, decreev1.TransactionsClient.Get, &decreev1.GetRequest{Txid: txid}),
	})
	if err != nil && apierr.ReasonOf(err) != apierr.ReasonOf(txn.ErrUnknown) {
		return nil, err
	}
	return found.GetTransaction(), nil
}

func (sc *scope) deny(format string, args ...any) error {
	return grantError(fmt.Sprintf("the access file limits %s to some participants, so it may not %s; ask an operator without that limit",
		sc.who, fmt.Sprintf(format, args...)))
}
