package auth

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/transport/access"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/internal/apierr"
)

// Config configures a Guard.
type Config struct {
	// Access holds bearer tokens, grants and per-identity limits. It may be nil.
	Access *access.File
	// Limits apply to identities that have no limits of their own in Access.
	Limits access.Limits

	Machine      Machine
	Drivers      participants.Drivers
	Transactions Transactions

	// SubmitTimeout, BeginTimeout and ExportTimeout are the timeouts of requests that set none. Reads
	// use SubmitTimeout.
	SubmitTimeout, BeginTimeout, ExportTimeout time.Duration
	// CheckDeliveries returns the error with which the handler would reject the request's fields, or nil.
	CheckDeliveries func(*decreev1.UpdateDeliveriesRequest) error
}

// Machine is the part of *fsm.Machine that a Guard reads.
type Machine interface {
	Participant(name string) (fsm.Participant, bool)
	LastRuns(key string) []*txn.Transaction
}

// Transactions finds transactions for a Scope, whoever owns them. Its methods change nothing and are safe
// for concurrent use.
type Transactions interface {
	// Known returns a transaction from this node's state, or nil.
	Known(txid string) *decreev1.Transaction
	// AtLeader blocks until the leader has answered. It returns nil without an error only if the leader
	// does not know the txid.
	AtLeader(ctx context.Context, txid string) (*decreev1.Transaction, error)
	// Missing returns the error that a caller gets for a txid that does not exist.
	Missing(id txn.TxID) error
}

// Guard provides the interceptors that authenticate, authorize and rate-limit calls. A server without TLS
// Has a nil Guard, on which only ScopeOf, CallerOfRequest and FilterStatus may be called.
type Guard struct {
	cfg             Config          // set once by NewGuard
	limiter         *access.Limiter // set once by NewGuard
	unauthenticated unauthenticatedCalls
}

// NewGuard returns a Guard, which is safe for concurrent use.
func NewGuard(cfg Config) *Guard {
	return &Guard{cfg: cfg, limiter: access.NewLimiter(cfg.Access, cfg.Limits)}
}

// Admission describes the caller of an admitted call.
type Admission struct {
	who  certs.Identity
	node bool // a node sent it, for itself or on behalf of who
	pass access.Pass
	// token is rechecked during a stream, so that revoking it ends the stream.
	token string
	reads uint64 // atomic: File.Reads when the token was last checked
}

// admit checks the caller's identity, role and limits. The error is a gRPC status. On success,
// a.pass.Leave must be called when the call ends.
func (g *Guard) admit(ctx context.Context, method string) (a Admission, err error) {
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
	if err := g.scopeFor(a.who).checkMethod(method); err != nil {
		return a, apierr.Status(err, "")
	}
	if a.node {
		return a, nil // The node that the client called has applied the limits.
	}
	a.pass, err = g.enter(a.who)
	return a, apierr.Status(err, "")
}

// enter counts a call against its caller's limits.
func (g *Guard) enter(who certs.Identity) (access.Pass, error) {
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
func (g *Guard) identify(ctx context.Context) (Admission, error) {
	if a, ok := ctx.Value(httpCallerKey{}).(*Admission); ok {
		err := g.checkToken(a) // It may have been revoked while the body was arriving.
		return *a, err
	}
	p, _ := peer.FromContext(ctx)
	if p == nil {
		return Admission{}, apierr.ErrUnauthenticated
	}
	named := len(metadata.ValueFromIncomingContext(ctx, MetadataCaller)) > 0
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
		return Admission{}, info.err
	case info.who.Role != certs.Node && named:
		return Admission{}, forged(info.who)
	case !named:
		return Admission{who: info.who, node: info.who.Role == certs.Node}, nil
	}
	who, err := forwardedCaller(ctx)
	return Admission{who: who, node: true}, err
}

// CallerOfRequest identifies the caller of a call that has not reached the interceptors, because its request
// is still being received. It authorizes nothing, and returns the zero Identity if there is no valid one.
func (g *Guard) CallerOfRequest(ctx context.Context) certs.Identity {
	if g == nil {
		return certs.Identity{}
	}
	a, _ := g.identify(ctx)
	return a.who
}

// forged returns the error for a caller that is not a node but claims to act for another identity.
func forged(by certs.Identity) error {
	return fmt.Errorf("%w: only nodes may set %s, but the caller is %s", apierr.ErrDenied, MetadataCaller, by)
}

// forwardedCaller returns the original caller from the metadata of a forwarded call.
func forwardedCaller(ctx context.Context) (certs.Identity, error) {
	sent := metadata.ValueFromIncomingContext(ctx, MetadataCaller)
	if len(sent) != 1 {
		return certs.Identity{}, apierr.ErrUnauthenticated
	}
	who, err := certs.Parse(sent[0])
	if err != nil || who.Role == certs.Node {
		return certs.Identity{}, fmt.Errorf("%w: %s is not a valid caller identity", apierr.ErrUnauthenticated, MetadataCaller)
	}
	return who, nil
}

// bearer authenticates a caller by its token. Its errors never contain the token.
func (g *Guard) bearer(sent []string) (Admission, error) {
	reads := g.cfg.Access.Reads()
	scheme, token, ok := strings.Cut(sent[0], " ")
	if len(sent) != 1 || !ok || !strings.EqualFold(scheme, "bearer") {
		return Admission{}, fmt.Errorf("%w: expected one Authorization header of the form Bearer TOKEN", apierr.ErrUnauthenticated)
	}
	who, known := g.cfg.Access.Identify(token)
	if !known {
		return Admission{}, fmt.Errorf("%w: unknown token", apierr.ErrUnauthenticated)
	}
	return Admission{who: who, token: token, reads: reads}, nil
}

