package coordinator

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// Wait says for how much of its transaction a call waits. The enum Wait of
// transactions.proto has the whole rule.
type Wait uint8

// The zero Wait is WaitDelivery.
const (
	WaitDelivery Wait = iota // until every branch that can be reached has acknowledged the decision
	WaitDecision             // until the decision is applied here
)

// Submission is a one-shot transaction.
type Submission struct {
	ID       txn.TxID     // made by the coordinator where there is a key
	Key      string       // the owner's own name for it; empty for none
	Branches []txn.Branch // made by txn.NewBranch
	// Written is nil, or has for each branch its JSON as the client wrote it, which may be empty.
	// It replaces the payload, but not the digest, at a [participants.VerbatimDriver].
	Written [][]byte
	Timeout time.Duration // 0 means Config.DefaultTimeout
	Wait    Wait
	Owner   txn.Owner // on whose behalf; nobody's where nobody asks
	// Traceparent is the client's span (W3C Trace Context); empty for none.
	Traceparent string
	Tracestate  string // at most txn.MaxTracestate bytes
}

// Opening is a request to open an interactive transaction.
type Opening struct {
	ID       txn.TxID         // made by the coordinator where there is a key
	Key      string           // the owner's idempotency key; empty for none
	Secret   string           // see txn.Extra; required with a key
	External []string         // the participants at which the application runs a branch itself
	Timeout  time.Duration    // from the opening to the decision; 0 means Config.DefaultTimeout
	Trace    txn.TraceContext // the client's span; empty for none
}

// Result is what a client learns. Decision is Undecided only in answers of
// Inquire, InquireKey and Open.
type Result struct {
	Transaction *txn.Transaction // the applied state behind the answer
	// Delivered reports that every branch has acknowledged the decision. It may
	// run ahead of Transaction, whose receipts are replicated in batches.
	Delivered bool
	// Owed are the participants that have yet to acknowledge it.
	Owed []string
	// Replayed reports that the request did not start the transaction that answers it: an
	// earlier request with the same key or txid did. Only Submit, SubmitAsync and Open set it.
	Replayed bool
}

// ResultOf is the result of a transaction that is not driven, from the applied state alone.
func ResultOf(t *txn.Transaction) Result {
	r := Result{Transaction: t, Delivered: t.State.Finished()}
	if t.State.Decided() && !r.Delivered {
		r.Owed = participantsOf(t, func(branch int) bool { return t.Branches[branch-1].Owed() })
	}
	return r
}

// participantsOf are the participants of the branches that are wanted.
func participantsOf(t *txn.Transaction, wanted func(branch int) bool) (names []string) {
	for i := range t.Branches {
		if wanted(i + 1) {
			names = append(names, t.Branches[i].Participant)
		}
	}
	return names
}

// Decision is the outcome that the answer carries.
func (r Result) Decision() txn.Decision { return r.Transaction.Decision() }

// Delivery is what the leader knows, beyond the replicated state, of a branch
// that it is still driving.
type Delivery struct {
	Branch    int // from 1
	Vote      txn.Vote
	Attempts  int
	LastError string
	Next      time.Time // of the next attempt; zero while one is under way
}

// Log is how the coordinator writes to the replicated log. Its own errors wrap
// ErrNotLeader, which is definite, or ErrOutcomeUnknown; any other is what the
// state machine answered to a command that was applied.
type Log interface {
	// Propose queues a command for the next entry and returns at once. done is
	// called exactly once, in log order, from the log's own goroutine and never
	// from within Propose, after the entry was applied on this node or has failed.
	// It must not block. t is the state after the command.
	Propose(epoch uint64, c txn.Command, done func(t *txn.Transaction, err error))

	// Now is cluster time by the leader's monotonic clock: what the header of the
	// next entry will carry.
	Now() txn.Time

	// Barrier returns once everything that was committed before the call is
	// applied here, and this node led at some moment after the call began.
	// Concurrent callers share one round.
	Barrier(ctx context.Context) error
}

// View reads the state that this node has applied. Transactions it returns are
// immutable.
type View interface {
	Transaction(id txn.TxID) (*txn.Transaction, bool)
	// LastRun finds the youngest transaction that an owner began under a key.
	LastRun(owner txn.Owner, key string) (*txn.Transaction, bool)
	// LastRuns finds that transaction for each owner that has used the key, in any order and
	// in a slice that the caller may change.
	LastRuns(key string) []*txn.Transaction
	// Runs finds all transactions with a key, of all owners.
	Runs(key string) []*txn.Transaction
	// HoldsResults reports whether the log can hold keys, what branches answer, and that an
	// abort may be tried again: not before all nodes are upgraded.
	HoldsResults() bool
	// HoldsRecords reports the same of the records that drivers keep about branches.
	HoldsRecords() bool
	// HoldsTraces reports the same of the trace context of branches.
	HoldsTraces() bool
	// HoldsAbortedKeys reports the same of runs that abort their key.
	HoldsAbortedKeys() bool
	// Open calls yield for every unfinished transaction, oldest id first, on a
	// view that does not change meanwhile, until yield returns false.
	Open(yield func(*txn.Transaction) bool)
	// Participant returns a registration; Participants all of them, by name.
	Participant(name string) (participants.Registration, bool)
	Participants() []participants.Registration
	// Cluster is the replicated context, ClusterID the id under which
	// participants know this cluster.
	Cluster() txn.Cluster
	ClusterID() string
	// AppliedIndex is the index of the last log entry that the view shows.
	AppliedIndex() uint64
}

