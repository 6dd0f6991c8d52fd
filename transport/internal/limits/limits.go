// Package limits bounds the calls and the memory that requests take on a node (R14).
//
// A large request first reserves its size (memory.go), and only then is it read (grpc.go, or the HTTP API).
// A request with an impossible number of values is rejected before it is decoded (values.go). After it has
// been decoded and authorized, it takes a slot among the node's calls and connections (calls.go). Package
// budget shares each of these resources among callers and kinds of request.
//
// These invariants hold over gRPC and HTTP alike:
//   - No identity or set of participants can take all of a resource, and the requests that start work
//     leave room for those that finish it.
//   - A request of up to [SmallRequest] bytes never waits for memory.
//   - A call never waits for a slot. It gets BUSY, with a delay after which to retry.
package limits

import (
	"context"
	"hash/maphash"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/internal/budget"
	"github.com/decree-tx/decree/transport/internal/portmux"
)

// DefaultRequestBytes is the default limit on the size of a request.
const DefaultRequestBytes = 4 << 20

// Config configures a Limiter. Every field is required.
type Config struct {
	// MaxCalls limits the calls in flight, and MaxRequestBytes the size of one request.
	MaxCalls, MaxRequestBytes int
	// Stopping ends when the server begins to stop. Requests then stop waiting for memory.
	Stopping context.Context

	// Caller identifies the caller of a call whose request has not been received yet.
	Caller func(context.Context) certs.Identity
	// Connection returns the connection on which a call arrived.
	Connection func(context.Context) *portmux.Slot
	// Transaction looks in this node's state for the participants of a request that does not name them.
	Transaction func(txn.TxID) (*txn.Transaction, bool)
	// OnReject is called for a gRPC request that is refused before it reaches the interceptors.
	OnReject func(ctx context.Context, method string, err error)
}

// Limiter admits requests. It is safe for concurrent use.
type Limiter struct {
	// set once by New
	cfg   Config
	seed  maphash.Seed // for the classes in the budgets
	pools Pools
}

// Pools are the resources that a Limiter shares out.
type Pools struct {
	Calls *budget.Pool // the calls in flight
	// These count the bytes at each stage of a large request.
	Waiting, Reserved, Decoding *budget.Pool
}

// New returns a Limiter with nothing in use.
func New(cfg Config) *Limiter {
	return &Limiter{cfg: cfg, seed: maphash.MakeSeed(), pools: Pools{
		Calls:    budget.NewPool(cfg.MaxCalls),
		Waiting:  budget.NewPool(WaitingMemory),
		Reserved: budget.NewPool(max(requestMemory, cfg.MaxRequestBytes, minLargestRequests*cfg.MaxRequestBytes)),
		Decoding: budget.NewPool(decodingBytes),
	}}
}

// MaxRequestBytes returns the limit on the size of a request.
func (l *Limiter) MaxRequestBytes() int { return l.cfg.MaxRequestBytes }

// Pools lets the tests of a whole server inspect and fill the pools.
func (l *Limiter) Pools() Pools { return l.pools }
