package transport

import (
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/google/uuid"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/group"
	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/internal/apijson"
	"github.com/decree-tx/decree/transport/internal/apireq"
)

// This file has the request validation that needs no state. Each node validates a request before it
// forwards it, and reports all violations at once.

// newTxID generates a txid for a request that has none. The node that the client called does this
// before forwarding, so that its retries name the same transaction. It generates txids until one
// belongs to g, which takes n tries on average with n groups.
func newTxID(g group.Group) (txn.TxID, error) {
	for {
		id, err := uuid.NewV7()
		if err != nil {
			return txn.TxID{}, fmt.Errorf("generate a txid: %w", err)
		}
		if g.Takes(id) {
			return txn.TxID(id), nil
		}
	}
}

// noTxID is a placeholder txid beside a key. No library sends it, but the API reference of 0.7.0 requires it of gRPC clients.
const noTxID = "-"

// parseKey validates a request's key, which cannot be combined with a txid.
func parseKey(req apireq.Keyed, bad *apierr.Invalid) string {
	key := req.GetKey()
	switch {
	case key == "":
	case txn.CheckKey(key) != nil:
		bad.Add(apierr.ReasonInvalidRequest, "key", "%v", txn.ErrInvalidKey)
	case req.GetTxid() != "":
		bad.Add(apierr.ReasonInvalidRequest, "key", "cannot be combined with a txid; omit the txid, because decree generates one for each attempt")
	}
	return key
}

func parseTxID(s string, bad *apierr.Invalid) txn.TxID {
	id, err := txn.ParseTxID(s)
	switch {
	case s == "":
		bad.Add(apierr.ReasonMalformedTxID, "txid", "is missing")
	case err != nil:
		bad.Add(apierr.ReasonMalformedTxID, "txid", "%v", err)
	}
	return id
}

// txidOf reads the txid of a request that has no other field to check.
func txidOf(s string) (txn.TxID, error) {
	var bad apierr.Invalid
	id := parseTxID(s, &bad)
	return id, bad.Err()
}

func parseWait(w decreev1.Wait, bad *apierr.Invalid) coordinator.Wait {
	switch w {
	case decreev1.Wait_WAIT_UNSPECIFIED, decreev1.Wait_WAIT_DELIVERY:
		return coordinator.WaitDelivery
	case decreev1.Wait_WAIT_DECISION:
		return coordinator.WaitDecision
	}
	bad.Add(apierr.ReasonInvalidRequest, "wait", "unknown value %d", w)
	return 0
}

// parseBranches reads the branches of a submission, a read or a commit.
func parseBranches(list []*decreev1.NewBranch, bad *apierr.Invalid) []txn.Branch {
	switch {
	case len(list) == 0:
		bad.Add(apierr.ReasonEmpty, "branches", "a transaction needs at least one branch")
		return nil
	case len(list) > txn.MaxBranches:
		bad.Add(apierr.ReasonTooManyBranches, "branches", "%d branches exceeds the limit of %d", len(list), txn.MaxBranches)
		return nil
	}
	branches := make([]txn.Branch, len(list))
	for i, b := range list {
		branches[i] = parseBranch(place(i), b, bad)
	}
	return branches
}

// checkDistinct rejects a second branch for one participant.
func checkDistinct(list []*decreev1.NewBranch, bad *apierr.Invalid) {
	if len(list) > txn.MaxBranches {
		return // parseBranches has reported that
	}
	earlier := firstIndex(list)
	for i, b := range list {
		if first := earlier(i); first < i {
			bad.Add(apierr.ReasonDuplicateBranch, place(i).field(".participant"), "%q is already used by branches[%d]", b.GetParticipant(), first)
		}
	}
}

// checkExported checks the participants of an Export.
func checkExported(names []string, bad *apierr.Invalid) {
	switch {
	case len(names) == 0:
		bad.Add(apierr.ReasonEmpty, "participants", "an export needs at least one participant")
	case len(names) > txn.MaxBranches:
		bad.Add(apierr.ReasonTooManyBranches, "participants", "%d participants exceeds the limit of %d", len(names), txn.MaxBranches)
		return
	}
	for i, name := range names {
		field := fmt.Sprintf("participants[%d]", i)
		if name == "" {
			bad.Add(apierr.ReasonInvalidRequest, field, "is empty")
		} else if slices.Contains(names[:i], name) {
			bad.Add(apierr.ReasonDuplicateBranch, field, "%q is listed twice", name)
		}
	}
}

// writtenJSON returns the written_json of each branch, or nil if none has any.
func writtenJSON(list []*decreev1.NewBranch) (written [][]byte) {
	for i, b := range list {
		if len(b.GetWrittenJson()) == 0 {
			continue
		}
		if written == nil {
			written = make([][]byte, len(list))
		}
		written[i] = b.GetWrittenJson()
	}
	return written
}

// fewBranches is the largest number of branches for which a linear search is faster than a map.
const fewBranches = 16

