package client

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"time"

	"google.golang.org/grpc/connectivity"

	"github.com/decree-tx/decree/fsm/support/async"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// An earlyBegin is the Begin call of a block that did not wait for the response. The block
// calls start and stop, and owns the goroutine. The methods that report the call's state
// accept a nil receiver, which stands for a transaction that waited.
type earlyBegin struct {
	// These are set once by beginEarly.
	options  BeginOptions
	template *template
	request  *decreev1.BeginRequest

	sending chan struct{} // closed when the goroutine makes the call
	done    chan struct{} // closed when the call has ended
	err     error         // valid once done is closed

	// These are set once by start.
	refused context.Context         // ends, after done is closed, if a participant is overloaded
	expire  context.CancelCauseFunc // ends the context of the block's work
}

// beginGrace is how long a block that has ended waits for the response to Begin. It normally
// arrives before the outcome, and a node would count a canceled call as a failure.
const beginGrace = 250 * time.Millisecond

// earlyTemplate returns the template from which a block can start at once, or nil if it must
// wait for Begin.
func (c *Client) earlyTemplate(o BeginOptions) *template {
	connected := func(e *endpoint) bool { return e.conn.GetState() == connectivity.Ready }
	if o.start != startEarly || len(o.External) == 0 || o.Timeout < 0 || c.busy.recent() || !slices.ContainsFunc(c.endpoints.all, connected) {
		return nil
	}
	return c.templates.get(o)
}

// beginEarly returns a transaction that the cluster has not heard of yet.
func (c *Client) beginEarly(o BeginOptions, t *template) (*Tx, error) {
	id, err := t.newTxID()
	if err != nil {
		return nil, err
	}
	o.TxID = id.String()
	req := o.request(rand.Text())
	req.Template, req.Started = t.id, true
	tx := c.opened(o, o.TxID, o.TxID+"."+req.Secret, time.Now().Add(cmp.Or(o.Timeout, defaultInteractiveTimeout)))
	tx.external.list, tx.batches = t.fill(id, o.External), true
	tx.early = &earlyBegin{options: o, template: t, request: req, sending: make(chan struct{}), done: make(chan struct{})}
	return tx, nil
}

// start sends Begin in the background, and repeats it until stop is called. decree cannot time
// out a transaction that it does not know, so the returned context ends at the deadline unless
// Begin has succeeded.
func (e *earlyBegin) start(ctx context.Context, tx *Tx) (work context.Context, stop func()) {
	work, expire := context.WithCancelCause(ctx)
	ctx, cancel := context.WithDeadline(withTraceMetadata(context.WithoutCancel(ctx)), tx.Deadline)
	refused, refuse := context.WithCancel(context.Background())
	e.refused, e.expire = refused, expire
	exited := make(chan struct{})
	go func() {
		defer close(exited)
		close(e.sending)
		e.err = e.send(ctx, tx.client)
		close(e.done)
		if overload(e.err) != nil {
			refuse()
		}
		if e.err != nil {
			<-ctx.Done()
			expire(e.timedOut())
		}
	}()
	return work, func() {
		if !async.IsClosed(e.done) {
			async.SleepOrWake(ctx, beginGrace, e.done)
		}
		expire(nil)
		cancel()
		<-exited
	}
}

// interruptIfRefused makes a refusal end the block's work, which rolls back its branches, until stop is
// called. That must be before PREPARE, because an interrupted PREPARE could finish after the rollback.
func (e *earlyBegin) interruptIfRefused() (stop func() bool) {
	return context.AfterFunc(e.refused, func() { e.expire(e.err) })
}

func (e *earlyBegin) send(ctx context.Context, c *Client) error {
	response, err := do(ctx, c, &call{txid: e.options.TxID, holdsLocks: true}, rpc(decreev1.NewTransactionsClient, decreev1.TransactionsClient.Begin, e.request))
	current := c.templates.update(e.options, e.template, response)
	switch {
	case err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded):
		return e.timedOut()
	case err == nil && current == nil:
		return &Error{Reason: ErrTemplateStale, TxID: e.options.TxID, Message: "the cluster no longer supplies templates"}
	}
	return beforeCommit(ctx, err)
}

func (e *earlyBegin) timedOut() error {
	return &AbortedError{TxID: e.options.TxID, Reason: AbortReason{Code: AbortTimeout, Detail: "no node accepted the transaction in time", Retry: true}}
}

// failure returns the call's error if it is known to have failed.
func (e *earlyBegin) failure() error {
	if e == nil || !async.IsClosed(e.done) {
		return nil
	}
	return e.err
}

// unconfirmed returns the request unless it has succeeded. Other calls then carry it.
func (e *earlyBegin) unconfirmed() *decreev1.BeginRequest {
	if e == nil || async.IsClosed(e.done) && e.err == nil {
		return nil
	}
	return e.request
}
