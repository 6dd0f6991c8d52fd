package transport

import (
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apierr"
)

// This file converts transaction state to API messages. The enums in transactions.proto have the
// same numbers as those in package txn, which a test verifies.

func resultMessage(r coordinator.Result) *decreev1.Result {
	m := &decreev1.Result{Txid: r.Transaction.ID.String()}
	fillResult(m, r)
	return m
}

// fillResult fills an empty message from r, except for the txid.
func fillResult(m *decreev1.Result, r coordinator.Result) {
	t := r.Transaction
	m.Outcome, m.Delivered, m.Replayed = decreev1.Outcome(t.Decision()), r.Delivered, r.Replayed
	m.Reason, m.Damage, m.Batch = reasonWithValues(t), decreev1.Receipt(t.Damage()), batchOf(t)
	if len(r.Owed) > 0 {
		m.Owed = &decreev1.Owed{Participants: r.Owed}
	}
	m.Results = resultsMessage(t)
	if t.Decision() == txn.Commit {
		m.Value = t.Value()
	}
}

// resultsMessage returns a committed transaction's branch results by participant, or nil if there
// are none.
func resultsMessage(t *txn.Transaction) (results map[string][]byte) {
	if t.Decision() != txn.Commit {
		return nil
	}
	for _, r := range t.Results() {
		if results == nil {
			results = make(map[string][]byte)
		}
		results[t.Branches[r.Branch-1].Participant] = r.Result
	}
	return results
}

func reasonMessage(t *txn.Transaction) *decreev1.AbortReason {
	if t.Reason.Code == txn.ReasonNone {
		return nil
	}
	m := &decreev1.AbortReason{
		Code:    decreev1.AbortCode(t.Reason.Code),
		Branch:  uint32(t.Reason.Branch),
		Detail:  strings.ToValidUTF8(t.Reason.Detail, "\uFFFD"),
		Retry:   t.Reason.MayRetry() && t.Damage() == txn.ReceiptNone,
		NoRerun: t.Reason.Final,
	}
	if n := t.Reason.Branch; n >= 1 && n <= len(t.Branches) {
		m.Participant = t.Branches[n-1].Participant
	}
	return m
}

// transactionMessage converts a transaction. live adds the state of its deliveries, which only the
// leader has.
func transactionMessage(t *txn.Transaction, live []coordinator.Delivery) *decreev1.Transaction {
	m := &decreev1.Transaction{
		Txid:        t.ID.String(),
		State:       decreev1.State(t.State),
		Interactive: t.Interactive,
		Reason:      reasonMessage(t),
		Damage:      decreev1.Receipt(t.Damage()),
		Staged:      stampMessage(t.Staged),
		Decided:     stampMessage(t.Decided),
		Finished:    stampMessage(t.Finished),
		Key:         t.Key(),
		Owner:       t.Owner.String(),
		Batch:       batchOf(t),
		Labels:      t.Labels().Map(),
	}
	m.BranchesUnknown = t.Tombstone() && t.Decision() == txn.Commit
	if t.Timeout > 0 {
		m.Timeout = durationpb.New(t.Timeout)
	}
	for i, b := range t.Branches {
		m.Branches = append(m.Branches, &decreev1.Branch{
			Number:      uint32(i + 1),
			Participant: b.Participant,
			External:    b.External,
			Vote:        decreev1.Vote(voteOf(t, i+1)),
			Receipt:     decreev1.Receipt(b.Receipt),
			Digest:      b.Digest[:],
			Resolved:    decreev1.Outcome(b.Resolved),
			Result:      t.Result(i + 1),
			Unconfirmed: b.Unconfirmed,
			Resendable:  b.Receipt.Heuristic() && b.CheckResend() == nil,
		})
	}
	for _, d := range live {
		if d.Branch >= 1 && d.Branch <= len(m.Branches) {
			addDelivery(m.Branches[d.Branch-1], d)
		}
	}
	return m
}

// voteOf infers a branch's vote from the replicated state. Most votes are not replicated, but a
// commit implies that every branch voted yes, and an abort may name the branch that voted no.
func voteOf(t *txn.Transaction, branch int) txn.Vote {
	switch vote := t.Branches[branch-1].Vote; {
	case vote != txn.VoteNone:
		return vote
	case t.Decision() == txn.Commit:
		return txn.VoteCommit
	case t.Reason.Branch == branch && t.Reason.Code == txn.ReasonVote:
		return txn.VoteAbort
	default:
		return txn.VoteNone
	}
}

func addDelivery(b *decreev1.Branch, d coordinator.Delivery) {
	if b.Vote == decreev1.Vote_VOTE_UNSPECIFIED {
		b.Vote = decreev1.Vote(d.Vote) // The leader received the vote but did not replicate it.
	}
	b.Attempts = uint32(max(0, d.Attempts))
	b.LastError, b.WaitsForDatabase = apierr.Clean(d.LastError), d.WaitsForDatabase
	if !d.Next.IsZero() {
		b.NextAttempt = timestamppb.New(d.Next)
	}
}

func stampMessage(s txn.Stamp) *decreev1.Stamp {
	if s == (txn.Stamp{}) {
		return nil
	}
	return &decreev1.Stamp{Index: s.Index, Epoch: s.Epoch, Time: timeMessage(s.At)}
}

func timeMessage(t txn.Time) *timestamppb.Timestamp {
	if t == 0 {
		return nil
	}
	return timestamppb.New(t.Std())
}

// durationOf validates a timeout. It returns 0, which selects the default, if d is nil.
func durationOf(field string, d *durationpb.Duration, most time.Duration, bad *apierr.Invalid) time.Duration {
	if d == nil {
		return 0
	}
	switch v := d.AsDuration(); {
	case d.CheckValid() != nil:
		bad.Add(apierr.ReasonInvalidTimeout, field, "%v", d.CheckValid())
	case v <= 0:
		bad.Add(apierr.ReasonInvalidTimeout, field, "must be positive, got %s; omit it to use the default", v)
	case v > most:
		bad.Add(apierr.ReasonInvalidTimeout, field, "must be at most %s, got %s", most, v)
	default:
		return v
	}
	return 0
}

// batchOf returns the txid of the batch that a transaction is or has committed in, or "".
func batchOf(t *txn.Transaction) string {
	if id, batched := t.Batch(); batched {
		return id.String()
	}
	if t.ID.IsBatch() {
		return t.ID.String()
	}
	return ""
}
