package clienttest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/google/uuid"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// A node answers the client in the basic protocol. It supplies no templates, so every branch
// arrives in a call of its own.
type node struct {
	decreev1.UnimplementedTransactionsServer
	stubs Stubs // set once by newNode

	// mu guards the fields below and the transactions. It is released while a stub runs.
	mu        sync.Mutex
	begun     []*transaction
	byTxID    map[string]*transaction
	byKey     map[string]*transaction // the latest attempt
	committed []Branch
}

func newNode(stubs Stubs) *node {
	return &node{stubs: stubs, byTxID: map[string]*transaction{}, byKey: map[string]*transaction{}}
}

type transaction struct {
	txid, key string
	submitted bool
	labels    map[string]string
	branches  []*branch
	sealed    bool             // the commit has started
	blocksKey bool             // the key itself was aborted
	result    *decreev1.Result // nil until it is decided, and immutable
	decided   chan struct{}    // closed when result is set
}

type branch struct {
	Branch
	external bool
	early    bool // it is prepared when it is enlisted
	result   client.Value
}

func (t *transaction) payloads() (payloads []Branch) {
	for _, b := range t.branches {
		if !b.external {
			payloads = append(payloads, b.Branch)
		}
	}
	return payloads
}

func (t *transaction) committed() bool {
	return t.result.GetOutcome() == decreev1.Outcome_OUTCOME_COMMITTED
}

// decide sets the result, unless there is one.
func (t *transaction) decide(r *decreev1.Result) {
	if t.result == nil {
		r.Txid, r.Delivered, t.result = t.txid, true, r
		close(t.decided)
	}
}

func (t *transaction) abort(why *decreev1.AbortReason) {
	t.decide(&decreev1.Result{Outcome: decreev1.Outcome_OUTCOME_ABORTED, Reason: why})
}

func (t *transaction) replayed() *decreev1.Result {
	r := proto.CloneOf(t.result)
	r.Replayed = true
	return r
}

// refuseEnded returns the error for a call that needs an open transaction.
func (t *transaction) refuseEnded() error {
	switch {
	case t.result != nil && !t.committed():
		return refusal(client.ErrAborted, t.txid, "the transaction was aborted")
	case t.sealed:
		return refusal(client.ErrSealed, t.txid, "the transaction accepts no more branches")
	}
	return nil
}

func refusal(reason client.Reason, txid, format string, args ...any) error {
	info := &errdetails.ErrorInfo{Domain: "decree", Reason: string(reason), Metadata: map[string]string{"txid": txid}}
	st, err := status.Newf(codes.FailedPrecondition, format, args...).WithDetails(info)
	return cmp.Or(err, st.Err())
}

// find returns a transaction. It creates an unknown one, because the test of a service that joins
// can make its header up.
func (n *node) find(txid string) *transaction {
	t := n.byTxID[txid]
	if t == nil {
		t = &transaction{txid: txid, labels: map[string]string{}, decided: make(chan struct{})}
		n.byTxID[txid], n.begun = t, append(n.begun, t)
	}
	return t
}

// open starts a transaction, which becomes the latest attempt of its key.
func (n *node) open(txid, key string, labels map[string]string) *transaction {
	t := n.find(cmp.Or(txid, uuid.Must(uuid.NewV7()).String()))
	maps.Copy(t.labels, labels)
	if t.key = key; key != "" {
		n.byKey[key] = t
	}
	return t
}

// await waits for a transaction's decision, without holding mu.
func (n *node) await(ctx context.Context, t *transaction) error {
	n.mu.Unlock()
	defer n.mu.Lock()
	select {
	case <-t.decided:
		return nil
	case <-ctx.Done():
		return status.FromContextError(ctx.Err()).Err()
	}
}

