package limits

import (
	"bytes"
	"context"
	"io"
	"math/bits"
	"time"

	"github.com/decree-tx/decree/coordinator"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/internal/apireq"
	"github.com/decree-tx/decree/transport/internal/budget"
)

// This file limits the memory of large requests, over HTTP and gRPC alike. A request reserves its size
// before its body is read, and keeps the reservation until it is answered. It takes its turn again to
// be decoded, because a body of many small values briefly needs a hundred times its size.

const (
	// SmallRequest is the size up to which a request never waits for memory. It is about what a call's
	// goroutine and buffers cost anyway.
	SmallRequest = 16 << 10
	// requestMemory limits the bytes of the large requests in progress. The leader has several copies
	// of each: in the call, the log, the state machine and the call to the participant.
	requestMemory = 64 << 20
	// minLargestRequests raises that limit with Config.MaxRequestBytes.
	minLargestRequests = 8

	// StreamWindow is how much of a request an HTTP/2 client can send before the node reads it.
	StreamWindow = 256 << 10
	// WaitingMemory limits what has been received of the requests that wait for a reservation.
	WaitingMemory = 64 << 20
	// memoryWait is how long a request waits for its reservation, or to be decoded. It must be below
	// the HTTP API's timeout for a body.
	memoryWait = 15 * time.Second

	// decodingBytes limits the bytes that are being decoded. No request counts for more than
	// maxDecodingClaim, because maxValues keeps a longer one from having more values.
	decodingBytes    = 3 << 20
	maxDecodingClaim = 1 << 20
)

var errNoMemory = &coordinator.BusyError{What: "too many large requests on this node", RetryAfter: time.Second}

// Reservation is the memory of one request. One goroutine at a time uses it.
type Reservation struct {
	limiter *Limiter
	method  string
	claim   budget.Claim // held in reserved; zero for a small request

	// These are set between Request and Wait.
	wanted  budget.Claim
	waiting budget.Claim // held in waiting
}

// NewReservation returns an empty reservation for a request to a method. It can be used again after Release.
func (l *Limiter) NewReservation(method string) Reservation {
	return Reservation{limiter: l, method: method}
}

// Reserve waits until the call in ctx may read size bytes, of which up to buffered arrive regardless.
// It does nothing if the request is small or has its reservation.
func (r *Reservation) Reserve(ctx context.Context, size, buffered int) error {
	if size <= SmallRequest || r.claim.Amount > 0 {
		return nil
	}
	who := r.limiter.cfg.Caller(ctx) // Only health checks get here without an identity.
	if r.isFrame() {
		return r.acquire(ctx, r.claimFor(who, size))
	}
	if err := r.Request(who, size, buffered); err != nil || !r.MustWait() {
		return err
	}
	conn := r.limiter.cfg.Connection(ctx)
	if !conn.Enter(r.wanted.Class) {
		r.stopWaiting()
		return errNoConnections
	}
	defer conn.Receiving()
	defer conn.Leave()
	ctx, cancel := apireq.WithBudget(ctx, memoryWait)
	defer cancel()
	return r.Wait(ctx)
}

// isFrame reports whether the request is a frame of SubmitMany. It waits for as long as necessary,
// because BUSY can be sent only for a submission whose sequence number has been decoded.
func (r *Reservation) isFrame() bool {
	return r.method == decreev1.Transactions_SubmitMany_FullMethodName
}

// claimFor treats sizes within a factor of four as one kind, so that large requests leave room for
// smaller ones.
func (r *Reservation) claimFor(who certs.Identity, size int) budget.Claim {
	claim := budget.Claim{Class: r.limiter.classOf(who, r.method), Amount: size}
	claim.Kind += uint64(bits.Len(uint(size)) / 2)
	return claim
}

// Request is the part of Reserve that does not block. It either reserves size bytes, or accounts for
// the buffered ones, in which case Wait must be called.
func (r *Reservation) Request(who certs.Identity, size, buffered int) error {
	if size <= SmallRequest {
		return nil
	}
	claim := r.claimFor(who, size)
	waiting := budget.Claim{Class: claim.Class, Amount: SmallRequest + min(size, buffered)}
	switch {
	case r.limiter.pools.Reserved.Take(claim):
		r.claim = claim
	case r.limiter.pools.Waiting.Take(waiting):
		r.wanted, r.waiting = claim, waiting
	default:
		return errNoMemory
	}
	return nil
}

// MustWait reports whether Request has left the reservation to Wait.
func (r *Reservation) MustWait() bool { return r.waiting.Amount > 0 }

func (r *Reservation) stopWaiting() {
	r.limiter.pools.Waiting.Release(r.waiting)
	r.waiting = budget.Claim{}
}

// Wait blocks for a limited time until the requested bytes are reserved.
func (r *Reservation) Wait(ctx context.Context) error {
	if !r.MustWait() {
		return nil
	}
	defer r.stopWaiting()
	ctx, cancel := context.WithTimeout(ctx, memoryWait)
	defer cancel()
	defer context.AfterFunc(r.limiter.cfg.Stopping, cancel)()
	return r.acquire(ctx, r.wanted)
}

func (r *Reservation) acquire(ctx context.Context, claim budget.Claim) error {
	if !r.limiter.pools.Reserved.Wait(ctx, claim) {
		return errNoMemory
	}
	r.claim = claim
	return nil
}

// shrink returns what was reserved beyond size.
func (r *Reservation) shrink(size int) {
	if size < r.claim.Amount {
		r.limiter.pools.Reserved.Release(budget.Claim{Class: r.claim.Class, Amount: r.claim.Amount - size})
		r.claim.Amount = size
	}
}

// Release returns the reserved memory. Call it when the request has been answered.
func (r *Reservation) Release() { r.shrink(0) }

// ReadUnsized reads a chunked or compressed body. Once that turns out not to be small, it calls reserve
// with the largest possible size. The result is longer than that if the body is too large.
func (r *Reservation) ReadUnsized(from io.Reader, reserve func(size int) error) ([]byte, error) {
	limit := r.limiter.cfg.MaxRequestBytes
	body, err := io.ReadAll(io.LimitReader(from, SmallRequest+1))
	if err == nil && len(body) > SmallRequest {
		if err := reserve(limit); err != nil {
			return nil, err
		}
		body, err = io.ReadAll(io.MultiReader(bytes.NewReader(body), io.LimitReader(from, int64(limit-SmallRequest))))
	}
	if err != nil {
		return nil, Unreadable(err)
	}
	r.shrink(len(body))
	return body, nil
}

// Unreadable returns the error for a body that could not be received.
func Unreadable(err error) error {
	return apierr.InvalidField(apierr.ReasonInvalidRequest, "body", err.Error())
}

// Decode calls f, which must not block, when it is the request's turn to be decoded.
func (r *Reservation) Decode(ctx context.Context, f func() error) error {
	if r.claim.Amount == 0 {
		return f()
	}
	pool, claim := r.limiter.pools.Decoding, budget.Claim{Class: r.claim.Class, Amount: min(r.claim.Amount, maxDecodingClaim)}
	if !r.isFrame() {
		var cancel context.CancelFunc
		ctx, cancel = apireq.WithBudget(ctx, memoryWait)
		defer cancel()
	}
	if !pool.Wait(ctx, claim) {
		return errNoMemory
	}
	defer pool.Release(claim)
	return f()
}
