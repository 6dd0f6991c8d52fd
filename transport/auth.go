package transport

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/transport/access"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/internal/apireq"
	"github.com/decree-tx/decree/transport/operatortoken"
)

// This file authenticates and authorizes callers. Without TLS, callers have no identity, and only
// operatorgate.go applies.
//
// A caller is identified by its bearer token or, if it sends none, by its client certificate. A
// node that forwards a call names the original caller in metadata, which is accepted only from
// nodes. An HTTP request is authenticated in the same way, before its body is read.

// Security configures TLS and access control for a node's API. The zero value serves plain text
// without authentication.
type Security struct {
	// Certificates supplies the node's certificates. If it is nil, the API does not use TLS.
	Certificates *certs.Source
	// Access holds bearer tokens and per-identity limits. It may be nil.
	Access *access.File
	// Limits apply to identities that have no limits of their own in Access.
	Limits access.Limits

	// OperatorToken applies only without TLS. If it is set, the calls that change the cluster or save
	// a backup need the token in that file.
	OperatorToken operatortoken.File
	// Hosts applies only without TLS. It lists more names that HTTP requests may use; see [CheckHost].
	Hosts []string
}

// metadataCaller is the metadata key for the original caller of a forwarded call.
const metadataCaller = "decree-caller"

// callerKey is the context key for the caller's identity.
type callerKey struct{}

// callerOf returns the identity on whose behalf a call is made. It returns the zero Identity if the
// API is not secured.
func callerOf(ctx context.Context) certs.Identity {
	who, _ := ctx.Value(callerKey{}).(certs.Identity)
	return who
}

// asCaller puts the caller into a context.
func asCaller(ctx context.Context, who certs.Identity) context.Context {
	return context.WithValue(coordinator.As(ctx, coordinatorCaller(who)), callerKey{}, who)
}

// forwarded returns the outgoing context for forwarding a call to another node.
func forwarded(ctx context.Context) context.Context {
	if c := apireq.IncomingTrace(ctx); c != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, apireq.TracePairs(c)...)
	}
	if who := callerOf(ctx); who != (certs.Identity{}) {
		return metadata.AppendToOutgoingContext(ctx, metadataHop, "1", metadataCaller, who.String())
	}
	return metadata.AppendToOutgoingContext(ctx, metadataHop, "1")
}

// guard provides the interceptors that authenticate, authorize and rate-limit calls.
type guard struct {
	access          *access.File
	limiter         *access.Limiter
	server          *Server
	unauthenticated unauthenticatedCalls
}

func newGuard(s Security, server *Server) *guard {
	if s.Certificates == nil {
		return nil
	}
	return &guard{access: s.Access, limiter: access.NewLimiter(s.Access, s.Limits), server: server}
}

// admission describes the caller of an admitted call.
type admission struct {
	who  certs.Identity
	node bool // a node sent it, for itself or on behalf of who
	pass access.Pass
	// token is rechecked during a stream, so that revoking it ends the stream.
	token string
	reads uint64 // atomic: File.Reads when the token was last checked
}

// admit checks the caller's identity, role and limits. The error is a gRPC status. On success,
// a.pass.Leave must be called when the call ends.
func (g *guard) admit(ctx context.Context, method string) (a admission, err error) {
	row := methodRoles[method]
	if row.open() {
		return a, nil
	}
	if a, err = g.identify(ctx); err != nil {
		return a, apierr.Status(err, "")
	}
	if !row.has(a.who.Role) {
		return a, apierr.Status(deny(a.who, method, row), "")
	}
	if err := g.scopeOf(a.who).checkMethod(method); err != nil {
		return a, apierr.Status(err, "")
	}
	if a.node {
		return a, nil // The node that the client called has applied the limits.
	}
	a.pass, err = g.enter(a.who)
	return a, apierr.Status(err, "")
}

// enter counts a call against its caller's limits.
func (g *guard) enter(who certs.Identity) (access.Pass, error) {
	pass, err := g.limiter.Enter(who)
	if over, ok := errors.AsType[*access.LimitError](err); ok {
		err = &coordinator.BusyError{What: over.What, RetryAfter: over.RetryAfter}
	}
	return pass, err
}