// checkToken reports an error once a stream's token is no longer valid. It is cheap while
// the access file has not changed.
func (g *Guard) checkToken(a *Admission) error {
	if a.token == "" {
		return nil
	}
	reads := g.cfg.Access.Reads()
	if reads == atomic.LoadUint64(&a.reads) {
		return nil
	}
	if who, known := g.cfg.Access.Identify(a.token); !known || who != a.who {
		return fmt.Errorf("%w: the stream's token has been revoked", apierr.ErrUnauthenticated)
	}
	atomic.StoreUint64(&a.reads, reads)
	return nil
}

// AdmitSubmission authorizes and rate-limits one submission on a SubmitMany stream, and may shorten its
// timeout. named is the submission's caller field. Call Leave on the pass when the submission has been
// answered, even with this method's error.
func (g *Guard) AdmitSubmission(from *Admission, named string, req *decreev1.SubmitRequest) (who certs.Identity, pass access.Pass, err error) {
	if who, err = g.submitter(from, named); err == nil && !from.node {
		pass, err = g.enter(who)
	}
	if err != nil {
		return who, pass, err
	}
	return who, pass, g.checkGrant(who, req)
}

// submitter authorizes one submission on a stream and returns its caller. On a node's stream, that
// is the identity named in the submission. Otherwise it is the one that opened the stream.
func (g *Guard) submitter(from *Admission, named string) (certs.Identity, error) {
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

// Unary is the interceptor for unary calls.
func (g *Guard) Unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	messageArrived(ctx)
	a, err := g.admit(ctx, info.FullMethod)
	if err != nil {
		return nil, err
	}
	defer a.pass.Leave()
	ctx, sc := WithCaller(ctx, a.who), g.scopeFor(a.who)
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
func (g *Guard) checkRequest(ctx context.Context, sc *Scope, method string, req any) error {
	if err := g.checkGrant(CallerOf(ctx), req); err != nil {
		return apierr.Status(err, "")
	}
	return apierr.Status(sc.checkRequest(ctx, method, req), "")
}

// Stream is the interceptor for streams. A SubmitMany stream does not count against the caller's
// limits, because each of its submissions does.
func (g *Guard) Stream(srv any, s grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	a, err := g.admit(s.Context(), info.FullMethod)
	if err != nil {
		return err
	}
	ctx := context.WithValue(WithCaller(s.Context(), a.who), admissionKey{}, &a)
	if info.FullMethod == decreev1.Transactions_SubmitMany_FullMethodName {
		a.pass.Leave()
		return handler(srv, callerStream{s, ctx})
	}
	defer a.pass.Leave()
	return handler(srv, firstMessageStream{guardedStream{callerStream{s, ctx}, g, &a, info.FullMethod}})
}

// callerStream is a stream with the caller in its context.
type callerStream struct {
	grpc.ServerStream
	ctx context.Context
}

func (s callerStream) Context() context.Context { return s.ctx }

// guardedStream applies the current access file to each message. It sends nothing more once the
// token that opened it is revoked.
type guardedStream struct {
	callerStream
	guard  *Guard
	from   *Admission
	method string
}

func (s guardedStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	return s.guard.checkRequest(s.ctx, s.guard.scopeFor(s.from.who), s.method, m)
}

func (s guardedStream) SendMsg(m any) error {
	if err := s.guard.checkToken(s.from); err != nil {
		return apierr.Status(err, "")
	}
	if err := s.guard.scopeFor(s.from.who).filterResponse(s.method, m); err != nil {
		return apierr.Status(err, "")
	}
	return s.ServerStream.SendMsg(m)
}

// admissionKey is the context key for a stream's admission.
type admissionKey struct{}

// AdmissionOf returns the admission of the stream with this context, or nil if the API is not secured.
func AdmissionOf(ctx context.Context) *Admission {
	a, _ := ctx.Value(admissionKey{}).(*Admission)
	return a
}

// httpCallerKey is the key for the *admission in an HTTP request's context.
type httpCallerKey struct{}

// httpCaller is the equivalent of identify for an HTTP request.
func (g *Guard) httpCaller(r *http.Request) (Admission, error) {
	if sent := r.Header.Values("Authorization"); len(sent) > 0 {
		return g.bearer(sent)
	}
	info, ok := r.Context().Value(connectionKey{}).(*connectionInfo)
	if !ok {
		return Admission{}, apierr.ErrUnauthenticated
	}
	if info.err == nil && info.who.Role == certs.Node {
		return Admission{}, fmt.Errorf("%w: node certificates cannot be used with the HTTP API", apierr.ErrDenied)
	}
	return Admission{who: info.who}, info.err
}

// AuthenticateHTTP returns the request's context with its caller, whom the interceptors then authorize.
// It does not read the body.
func (g *Guard) AuthenticateHTTP(r *http.Request) (context.Context, error) {
	caller, err := g.httpCaller(r)
	if err != nil {
		return nil, err
	}
	return context.WithValue(r.Context(), httpCallerKey{}, &caller), nil
}
