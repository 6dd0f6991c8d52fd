package coordinatortest

import (
	"context"
	"encoding/binary"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// IDAt returns a txid with the given time, whose last byte is n.
func IDAt(at time.Time, n byte) (id txn.TxID) {
	binary.BigEndian.PutUint64(id[:8], uint64(at.UnixMilli())<<16)
	id[6], id[8], id[15] = 0x70, 0x80, n
	return id
}

// Transfer is a submission with a branch at each participant named.
func Transfer(id txn.TxID, names ...string) coordinator.Submission {
	s := coordinator.Submission{ID: id, Timeout: 10 * time.Second}
	for _, n := range names {
		s.Branches = append(s.Branches, txn.NewBranch(n, []byte("work for "+n)))
	}
	return s
}

// Pending is a Submit call in progress.
type Pending struct {
	Result coordinator.Result
	Err    error
	Done   chan struct{} // closed once Result and Err are set
}

// Submit starts a submission in the background.
func (r *Rig) Submit(ctx context.Context, s coordinator.Submission) *Pending {
	w := &Pending{Done: make(chan struct{})}
	go func() {
		defer close(w.Done)
		w.Result, w.Err = r.Run(ctx, s)
	}()
	return w
}

// Run calls Submit or SubmitAsync, depending on the variant of the scenario, and waits for the result.
func (r *Rig) Run(ctx context.Context, s coordinator.Submission) (coordinator.Result, error) {
	if r.async {
		return r.submitAsync(ctx, s)
	}
	return r.Coordinator.Submit(ctx, s)
}

// submitAsync implements Submit with SubmitAsync.
func (r *Rig) submitAsync(ctx context.Context, s coordinator.Submission) (coordinator.Result, error) {
	var w coordinator.Waiter
	results := make(AnswerChan, 1)
	if err := r.Coordinator.SubmitAsync(s, &w, results); err != nil {
		return coordinator.Result{}, err
	}
	defer context.AfterFunc(ctx, func() { r.Coordinator.StopWaiting(&w, context.Cause(ctx)) })()
	a := <-results
	return a.Result, a.Err
}

// AnswerChan is a coordinator.Listener that sends each answer to a channel.
type AnswerChan chan Answer

// Answer is the response to a submission.
type Answer struct {
	Result coordinator.Result
	Err    error
}

// Answered implements coordinator.Listener.
func (c AnswerChan) Answered(r coordinator.Result, err error) { c <- Answer{r, err} }

// Answered waits until all goroutines are idle, and reports whether the call has returned.
func (w *Pending) Answered() bool {
	synctest.Wait()
	return async.IsClosed(w.Done)
}

// MustRun submits a transaction and checks its decision.
func (r *Rig) MustRun(s coordinator.Submission, want txn.Decision) coordinator.Result {
	r.T.Helper()
	res, err := r.Run(context.Background(), s)
	r.MustDecide(res, err, want)
	return res
}

// MustEnd waits for a submission and checks its decision.
func (r *Rig) MustEnd(w *Pending, want txn.Decision) {
	r.T.Helper()
	<-w.Done
	r.MustDecide(w.Result, w.Err, want)
}

// MustDecide ends the test unless a call has returned the given decision.
func (r *Rig) MustDecide(res coordinator.Result, err error, want txn.Decision) {
	r.T.Helper()
	if err != nil {
		r.T.Fatalf("got error %v, want %s", err, want)
	}
	if res.Decision() != want {
		r.T.Fatalf("got %s (%s), want %s", res.Decision(), res.Transaction.Reason, want)
	}
}

// KeyedTransfer is a submission with a key.
func KeyedTransfer(key string, names ...string) coordinator.Submission {
	s := Transfer(txn.TxID{}, names...)
	s.Key = key
	return s
}

// Anonymous is the owner without authentication. Ann and Bob are authenticated clients.
var Anonymous, Ann, Bob = txn.Owner{}, txn.OwnerOf("client/ann"), txn.OwnerOf("client/bob")

// FinishedCommit commits a transaction at participant a, and returns its branch once the
// transaction has finished.
func (r *Rig) FinishedCommit() participants.Branch {
	id := r.NewID()
	r.MustRun(Transfer(id, "a"), txn.Commit)
	time.Sleep(time.Second)
	return r.Branch(id, 1)
}
