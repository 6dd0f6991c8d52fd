package participanttest

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// Exchange records one operation on a service and its response.
type Exchange struct {
	// Operation is prepare, commit, abort, status or recover for a protocol
	// call, and count or crash for a call of [Service.Count] or
	// [Service.Crash].
	Operation string `json:"operation"`
	Cluster   string `json:"cluster,omitempty"`
	TxID      string `json:"txid,omitempty"`
	Branch    int    `json:"branch,omitempty"`
	Epoch     uint64 `json:"epoch,omitempty,string"`
	HorizonMS int64  `json:"horizon_ms,omitempty,string"`
	Payload   string `json:"payload,omitempty"` // for count, the counter's name
	Answer    string `json:"answer"`
}

// journal records the exchanges of one check. Its zero value is ready for use.
type journal struct {
	mu        sync.Mutex // guards the fields below
	exchanges []Exchange
	waiting   map[branchID]waiting
	epochs    map[string]uint64 // the highest of each cluster
}

// waiting is a branch that may be prepared and has not ended.
type waiting struct {
	branch    participants.Branch
	committed bool // a commit was sent
}

func (j *journal) add(e Exchange) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.exchanges = append(j.exchanges, e)
}

var counterName = regexp.MustCompile(`counter (\w+)`)

// relevantExchanges returns the last n exchanges about the branch or counter that problem names.
// If it names neither, all exchanges qualify.
func (j *journal) relevantExchanges(problem string, n int) []Exchange {
	j.mu.Lock()
	defer j.mu.Unlock()
	counter := "\n" // matches no payload
	if named := counterName.FindStringSubmatch(problem); named != nil {
		counter = named[1]
	}
	branches := map[string]bool{}
	for _, e := range j.exchanges {
		if e.TxID != "" && (strings.Contains(problem, e.TxID) || strings.Contains(e.Payload, counter)) {
			branches[e.TxID] = true
		}
	}
	relevant := j.exchanges
	if len(branches) > 0 {
		relevant = nil
		for _, e := range j.exchanges {
			if branches[e.TxID] || e.Payload == counter || e.Operation == "crash" ||
				e.Operation == Recover.String() && strings.HasPrefix(problem, "recover") {
				relevant = append(relevant, e)
			}
		}
	}
	return relevant[max(0, len(relevant)-n):]
}

// branch records a call on a branch.
func (j *journal) branch(op Op, b participants.Branch, vote participants.Vote, err error) {
	answer := describe(op, vote, err)
	e := exchange(op.String(), b, answer)
	e.Payload = string(b.Payload)
	j.add(e)

	j.mu.Lock()
	defer j.mu.Unlock()
	if j.waiting == nil {
		j.waiting, j.epochs = map[branchID]waiting{}, map[string]uint64{}
	}
	j.epochs[b.Cluster] = max(j.epochs[b.Cluster], b.Epoch)
	k := idOf(b)
	held, known := j.waiting[k]
	switch {
	case errors.Is(err, participants.ErrStaleEpoch):
	case op == Prepare:
		if !known && (err != nil || vote.Kind == txn.VoteCommit) {
			j.waiting[k] = waiting{branch: b}
		}
	case err == nil || errors.As(err, new(*participants.Heuristic)):
		delete(j.waiting, k)
	case known && op == Commit:
		held.committed = true
		j.waiting[k] = held
	}
}

func exchange(operation string, b participants.Branch, answer string) Exchange {
	return Exchange{
		Operation: operation, Cluster: b.Cluster, TxID: b.TxID.String(), Branch: b.Number,
		Epoch: b.Epoch, HorizonMS: int64(b.Horizon) / int64(time.Millisecond), Answer: answer,
	}
}

// describe formats a response in the contract's terms.
func describe(op Op, vote participants.Vote, err error) string {
	var h *participants.Heuristic
	switch {
	case errors.As(err, &h):
		return h.Error()
	case errors.Is(err, context.Canceled):
		return "no response: the call was canceled"
	case err != nil:
		return "error: " + err.Error()
	case op == Commit:
		return "committed"
	case op == Abort:
		return "aborted"
	}
	answer := "vote " + vote.Kind.String()
	if vote.Reason != "" {
		answer += ": " + vote.Reason
	}
	if vote.Retry {
		answer += " (retry)"
	}
	if vote.Result != "" {
		answer += ", result " + vote.Result
	}
	return answer
}

// settle finishes the branches that the check left prepared, to release their locks.
func (j *journal) settle(ctx context.Context, p participants.Participant) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, w := range j.waiting {
		b := w.branch
		b.Epoch, b.Digest, b.Payload = j.epochs[b.Cluster], txn.Digest{}, nil
		end := p.Abort
		if w.committed {
			end = p.Commit
		}
		if err := end(ctx, b); err != nil && ctx.Err() != nil {
			return // This call may be the one that the check found broken.
		}
	}
}

// recorder wraps a participant and records its calls in a journal.
type recorder struct {
	participants.Participant
	journal *journal
}

func (r recorder) Prepare(ctx context.Context, b participants.Branch) (participants.Vote, error) {
	v, err := r.Participant.Prepare(ctx, b)
	r.journal.branch(Prepare, b, v, err)
	return v, err
}

func (r recorder) Commit(ctx context.Context, b participants.Branch) error {
	err := r.Participant.Commit(ctx, b)
	r.journal.branch(Commit, b, participants.Vote{}, err)
	return err
}

func (r recorder) Abort(ctx context.Context, b participants.Branch) error {
	err := r.Participant.Abort(ctx, b)
	r.journal.branch(Abort, b, participants.Vote{}, err)
	return err
}

func (r recorder) Recover(ctx context.Context, cluster string) ([]participants.Branch, error) {
	list, err := r.Participant.Recover(ctx, cluster)
	e := Exchange{Operation: Recover.String(), Cluster: cluster, Answer: listed(list)}
	if err != nil {
		e.Answer = "error: " + err.Error()
	}
	r.journal.add(e)
	return list, err
}

// maxListed is the maximum number of branches that listed names.
const maxListed = 3

func listed(list []participants.Branch) string {
	if len(list) == 0 {
		return "nothing is prepared"
	}
	var names []string
	for _, b := range list[:min(len(list), maxListed)] {
		names = append(names, b.Name())
	}
	if more := len(list) - len(names); more > 0 {
		names = append(names, strconv.Itoa(more)+" more")
	}
	return strings.Join(names, ", ")
}

// statusRecorder is a recorder that also implements participants.StatusReporter.
type statusRecorder struct {
	recorder
	reporter participants.StatusReporter
}

func (r statusRecorder) Status(ctx context.Context, b participants.Branch) (participants.Status, error) {
	status, err := r.reporter.Status(ctx, b)
	answer := status.String()
	if err != nil {
		answer = fmt.Sprintf("error: %v", err)
	}
	r.journal.add(exchange("status", b, answer))
	return status, err
}