func (n *node) Submit(ctx context.Context, r *decreev1.SubmitRequest) (*decreev1.SubmitResponse, error) {
	var branches []*branch
	for _, b := range r.GetBranches() {
		branches = append(branches, &branch{Branch: Branch{b.GetParticipant(), client.Value(b.GetPayload())}})
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	for {
		earlier, reused := n.byTxID[r.GetTxid()], client.ErrReused
		if r.GetKey() != "" {
			earlier, reused = n.byKey[r.GetKey()], client.ErrKeyReused
		}
		if earlier == nil {
			break
		}
		if len(earlier.branches) > 0 && !slices.EqualFunc(earlier.branches, branches, func(a, b *branch) bool { return a.Branch == b.Branch }) {
			return nil, refusal(reused, "", "%q was already used with different branches", cmp.Or(r.GetKey(), r.GetTxid()))
		}
		if earlier.result == nil {
			if err := n.await(ctx, earlier); err != nil {
				return nil, err
			}
			continue
		}
		if r.GetKey() != "" && earlier.result.GetReason().GetRetry() && !earlier.blocksKey {
			break
		}
		return &decreev1.SubmitResponse{Result: earlier.replayed()}, nil
	}
	t := n.open(r.GetTxid(), r.GetKey(), r.GetLabels())
	t.branches, t.submitted = branches, true
	n.commit(t, nil)
	return &decreev1.SubmitResponse{Result: t.result}, nil
}

func (n *node) Begin(_ context.Context, r *decreev1.BeginRequest) (*decreev1.BeginResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	switch earlier := n.byKey[r.GetKey()]; {
	case earlier == nil:
	case earlier.result == nil:
		return nil, refusal(client.ErrKeyInProgress, earlier.txid, "another attempt with the key %q is undecided", r.GetKey())
	case earlier.submitted && !earlier.blocksKey:
		return nil, refusal(client.ErrKeyReused, "", "%q was already used for a submission", r.GetKey())
	case earlier.committed():
		return &decreev1.BeginResponse{Txid: earlier.txid, Result: earlier.replayed()}, nil
	case earlier.blocksKey:
		return nil, refusal(client.ErrAborted, earlier.txid, "the key %q was aborted", r.GetKey())
	}
	t := n.open(r.GetTxid(), r.GetKey(), r.GetLabels())
	if err := t.refuseEnded(); err != nil {
		return nil, err
	}
	response := &decreev1.BeginResponse{
		Txid: t.txid, Join: t.txid + "." + cmp.Or(r.GetSecret(), uuid.NewString()),
		Deadline: timestamppb.New(time.Now().Add(cmp.Or(r.GetTimeout().AsDuration(), time.Minute))),
	}
	for _, participant := range r.GetExternal() {
		enlisted, err := n.enlist(t, &branch{Branch: Branch{Participant: participant}, external: true}, true)
		if err != nil {
			return nil, err
		}
		response.Branches = append(response.Branches, enlisted)
	}
	return response, nil
}

func (n *node) Enlist(_ context.Context, r *decreev1.EnlistRequest) (*decreev1.EnlistResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	t := n.find(r.GetTxid())
	if err := t.refuseEnded(); err != nil {
		return nil, err
	}
	maps.Copy(t.labels, r.GetLabels())
	added := Branch{r.GetBranch().GetParticipant(), client.Value(r.GetBranch().GetPayload())}
	return n.enlist(t, &branch{Branch: added, external: r.GetExternal(), early: r.GetPrepare()}, r.GetCallId() == "")
}

// enlist adds a branch. If repeatable is true, an equal branch means that the call is a repetition.
func (n *node) enlist(t *transaction, b *branch, repeatable bool) (*decreev1.EnlistResponse, error) {
	if b.early && n.stubs[b.Participant] == nil {
		return nil, refusal(client.ErrUnknownParticipant, t.txid,
			"%q has no result, because this test does not call decree; give it a stub in clienttest.Simulate", b.Participant)
	}
	for i, other := range t.branches {
		switch {
		case other.Participant != b.Participant:
		case repeatable && other.Branch == b.Branch && other.external == b.external && other.early == b.early:
			return t.enlisted(i), nil
		case repeatable || other.external || other.early || b.external || b.early: // Any other participant could be a broker.
			return nil, refusal(client.ErrDuplicateBranch, t.txid, "%q already has a branch in this transaction", b.Participant)
		}
	}
	i := len(t.branches)
	t.branches = append(t.branches, b)
	if b.early {
		n.prepare(t, i)
	}
	return t.enlisted(i), t.refuseEnded()
}

func (t *transaction) enlisted(i int) *decreev1.EnlistResponse {
	b := t.branches[i]
	r := &decreev1.EnlistResponse{Branch: uint32(i + 1), Participant: b.Participant, Result: []byte(b.result)}
	if b.external {
		r.Sql = &decreev1.BranchSQL{Dialect: client.SimulatedDialect}
	}
	return r
}

// prepare asks a branch's stub, and aborts the transaction after a no vote.
func (n *node) prepare(t *transaction, i int) {
	b := t.branches[i]
	result, err := n.callStub(b.Branch)
	if err == nil && result != nil {
		b.result, err = client.ValueOf(result)
	}
	if err == nil {
		return
	}
	why := &decreev1.AbortReason{Code: decreev1.AbortCode_ABORT_CODE_VOTE, Branch: uint32(i + 1), Participant: b.Participant, Detail: err.Error()}
	if decline, ok := errors.AsType[*Decline](err); ok {
		if why.Retry = decline.Retry; decline.Values != nil {
			values, err := client.ValueOf(decline.Values)
			if why.Values = []byte(values); err != nil {
				why.Detail = fmt.Sprintf("%s (%v)", why.Detail, err)
			}
		}
	}
	why.Detail = strings.ToValidUTF8(why.Detail, "\uFFFD") // Otherwise the response could not be encoded.
	t.abort(why)
}

// callStub releases mu meanwhile, because a stub may use the simulation.
func (n *node) callStub(b Branch) (any, error) {
	n.mu.Unlock()
	defer n.mu.Lock()
	return n.stubs[b.Participant](b.Payload)
}

// commit prepares the remaining branches, and decides the transaction.
func (n *node) commit(t *transaction, value []byte) {
	t.sealed = true
	results := map[string][]byte{}
	for i, b := range t.branches {
		if t.result == nil && !b.external && !b.early && n.stubs[b.Participant] != nil {
			n.prepare(t, i)
		}
		if b.result != "" {
			results[b.Participant] = []byte(b.result)
		}
	}
	if t.result == nil {
		t.decide(&decreev1.Result{Outcome: decreev1.Outcome_OUTCOME_COMMITTED, Results: results, Value: value})
		n.committed = append(n.committed, t.payloads()...)
	}
}

func (n *node) Commit(ctx context.Context, r *decreev1.CommitRequest) (*decreev1.CommitResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	t := n.find(r.GetTxid())
	if t.sealed { // The call is a repetition.
		err := n.await(ctx, t)
		return &decreev1.CommitResponse{Result: t.result}, err
	}
	if err := t.refuseEnded(); err != nil {
		return nil, err
	}
	maps.Copy(t.labels, r.GetLabels())
	for _, v := range r.GetVotes() {
		if v.GetVote() == decreev1.Vote_VOTE_ABORT {
			t.abort(&decreev1.AbortReason{Code: decreev1.AbortCode_ABORT_CODE_VOTE, Branch: v.GetBranch(), Detail: v.GetReason(), Retry: v.GetRetry()})
		}
	}
	n.commit(t, r.GetRawValue())
	return &decreev1.CommitResponse{Result: t.result}, nil
}

func (n *node) Abort(_ context.Context, r *decreev1.AbortRequest) (*decreev1.AbortResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	t := n.named(r.GetTxid(), r.GetKey())
	if t.committed() {
		return nil, refusal(client.ErrCommitted, t.txid, "the transaction has committed")
	}
	if t.result == nil {
		maps.Copy(t.labels, r.GetLabels())
	}
	t.blocksKey = t.blocksKey || r.GetKey() != ""
	t.abort(&decreev1.AbortReason{Code: decreev1.AbortCode_ABORT_CODE_CLIENT, Detail: r.GetReason()})
	return &decreev1.AbortResponse{Result: t.result}, nil
}

func (n *node) Inquire(_ context.Context, r *decreev1.InquireRequest) (*decreev1.InquireResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	known := n.byTxID[r.GetTxid()] != nil || n.byKey[r.GetKey()] != nil
	t := n.named(r.GetTxid(), r.GetKey())
	if !known {
		t.abort(&decreev1.AbortReason{Code: decreev1.AbortCode_ABORT_CODE_PRESUMED})
	}
	t.blocksKey = t.blocksKey || r.GetKey() != "" && t.result != nil && !t.committed()
	return &decreev1.InquireResponse{Result: cmp.Or(t.result, &decreev1.Result{Txid: t.txid})}, nil
}

// named returns the transaction that a request names by its txid or its key.
func (n *node) named(txid, key string) *transaction {
	if key == "" {
		return n.find(txid)
	}
	if t := n.byKey[key]; t != nil {
		return t
	}
	return n.open("", key, nil)
}
