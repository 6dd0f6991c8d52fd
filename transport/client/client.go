package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc"

	"github.com/decree-tx/decree/transport/api/decree/submitmany"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/deadlock"
)

// Config says where the cluster is.
type Config struct {
	// Endpoints are the gRPC addresses, host:port, of some or better all nodes. One
	// that answers is enough.
	Endpoints []string
	// Security secures the connections; the zero Security is plain text.
	Security Security
	// DialOptions are added to the client's own.
	DialOptions []grpc.DialOption
}

// Validate reports every problem at once.
func (c Config) Validate() error {
	if len(c.Endpoints) == 0 {
		return errors.New("decree: no endpoints")
	}
	var errs []error
	seen := make(map[string]bool)
	for _, e := range c.Endpoints {
		if _, _, err := net.SplitHostPort(e); err != nil {
			errs = append(errs, fmt.Errorf("decree: endpoint %q: want host:port", e))
		}
		if seen[e] {
			errs = append(errs, fmt.Errorf("decree: endpoint %q is given twice", e))
		}
		seen[e] = true
	}
	return errors.Join(errs...)
}

// Client talks to a decree cluster. It is safe for concurrent use; one for a
// process is enough.
type Client struct {
	endpoints *endpoints // set once by New
	// group is the cluster's, if it is one of several, once a refusal has named it. From
	// then on the client makes txids of that group.
	group atomic.Pointer[Group]
}

// New makes a client. It does not wait for a connection. Close it when done.
func New(cfg Config) (*Client, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	secured, err := cfg.Security.dialOptions()
	if err != nil {
		return nil, err
	}
	p, err := newEndpoints(cfg.Endpoints, append(secured, cfg.DialOptions...))
	if err != nil {
		return nil, err
	}
	return &Client{endpoints: p}, nil
}

// Close ends the client's connections and waits for its goroutines. Calls under
// way fail.
func (c *Client) Close() error { return c.endpoints.close() }

// NewTxID makes a txid: a UUIDv7, which carries the time of its making.
func NewTxID() (string, error) {
	id, err := uuid.NewV7()
	if err != nil {
		return "", fmt.Errorf("decree: make a txid: %w", err)
	}
	return id.String(), nil
}

// Submit runs a one-shot transaction. That it aborted is a Result and no error;
// see [Result.Err].
//
// Submit repeats the call under the same key or txid through leader failures until ctx
// ends, so that it returns one definite outcome. If ctx ends before the outcome
// is known, the error is an *[UnknownError] with the name to ask again with. Where
// participants can't be reached, or ctx ends between decision and delivery, the Result is
// not Delivered. Give ctx a deadline: without one, Submit waits for a cluster that is down.
//
// If t has neither Key nor TxID and is aborted to end a deadlock, Submit runs it again under a
// new txid, up to five times within t.Timeout. The Result or error names the latest txid; all
// earlier ones are aborted in every branch. Set TxID to get exactly one run.
func (c *Client) Submit(ctx context.Context, t Transaction) (Result, error) {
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
		err = errTwoNames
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
	return underNewID(c, func(txid string) (*decreev1.Result, error) {
		t.TxID = txid
		return c.submitAs(ctx, *t)
	})
}

// noTxID stands beside a key in the place of a txid. A node that is too old to know keys would
// run each repetition: this it refuses.
const noTxID = "-"

func (c *Client) submitAs(ctx context.Context, t Transaction) (*decreev1.Result, error) {
	req := &decreev1.SubmitRequest{Txid: text(t.TxID), Key: text(t.Key), Timeout: durationProto(t.Timeout), Wait: t.Wait.proto()}
	if t.Key != "" {
		req.Txid = noTxID
	}
	var err error
	if req.Branches, err = protos(t.Branches); err != nil {
		return nil, err
	}
	ctx, span, traceparent := startSpan(ctx, "decree.Submit", t)
	req.Traceparent = traceparent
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

// Inquire returns an outcome that will never change, or Undecided while the transaction runs.
// A txid that the cluster does not know is aborted first and can then never run. So Inquire
// tells for certain what a Submit without an answer has done.
func (c *Client) Inquire(ctx context.Context, txid string) (Result, error) {
	k := &call{txid: txid}
	answer, err := do(ctx, c, k, rpc(decreev1.NewTransactionsClient, decreev1.TransactionsClient.Inquire, &decreev1.InquireRequest{Txid: text(txid)}))
	if err != nil {
		return Result{TxID: txid}, err
	}
	return resultOf(answer.GetResult()), nil
}