func deny(who certs.Identity, method string, row roles) error {
	name := method[strings.LastIndexByte(method, '.')+1:] // Transactions/Submit
	if len(row) == 0 {
		return fmt.Errorf("%w: no role may call %s", apierr.ErrDenied, name)
	}
	return fmt.Errorf("%w: %s requires the role %s, but the caller is %s", apierr.ErrDenied, name, row, who)
}

// identify authenticates the caller.
func (g *guard) identify(ctx context.Context) (admission, error) {
	if a, ok := ctx.Value(httpCallerKey{}).(*admission); ok {
		err := g.checkToken(a) // It may have been revoked while the body was arriving.
		return *a, err
	}
	p, _ := peer.FromContext(ctx)
	if p == nil {
		return admission{}, apierr.ErrUnauthenticated
	}
	named := len(metadata.ValueFromIncomingContext(ctx, metadataCaller)) > 0
	if sent := metadata.ValueFromIncomingContext(ctx, "authorization"); len(sent) > 0 {
		a, err := g.bearer(sent)
		if err == nil && named {
			err = forged(a.who)
		}
		return a, err
	}
	info, _ := p.AuthInfo.(connectionInfo)
	switch {
	case info.err != nil:
		return admission{}, info.err
	case info.who.Role != certs.Node && named:
		return admission{}, forged(info.who)
	case !named:
		return admission{who: info.who, node: info.who.Role == certs.Node}, nil
	}
	who, err := forwardedCaller(ctx)
	return admission{who: who, node: true}, err
}

// forged returns the error for a caller that is not a node but claims to act for another identity.
func forged(by certs.Identity) error {
	return fmt.Errorf("%w: only nodes may set %s, but the caller is %s", apierr.ErrDenied, metadataCaller, by)
}

// forwardedCaller returns the original caller from the metadata of a forwarded call.
func forwardedCaller(ctx context.Context) (certs.Identity, error) {
	sent := metadata.ValueFromIncomingContext(ctx, metadataCaller)
	if len(sent) != 1 {
		return certs.Identity{}, apierr.ErrUnauthenticated
	}
	who, err := certs.Parse(sent[0])
	if err != nil || who.Role == certs.Node {
		return certs.Identity{}, fmt.Errorf("%w: %s is not a valid caller identity", apierr.ErrUnauthenticated, metadataCaller)
	}
	return who, nil
}

// bearer authenticates a caller by its token. Its errors never contain the token.
func (g *guard) bearer(sent []string) (admission, error) {
	reads := g.access.Reads()
	scheme, token, ok := strings.Cut(sent[0], " ")
	if len(sent) != 1 || !ok || !strings.EqualFold(scheme, "bearer") {
		return admission{}, fmt.Errorf("%w: expected one Authorization header of the form Bearer TOKEN", apierr.ErrUnauthenticated)
	}
	who, known := g.access.Identify(token)
	if !known {
		return admission{}, fmt.Errorf("%w: unknown token", apierr.ErrUnauthenticated)
	}
	return admission{who: who, token: token, reads: reads}, nil
}

// checkToken reports an error once a stream's token is no longer valid. It is cheap while
// the access file has not changed.
func (g *guard) checkToken(a *admission) error {
	if a.token == "" {
		return nil
	}
	reads := g.access.Reads()
	if reads == atomic.LoadUint64(&a.reads) {
		return nil
	}
	if who, known := g.access.Identify(a.token); !known || who != a.who {
		return fmt.Errorf("%w: the stream's token has been revoked", apierr.ErrUnauthenticated)
	}
	atomic.StoreUint64(&a.reads, reads)
	return nil
}

// submitter authorizes one submission on a stream and returns its caller. On a node's stream, that
// is the identity named in the submission. Otherwise it is the one that opened the stream.
func (g *guard) submitter(from *admission, named string) (certs.Identity, error) {
	who := from.who
	switch {
	case from.node:
		var err error
		if who, err = certs.Parse(named); err != nil {
			return certs.Identity{}, fmt.Errorf("%w: the forwarded submission has no valid caller", apierr.ErrUnauthenticated)
		}
	case named != "":
		return certs.Identity{}, fmt.Errorf("%w: only nodes may set a submission's caller field, but the caller is %s", apierr.ErrDenied, who)
	}
	if row := methodRoles[decreev1.Transactions_Submit_FullMethodName]; !row.has(who.Role) {
		return certs.Identity{}, deny(who, decreev1.Transactions_Submit_FullMethodName, row)
	}
	return who, g.checkToken(from)
}

