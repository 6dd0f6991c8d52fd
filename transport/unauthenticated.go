package transport

import (
	"context"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/tap"
)

// This file bounds the memory that callers without rights can make this node hold. gRPC
// receives a call's message, of up to MaxRequestBytes, before it asks an interceptor. So
// the caller is checked earlier, once the headers have come, and refused before it sends
// the message. Of the calls that need no identity, which are those of health, only a few
// may be sending their message at a time.

// maxUnauthenticated bounds the unauthenticated calls whose message is being received. A
// health probe's message is empty and comes with the headers, so it is never in the way.
const maxUnauthenticated = 64

// admitHeaders checks the caller as soon as a call's headers have come.
func (g *guard) admitHeaders(ctx context.Context, info *tap.Info) (context.Context, error) {
	row := rights[info.FullMethodName]
	if row.open() || len(row) == 0 { // gRPC itself answers a method that does not exist
		return g.unauthenticated.add(ctx), nil
	}
	a, err := g.identify(ctx)
	if err == nil && !row.has(a.who.Role) {
		err = deny(a.who, info.FullMethodName, row)
	}
	return ctx, refuse(err, "")
}

// unauthenticatedCalls are the latest calls without an identity. A new one cancels the
// oldest if that is still sending its message, so that a caller who stalls keeps nobody
// out.
type unauthenticatedCalls struct {
	mu   sync.Mutex
	all  [maxUnauthenticated]*unauthenticatedCall // guarded by mu
	next int                                      // the oldest; guarded by mu
}

type unauthenticatedCall struct {
	arrived atomic.Bool // the whole message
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

// messageArrived notes that a call's message has come. From then on no other cancels it.
func messageArrived(ctx context.Context) {
	if call, ok := ctx.Value(unauthenticatedKey{}).(*unauthenticatedCall); ok {
		call.arrived.Store(true)
	}
}

// firstMessageStream notes when the first message of a stream has come.
type firstMessageStream struct{ grpc.ServerStream }

func (s firstMessageStream) RecvMsg(m any) error {
	err := s.ServerStream.RecvMsg(m)
	if err == nil {
		messageArrived(s.Context())
	}
	return err
}
