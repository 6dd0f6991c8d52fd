package httpparticipant

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

func (s *server) prepare(ctx context.Context, body []byte) (response, error) {
	b, err := readPrepare(body)
	if err != nil {
		return response{}, invalid(err)
	}
	vote, err := s.participant.Prepare(ctx, b)
	if err != nil {
		return response{}, err
	}
	switch vote.Kind {
	case txn.VoteCommit:
		return ok(withResult(voteCommit, vote.Result)), nil
	case txn.VoteReadOnly:
		return ok(withResult(voteReadOnly, vote.Result)), nil
	case txn.VoteAbort:
		return conflict(voteAnswer{Vote: voteAbort, Reason: cleanReason(vote.Reason), Retry: vote.Retry}), nil
	default:
		return response{}, fmt.Errorf("the participant returned invalid vote %s", vote.Kind)
	}
}

func withResult(vote, result string) voteAnswer {
	if utf8.ValidString(result) && json.Valid([]byte(result)) {
		return voteAnswer{Vote: vote, Result: json.RawMessage(result)}
	}
	return voteAnswer{Vote: vote, ResultBase64: base64.StdEncoding.EncodeToString([]byte(result))}
}

func (s *server) commit(ctx context.Context, body []byte) (response, error) {
	b, err := readBranch(body)
	if err != nil {
		return response{}, invalid(err)
	}
	return receiptToWire(statusCommitted, s.participant.Commit(ctx, b))
}

func (s *server) abort(ctx context.Context, body []byte) (response, error) {
	b, err := readBranch(body)
	if err != nil {
		return response{}, invalid(err)
	}
	return receiptToWire(statusAborted, s.participant.Abort(ctx, b))
}

// receiptToWire builds the response to a commit or abort. Any error other than a heuristic outcome
// is returned to the caller.
func receiptToWire(done string, err error) (response, error) {
	var h *participants.Heuristic
	switch {
	case err == nil:
		return ok(statusAnswer{done}), nil
	case errors.As(err, &h):
		word, known := heuristicToWire(h.Receipt)
		if !known {
			return response{}, fmt.Errorf("the participant reported invalid heuristic outcome %s", h.Receipt)
		}
		return conflict(heuristicAnswer{word, cleanReason(h.Detail)}), nil
	default:
		return response{}, err
	}
}

func (s *server) status(ctx context.Context, body []byte) (response, error) {
	b, err := readBranch(body)
	if err != nil {
		return response{}, invalid(err)
	}
	reporter, can := s.participant.(participants.StatusReporter)
	if !can {
		return response{}, refuse(http.StatusNotImplemented, errorUnsupported, "the participant does not support reporting branch status")
	}
	status, err := reporter.Status(ctx, b)
	if err != nil {
		return response{}, err
	}
	switch status {
	case participants.StatusUnknown:
		return ok(statusAnswer{statusUnknown}), nil
	case participants.StatusPrepared:
		return ok(statusAnswer{statusPrepared}), nil
	case participants.StatusCommitted:
		return ok(statusAnswer{statusCommitted}), nil
	case participants.StatusAborted:
		return ok(statusAnswer{statusAborted}), nil
	default:
		return response{}, fmt.Errorf("the participant returned invalid status %s", status)
	}
}

// recover responds with "unsupported" if the participant's list may be incomplete, because the
// coordinator would rely on it (R4). Pages are sorted, and the cursor is the name of a page's last
// branch. A branch that stays prepared is therefore always listed, even if others are added or
// removed between pages.
func (s *server) recover(ctx context.Context, body []byte) (response, error) {
	request, err := readRecover(body)
	if err != nil {
		return response{}, invalid(err)
	}
	after, err := readCursor(request.Cursor)
	if err != nil {
		return response{}, invalid(err)
	}
	branches, err := s.participant.Recover(ctx, request.Cluster)
	if err != nil {
		return response{}, err
	}
	if !s.participant.Recovers() {
		return response{}, refuse(http.StatusNotImplemented, errorUnsupported,
			"the participant does not support listing its prepared branches")
	}
	return ok(pageOf(branches, after, request.Limit)), nil
}

// pageOf returns a page of the branches that sort after the given one.
func pageOf(branches []participants.Branch, after participants.Branch, limit int) recoverAnswer {
	branches = slices.SortedFunc(slices.Values(branches), byName)
	start, found := slices.BinarySearchFunc(branches, after, byName)
	if found {
		start++
	}
	branches = branches[start:]
	page := recoverAnswer{Branches: []preparedBranch{}} // an empty list, never null
	if limit = min(limit, pageLimit); len(branches) > limit {
		branches = branches[:limit]
		last := branches[limit-1]
		page.NextCursor = last.TxID.String() + "/" + strconv.Itoa(last.Number)
	}
	for _, b := range branches {
		page.Branches = append(page.Branches, preparedBranch{b.TxID.String(), b.Number})
	}
	return page
}

// readCursor parses the branch name in a cursor. An empty cursor gives the zero name, which sorts
// before all others.
func readCursor(cursor string) (participants.Branch, error) {
	if cursor == "" {
		return participants.Branch{}, nil
	}
	id, number, _ := strings.Cut(cursor, "/")
	txid, err := txn.ParseTxID(id)
	n, numberErr := strconv.Atoi(number)
	if err != nil || numberErr != nil {
		return participants.Branch{}, errors.New("cursor: not issued by this service")
	}
	return participants.Branch{TxID: txid, Number: n}, nil
}

func byName(a, b participants.Branch) int {
	return cmp.Or(bytes.Compare(a.TxID[:], b.TxID[:]), cmp.Compare(a.Number, b.Number))
}
