package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc"

	"github.com/decree-tx/decree/transport/api/decree/submitmany"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/deadlock"
)

// A Config describes how to connect to a cluster.
type Config struct {
	// Endpoints lists the nodes as host:port, http://host:port or https://host:port, with either
	// of a node's two API ports. Without a scheme, TLS is used if Security is set. One reachable
	// node is enough, but it is best to list them all.
	Endpoints []string
	// Security configures TLS and authentication. The zero value means plaintext. Administrative
	// calls then need the node's operator token, which the client finds if it runs under the same
	// account as a node, and otherwise takes from the variable DECREE_OPERATOR_TOKEN.
	Security Security
	// DialOptions are applied in addition to the client's own options.
	DialOptions []grpc.DialOption
}

// Validate returns an error that lists every problem in c, or nil if there are none.
func (c Config) Validate() error {
	if len(c.Endpoints) == 0 {
		return errors.New("decree: no endpoints")
	}
	var errs []error
	seen := make(map[string]bool)
	for _, e := range c.Endpoints {
		if _, _, err := parseEndpoint(e, c.Security); err != nil {
			errs = append(errs, err)
		}
		if seen[e] {
			errs = append(errs, fmt.Errorf("decree: endpoint %q is given twice", e))
		}
		seen[e] = true
	}
	return errors.Join(errs...)
}

// A Client is a connection to a decree cluster. It is safe for concurrent use, and a
// process needs only one.
type Client struct {
	endpoints *endpoints     // set once by New
	templates *templateCache // set once by New
	busy      lastBusy
	// group is the cluster's group, once an ErrOtherGroup has revealed it. From then on, the client
	// generates only txids that belong to it.
	group atomic.Pointer[Group]
}

// New returns a client for the cluster. It does not wait for a connection. The caller
// should call Close when finished.
func New(cfg Config) (*Client, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	p, err := newEndpoints(cfg)
	if err != nil {
		return nil, err
	}
	return &Client{endpoints: p, templates: &templateCache{}}, nil
}

// Close closes the client's connections and waits for its goroutines to exit. Calls in
// progress fail.
func (c *Client) Close() error { return c.endpoints.close() }

// NewTxID returns a new transaction ID. The ID is a UUIDv7, which includes its creation
// time.
func NewTxID() (string, error) {
	id, err := uuid.NewV7()
	if err != nil {
		return "", fmt.Errorf("decree: generate a txid: %w", err)
	}
	return id.String(), nil
}

// Submit runs a one-shot transaction. An abort is reported in the Result, not as an error;
// see [Result.Err].
//
// Submit retries through leader failures with the same key or txid until it has a definite
// outcome or ctx is done. If ctx is done first, the error is an *[UnknownError] that holds
// the key or txid to retry with. If a participant is unreachable, or ctx is done after the
// decision but before its delivery, [Result.Delivered] is false. Always give ctx a
// deadline; otherwise Submit waits indefinitely while the cluster is down.
//
// If t has neither Key nor TxID and is aborted to break a deadlock, Submit runs it again
// with a new txid, up to five times within t.Timeout. The Result or error has the latest
// txid; all earlier ones are aborted in every branch. Set TxID to get exactly one run.
//
// Inside a block, Submit returns [ErrNested].
func (c *Client) Submit(ctx context.Context, t Transaction) (Result, error) {
	if err := refuseNested(ctx, ""); err != nil {
		return Result{}, err
	}
	if t.Key != "" || t.TxID != "" {
		return c.submitOnce(ctx, t)
	}
	until := time.Now().Add(cmp.Or(t.Timeout, defaultTimeout))
	r, err := c.submitNew(ctx, &t)
	if deadlock.Caused(r.GetReason()) {
		r, err = deadlock.Request{
			Until: until,
			Await: func(ctx context.Context) (*decreev1.Result, error) {
				same := t
				same.Wait = WaitDelivery
				return c.submitAs(ctx, same)
			},
			Submit: func(ctx context.Context, timeout time.Duration) (*decreev1.Result, error) {
				t.Timeout = min(t.Timeout, timeout) // zero still means the server's default
				return c.submitNew(ctx, &t)
			},
		}.Rerun(ctx, r)
	}
	return submitted(t, r, err)
}

// defaultTimeout is how long a transaction without a Timeout is run again. It is the default of
// the servers, whose actual setting the client does not know.
const defaultTimeout = 15 * time.Second

// submitOnce is Submit without reruns after a deadlock.
func (c *Client) submitOnce(ctx context.Context, t Transaction) (Result, error) {
	var r *decreev1.Result
	var err error
	switch {
	case t.Key != "" && t.TxID != "":
		err = errKeyAndTxID
	case t.Key != "" || t.TxID != "":
		r, err = c.submitAs(ctx, t)
	default:
		r, err = c.submitNew(ctx, &t)
	}
	return submitted(t, r, err)
}

// submitted converts the response to t into what Submit returns.
func submitted(t Transaction, r *decreev1.Result, err error) (Result, error) {
	if err != nil {
		return Result{TxID: t.TxID}, err
	}
	return resultOf(r), nil
}

// submitNew submits t under a new txid, which it leaves in t.TxID.
func (c *Client) submitNew(ctx context.Context, t *Transaction) (*decreev1.Result, error) {
	return withNewTxID(c, func(txid string) (*decreev1.Result, error) {
		t.TxID = txid
		return c.submitAs(ctx, *t)
	})
}

func (c *Client) submitAs(ctx context.Context, t Transaction) (*decreev1.Result, error) {
	req := &decreev1.SubmitRequest{Txid: text(t.TxID), Key: text(t.Key), Timeout: durationProto(t.Timeout), Wait: t.Wait.proto(), Labels: labelsProto(t.Labels)}
	var err error
	if req.Branches, err = protos(t.Branches); err != nil {
		return nil, err
	}
	ctx, span, traceparent := startSpan(ctx, "decree.Submit", t)
	req.Traceparent, req.Tracestate = traceparent, span.SpanContext().TraceState().String()
	r, err := c.submit(ctx, &call{txid: t.TxID, key: t.Key}, req)
	endSpan(span, traceparent, Outcome(r.GetOutcome()), err)
	return r, err
}

func (c *Client) submit(ctx context.Context, k *call, req *decreev1.SubmitRequest) (*decreev1.Result, error) {
	return retry(ctx, c, k, func(ctx context.Context, at target) (*decreev1.Result, error) {
		if result, err := at.submitter.Submit(ctx, at.untilDeposed, req); !errors.Is(err, submitmany.ErrByCall) {
			return result, err
		}
		answer, err := attempt(ctx, at.endpoint, at.untilDeposed, func(ctx context.Context, conn *grpc.ClientConn) (*decreev1.SubmitResponse, error) {
			return decreev1.NewTransactionsClient(conn).Submit(ctx, req)
		})
		return answer.GetResult(), err
	})
}

// Inquire returns the final outcome of a transaction, or Undecided if it is still in
// progress. If the cluster does not know the txid, Inquire aborts it first so that it can
// never run. This makes Inquire the reliable way to find out what happened to a Submit
// that got no response.
func (c *Client) Inquire(ctx context.Context, txid string) (Result, error) {
	k := &call{txid: txid}
	answer, err := do(ctx, c, k, rpc(decreev1.NewTransactionsClient, decreev1.TransactionsClient.Inquire, &decreev1.InquireRequest{Txid: text(txid)}))
	if err != nil {
		return Result{TxID: txid}, err
	}
	return resultOf(answer.GetResult()), nil
}