// firstIndex returns a function that maps a branch's index to the index of the first branch with
// the same participant.
func firstIndex(list []*decreev1.NewBranch) func(i int) int {
	if len(list) <= fewBranches {
		return func(i int) int {
			return slices.IndexFunc(list, func(b *decreev1.NewBranch) bool { return b.GetParticipant() == list[i].GetParticipant() })
		}
	}
	first := make(map[string]int, len(list))
	for i, b := range list {
		if _, ok := first[b.GetParticipant()]; !ok {
			first[b.GetParticipant()] = i
		}
	}
	return func(i int) int { return first[list[i].GetParticipant()] }
}

// place is a branch's index in its request, or onlyBranch.
type place int

const onlyBranch place = -1

// field names one of the branch's fields, for a violation.
func (p place) field(name string) string {
	if p == onlyBranch {
		return "branch" + name
	}
	return fmt.Sprintf("branches[%d]%s", int(p), name)
}

func parseBranch(at place, b *decreev1.NewBranch, bad *apierr.Invalid) txn.Branch {
	if b.GetParticipant() == "" {
		bad.Add(apierr.ReasonInvalidRequest, at.field(".participant"), "is missing")
	}
	payload, err := apijson.Payload(b)
	if err != nil {
		bad.Add(apierr.ReasonInvalidRequest, at.field(".json"), "%v", err)
	}
	return txn.NewBranch(b.GetParticipant(), payload)
}

// parseEnlisted reads the branch of an Enlist.
func parseEnlisted(req *decreev1.EnlistRequest, bad *apierr.Invalid) txn.Branch {
	if req.GetExternal() && req.GetBranch().GetContent() != nil {
		bad.Add(apierr.ReasonInvalidRequest, "branch", "an external branch cannot have a payload, because the application runs it")
	}
	b := parseBranch(onlyBranch, req.GetBranch(), bad)
	b.External = req.GetExternal()
	return b
}

func parseVotes(list []*decreev1.BranchVote, bad *apierr.Invalid) []txn.BranchVote {
	if len(list) > txn.MaxBranches {
		bad.Add(apierr.ReasonTooManyBranches, "votes", "%d votes exceeds the limit of %d", len(list), txn.MaxBranches)
		return nil
	}
	votes := make([]txn.BranchVote, 0, len(list))
	seen, size := make(map[uint32]bool, len(list)), 0
	for i, v := range list {
		field := fmt.Sprintf("votes[%d]", i)
		if v.GetBranch() < 1 || v.GetBranch() > txn.MaxBranches {
			bad.Add(apierr.ReasonNoSuchBranch, field+".branch", "must be between 1 and %d", txn.MaxBranches)
		}
		if v.GetVote() < decreev1.Vote_VOTE_COMMIT || v.GetVote() > decreev1.Vote_VOTE_ABORT {
			bad.Add(apierr.ReasonInvalidRequest, field+".vote", "invalid vote %s", v.GetVote())
		}
		if seen[v.GetBranch()] {
			bad.Add(apierr.ReasonInvalidRequest, field+".branch", "branch %d has more than one vote", v.GetBranch())
		}
		seen[v.GetBranch()] = true
		if size += len(v.GetResult()); len(v.GetResult()) > txn.MaxResult || size > txn.MaxResults {
			bad.Add(apierr.ReasonTooLarge, field+".result", "%d bytes is too large; the limit is %d per result and %d for all results", len(v.GetResult()), txn.MaxResult, txn.MaxResults)
		}
		votes = append(votes, txn.BranchVote{
			Branch: int(v.GetBranch()), Vote: txn.Vote(v.GetVote()),
			Reason: clip(v.GetReason(), txn.MaxReasonDetail), Retry: v.GetRetry(), Result: v.GetResult(),
			Record: strings.Join(parseLocations(field+".locations", v.GetLocations(), bad), " "),
		})
	}
	return votes
}

func parseStates(list []decreev1.State, bad *apierr.Invalid) []txn.State {
	states := make([]txn.State, 0, len(list))
	for i, st := range list {
		if st < decreev1.State_STATE_ACTIVE || st > decreev1.State_STATE_ABORTED {
			bad.Add(apierr.ReasonInvalidRequest, fmt.Sprintf("states[%d]", i), "invalid state %s", st)
			continue
		}
		states = append(states, txn.State(st))
	}
	return states
}

// parseCursor reads a page token, which is the last txid of the previous page.
func parseCursor(token string, bad *apierr.Invalid) txn.TxID {
	if token == "" {
		return txn.TxID{}
	}
	id, err := txn.ParseTxID(token)
	if err != nil {
		bad.Add(apierr.ReasonInvalidRequest, "page_token", "invalid token; use the token returned with the previous page")
	}
	return id
}

// parseTime returns 0 if t is nil. It moves any other time into the range of cluster time.
func parseTime(field string, t *timestamppb.Timestamp, bad *apierr.Invalid) txn.Time {
	if t == nil {
		return 0
	}
	if err := t.CheckValid(); err != nil {
		bad.Add(apierr.ReasonInvalidRequest, field, "%v", err)
	}
	return txn.Time(max(1, t.AsTime().Sub(time.Unix(0, 0)))) // Sub does not overflow.
}

// clip truncates s to the given number of bytes without splitting a UTF-8 character.
func clip(s string, most int) string {
	if len(s) <= most {
		return s
	}
	for !utf8.RuneStart(s[most]) {
		most--
	}
	return s[:most]
}
