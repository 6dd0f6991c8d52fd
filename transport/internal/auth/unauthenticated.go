package auth

import (
	"context"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/tap"

	"github.com/decree-tx/decree/transport/internal/apierr"
)

// This file limits the memory that unauthorized callers can consume. gRPC buffers a request of up
// to MaxRequestBytes before it runs the interceptors, so the caller is checked earlier, as soon as
// the headers arrive. Health checks need no identity, so only a few of them may be receiving their
// request at a time.

// maxUnauthenticated limits the unauthenticated calls whose request is still arriving. Ordinary
// health probes are unaffected, because their empty request arrives with the headers.
const maxUnauthenticated = 64

// AdmitHeaders checks the caller as soon as a call's headers arrive.
func (g *Guard) AdmitHeaders(ctx context.Context, info *tap.Info) (context.Context, error) {
	row := methodRoles[info.FullMethodName]
	if row.open() || len(row) == 0 { // gRPC itself answers a method that does not exist
		return g.unauthenticated.add(ctx), nil
	}
	a, err := g.identify(ctx)
	if err == nil && !row.has(a.who.Role) {
		err = deny(a.who, info.FullMethodName, row)
	}
	return ctx, apierr.Status(err, "")
}

// unauthenticatedCalls is a ring of the latest calls without an identity. A new call cancels the
// oldest if its request is still arriving, so stalled callers cannot lock others out.
type unauthenticatedCalls struct {
	mu   sync.Mutex
	all  [maxUnauthenticated]*unauthenticatedCall // guarded by mu
	next int                                      // the oldest; guarded by mu
}

type unauthenticatedCall struct {
	arrived atomic.Bool // the whole request has been received
	cancel  context.CancelFunc
}

type unauthenticatedKey struct{}

// add returns the context in which the call's message is received.
func (u *unauthenticatedCalls) add(ctx context.Context) context.Context {
	call := &unauthenticatedCall{}
	ctx, call.cancel = context.WithCancel(ctx)
	u.mu.Lock()
	oldest := u.all[u.next]
	u.all[u.next] = call
	u.next = (u.next + 1) % maxUnauthenticated
	u.mu.Unlock()
	if oldest != nil && !oldest.arrived.Load() {
		oldest.cancel()
	}
	return context.WithValue(ctx, unauthenticatedKey{}, call)
}

// messageArrived records that a call's request has arrived, so that newer calls do not cancel it.
func messageArrived(ctx context.Context) {
	if call, ok := ctx.Value(unauthenticatedKey{}).(*unauthenticatedCall); ok {
		call.arrived.Store(true)
	}
}

// firstMessageStream calls messageArrived when a stream receives a message.
type firstMessageStream struct{ grpc.ServerStream }

func (s firstMessageStream) RecvMsg(m any) error {
	err := s.ServerStream.RecvMsg(m)
	if err == nil {
		messageArrived(s.Context())
	}
	return err
}
