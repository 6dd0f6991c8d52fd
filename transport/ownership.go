package transport

import (
	"context"
	"maps"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/certs"
)

// This file says whose transactions a caller may see and end: a client those that it
// began, a participant those with a branch of its own, an operator and a reader all. The
// owner is replicated with a transaction (txn.Stage) and kept with its outcome. It is no part
// of the fingerprint, so that a retry from before an upgrade still matches.
//
// Another's transaction is answered as a txid that does not exist: NOT_FOUND, an empty list,
// or, to a submission under its txid, TXID_REUSED as for other content. Inquire and Abort can
// tell the two apart, because they abort a txid that really does not exist (rule R6). But
// txids hold 74 random bits, so that nobody guesses another's.

// coordinatorCaller is what a caller is to the coordinator.
func coordinatorCaller(who certs.Identity) coordinator.Caller {
	owner := txn.OwnerOf(who.String())
	switch who.Role {
	case "":
		return coordinator.Caller{} // the API is not secured
	case certs.Operator, certs.Reader:
		return coordinator.Caller{Owner: owner, All: true}
	case certs.Participant:
		return coordinator.Caller{Owner: owner, Participant: who.Name}
	default:
		return coordinator.Caller{Owner: owner}
	}
}

// visible returns a transaction as it is applied here, if the caller may see it.
func (s *Server) visible(ctx context.Context, id txn.TxID) (*txn.Transaction, bool) {
	t, ok := s.cfg.Machine.Transaction(id)
	if !ok || !coordinator.CallerOf(ctx).Sees(t) {
		return nil, false
	}
	return t, true
}

// restrictToParticipant removes from a result the data that did not come from one participant.
func restrictToParticipant(r *decreev1.Result, name string) {
	r.Value = nil
	maps.DeleteFunc(r.Results, func(from string, _ []byte) bool { return from != name })
	if why := r.GetReason(); why != nil && why.GetParticipant() != name {
		why.Detail, why.Values = "", nil
	}
}

// restrictToJoiner removes the values from the response to a joined service's Abort. Such a service
// sees only the results and values of its own early prepares, in the response to Enlist.
func restrictToJoiner(r *decreev1.Result) {
	if why := r.GetReason(); why != nil {
		why.Values = nil
	}
}

// ownersDelay is when a client that is too early tries again: the leader of a new
// cluster needs some moments to hear of all nodes, and one that is being upgraded more.
const ownersDelay = time.Second

// checkKeys refuses a key that the log cannot record yet. Each node asks itself, before it
// passes the submission on: an older leader would run it without the key.
func (s *Server) checkKeys() error {
	if s.cfg.Machine.HoldsResults() {
		return nil
	}
	return &coordinator.BusyError{What: "idempotency keys are unavailable until all nodes are upgraded", RetryAfter: ownersDelay}
}

// checkOwners refuses a transaction whose owner the log cannot record yet.
func (s *Server) checkOwners(owner txn.Owner) error {
	if !owner.Known() || s.cfg.Machine.Level() >= fsm.LevelOwner {
		return nil
	}
	return &coordinator.BusyError{What: "cannot record the transaction's owner until all nodes are upgraded", RetryAfter: ownersDelay}
}