// unary is the interceptor for unary calls.
func (g *guard) unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	messageArrived(ctx)
	a, err := g.admit(ctx, info.FullMethod)
	if err != nil {
		return nil, err
	}
	defer a.pass.Leave()
	ctx, sc := asCaller(ctx, a.who), g.scopeOf(a.who)
	if err := g.checkRequest(ctx, sc, info.FullMethod, req); err != nil {
		return nil, err
	}
	response, err := handler(ctx, req)
	if err != nil {
		return nil, err
	}
	if err := sc.filterResponse(info.FullMethod, response); err != nil {
		return nil, apierr.Status(err, "")
	}
	return response, nil
}

// checkRequest applies the caller's grant and scope to a request. The error is a gRPC status.
func (g *guard) checkRequest(ctx context.Context, sc *scope, method string, req any) error {
	if err := g.checkGrant(callerOf(ctx), req); err != nil {
		return apierr.Status(err, "")
	}
	return apierr.Status(sc.checkRequest(ctx, method, req), "")
}

// stream is the interceptor for streams. A SubmitMany stream does not count against the caller's
// limits, because each of its submissions does.
func (g *guard) stream(srv any, s grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	a, err := g.admit(s.Context(), info.FullMethod)
	if err != nil {
		return err
	}
	ctx := context.WithValue(asCaller(s.Context(), a.who), admissionKey{}, &a)
	if _, many := srv.(*transactions); many && info.IsClientStream {
		a.pass.Leave()
		return handler(srv, endingStream{s, ctx})
	}
	defer a.pass.Leave()
	return handler(srv, firstMessageStream{guardedStream{endingStream{s, ctx}, g, &a, info.FullMethod}})
}

// guardedStream applies the current access file to each message. It sends nothing more once the
// token that opened it is revoked.
type guardedStream struct {
	endingStream
	guard  *guard
	from   *admission
	method string
}

func (s guardedStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	return s.guard.checkRequest(s.ctx, s.guard.scopeOf(s.from.who), s.method, m)
}

func (s guardedStream) SendMsg(m any) error {
	if err := s.guard.checkToken(s.from); err != nil {
		return apierr.Status(err, "")
	}
	if err := s.guard.scopeOf(s.from.who).filterResponse(s.method, m); err != nil {
		return apierr.Status(err, "")
	}
	return s.ServerStream.SendMsg(m)
}

// admissionKey is the context key for a stream's admission.
type admissionKey struct{}

func admissionOf(ctx context.Context) *admission {
	a, _ := ctx.Value(admissionKey{}).(*admission)
	return a
}

// httpCallerKey is the key for the *admission in an HTTP request's context.
type httpCallerKey struct{}

// httpCaller is the equivalent of identify for an HTTP request.
func (g *guard) httpCaller(r *http.Request) (admission, error) {
	if sent := r.Header.Values("Authorization"); len(sent) > 0 {
		return g.bearer(sent)
	}
	info, ok := r.Context().Value(connectionKey{}).(*connectionInfo)
	if !ok {
		return admission{}, apierr.ErrUnauthenticated
	}
	if info.err == nil && info.who.Role == certs.Node {
		return admission{}, fmt.Errorf("%w: node certificates cannot be used with the HTTP API", apierr.ErrDenied)
	}
	return admission{who: info.who}, info.err
}

// authenticated wraps next to reject unauthenticated requests and to store the caller in the
// request's context. Without Security it returns next unchanged.
func (s *Server) authenticated(next http.Handler) http.Handler {
	if s.guard == nil {
		return next
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		caller, err := s.guard.httpCaller(r)
		if err != nil {
			if errors.Is(err, apierr.ErrUnauthenticated) {
				w.Header().Set("WWW-Authenticate", `Bearer realm="decree"`)
			}
			writeError(w, status.Convert(apierr.Status(err, "")))
			return
		}
		next.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), httpCallerKey{}, &caller)))
	})
}