// Errors that a caller branches on. Those of package txn pass through wrapped.
var (
	// ErrNotLeader is definite: nothing was written. Ask the leader.
	ErrNotLeader = errors.New("this node is not the leader")
	// ErrOutcomeUnknown is neither success nor failure (rule R5). Ask again with
	// the same txid.
	ErrOutcomeUnknown = errors.New("the outcome is unknown")
	// ErrInvalid is wrapped by what is wrong with a request.
	ErrInvalid = errors.New("invalid request")
	// ErrUnknownParticipant is wrapped where a branch names a participant that is
	// not registered.
	ErrUnknownParticipant = errors.New("unknown participant")
	// ErrAborted answers Commit of a transaction that was aborted before.
	ErrAborted = errors.New("the transaction is aborted")
	// ErrCommitted answers Abort of a committed transaction.
	ErrCommitted = errors.New("the transaction is committed")
	// ErrKeyInProgress answers Open while another attempt with the same key has not ended.
	ErrKeyInProgress = errors.New("another attempt with this key is in progress; retry when it has ended")
	// ErrTooLarge is wrapped where a payload or transaction is over its bound.
	ErrTooLarge = errors.New("too large")
)

// BusyError refuses work past a bound (rule R14). Nothing was written.
type BusyError struct {
	What       string        // which bound
	RetryAfter time.Duration // when to try again
}

func (e *BusyError) Error() string {
	return fmt.Sprintf("%s: try again in %s", e.What, e.RetryAfter)
}

// KeyReusedError rejects a request whose key was first used with other content. It describes
// the latest run of that first request, and unwraps to [txn.ErrKeyReused]. A caller who may not
// see that run gets a plain [txn.ErrKeyReused] instead.
type KeyReusedError struct {
	TxID     txn.TxID
	Decision txn.Decision // txn.Undecided while the run is in progress
}

func (e *KeyReusedError) Error() string {
	outcome := "is still in progress"
	switch e.Decision {
	case txn.Commit:
		outcome = "committed"
	case txn.Abort:
		outcome = "was aborted"
	}
	return fmt.Sprintf("%v in transaction %s, which %s", txn.ErrKeyReused, e.TxID, outcome)
}

func (e *KeyReusedError) Unwrap() error { return txn.ErrKeyReused }

// Caller says on whose behalf a call is made. The zero Caller sees all transactions, and is
// for servers that do not authenticate.
type Caller struct {
	// Owner owns the transactions that the caller begins, and the caller sees only those.
	// Any other is as if the log did not know it, or as if its txid had been used already.
	Owner txn.Owner
	// All says that the caller sees the transactions of others too.
	All bool
	// Participant is set where the caller is a participant. It sees the transactions that
	// have a branch there. It may also inquire about those that the log does not know: it
	// may hold branches whose staging has failed (rule R6).
	Participant string
	// Secret is set for a call to Enlist, EnlistPrepared or Abort by a service that joins a
	// transaction. Regardless of its identity, the caller then sees only the transaction with that secret.
	Secret string
}

type callerKey struct{}

// As returns a context whose calls are made on behalf of a caller.
func As(ctx context.Context, c Caller) context.Context {
	return context.WithValue(ctx, callerKey{}, c)
}

// CallerOf is the caller on whose behalf calls with a context are made.
func CallerOf(ctx context.Context) Caller {
	c, _ := ctx.Value(callerKey{}).(Caller)
	return c
}

// Sees reports whether the caller may know of a transaction. Everybody may know of a
// tombstone, which holds nothing but the txid that was asked for.
func (c Caller) Sees(tx *txn.Transaction) bool {
	if c.Secret != "" {
		return tx != nil && tx.HasSecret(c.Secret)
	}
	return c.sees(tx.Owner, tx.Tombstone(), tx.Branches)
}

func (c Caller) sees(owner txn.Owner, tombstone bool, branches []txn.Branch) bool {
	switch {
	case c == (Caller{}), c.All, tombstone:
		return true
	case c.Participant != "":
		for i := range branches {
			if branches[i].Participant == c.Participant {
				return true
			}
		}
		return false
	default:
		return owner.Known() && owner == c.Owner
	}
}
