package transport

import (
	"context"
	"maps"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/internal/apireq"
	"github.com/decree-tx/decree/transport/internal/auth"
	"github.com/decree-tx/decree/transport/internal/forward"
	"github.com/decree-tx/decree/transport/internal/requeststats"
)

// This file counts the responses that clients receive, so that status can report failing requests
// without knowing their cause. A request is counted once, by the node that the client called.

const submitMethod = decreev1.Transactions_Submit_FullMethodName

// requestCounters has an entry for each method that applications use. Operators see the errors of
// their own commands. The map does not change after it is made.
type requestCounters map[string]*methodCounter

// methodCounter separates the requests with an idempotency key, which can fail on their own.
type methodCounter struct {
	name           string
	lookup         bool // it only reads a transaction
	keyed, unkeyed requeststats.Window
}

func newRequestCounters() requestCounters {
	all := requestCounters{}
	for method := range auth.Methods() {
		if auth.MayCall(certs.Client, method) && !auth.MayCall(certs.Node, method) {
			all[method] = &methodCounter{name: strings.ToLower(path.Base(method)), lookup: auth.MayCall(certs.Reader, method)}
		}
	}
	all[decreev1.Transactions_SubmitMany_FullMethodName] = all[submitMethod]
	// A watch that works gets no result to count.
	delete(all, decreev1.Transactions_Watch_FullMethodName)
	return all
}

// FailingRequests returns the kinds of request for which most recent calls to this node have failed.
func (s *Server) FailingRequests() (failing []*decreev1.FailingRequests) {
	now := time.Now()
	for _, method := range slices.Sorted(maps.Keys(s.requests)) {
		if method == decreev1.Transactions_SubmitMany_FullMethodName {
			continue
		}
		c := s.requests[method]
		add := func(kind string, w *requeststats.Window) {
			if f := w.Failing(now); f != nil {
				f.Kind, failing = kind, append(failing, f)
			}
		}
		add(c.name, &c.unkeyed)
		add("keyed "+c.name, &c.keyed)
	}
	return failing
}

// count records one response: an error, or else a result, which may be nil.
func (c *methodCounter) count(now time.Time, keyed bool, result *decreev1.Result, err error) {
	var f requeststats.Failure
	if err != nil {
		f = requeststats.Failure{Reason: apierr.ReasonOf(err), Message: apierr.Message(err)}
	} else if why := result.GetReason(); why.GetRetry() && (c.name == "submit" || c.name == "commit") {
		// A final refusal, such as insufficient funds, is the application's business. And a client
		// that aborts or inquires has got what it asked for, whatever the outcome.
		f = requeststats.Failure{Reason: why.GetCode().String(), Message: why.GetDetail()}
	}
	switch f.Reason {
	case apierr.ReasonUnauthenticated:
		return // An unauthenticated caller must not be able to raise or hide an alert.
	case apierr.ReasonCommitted, apierr.ReasonKeyInProgress:
		f = requeststats.Failure{} // these errors report a transaction's state
	case apierr.ReasonAborted:
		if apierr.IsFinalAbort(err) {
			f = requeststats.Failure{}
		}
	case apierr.ReasonNotFound, apierr.ReasonExpired, apierr.ReasonFuture, apierr.ReasonMalformedTxID: // Operators mistype the txids that they look up.
		if c.lookup {
			f = requeststats.Failure{}
		}
	}
	if keyed {
		c.keyed.Add(now, f)
	} else {
		c.unkeyed.Add(now, f)
	}
}

// counter returns nil if a call is not counted here.
func (r requestCounters) counter(ctx context.Context, method string) *methodCounter {
	if c := r[method]; c != nil && forward.Hops(ctx) == 0 {
		return c
	}
	return nil
}

// unary is the interceptor that counts calls, including those that came over HTTP.
func (r requestCounters) unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	response, err := handler(ctx, req)
	if c := r.counter(ctx, info.FullMethod); c != nil {
		withKey, ok := req.(interface{ GetKey() string })
		var result *decreev1.Result
		if withResult, ok := response.(interface{ GetResult() *decreev1.Result }); ok {
			result = withResult.GetResult()
		}
		c.count(time.Now(), ok && withKey.GetKey() != "", result, err)
	}
	return response, err
}

// rejected counts a gRPC call that was rejected before its message, and hence its key, was decoded.
func (r requestCounters) rejected(ctx context.Context, method string, err error) {
	if c := r.counter(ctx, method); c != nil {
		c.count(time.Now(), false, nil, err)
	}
}

// tap counts the calls that admit rejects.
func (r requestCounters) tap(admit tap.ServerInHandle) tap.ServerInHandle {
	return func(ctx context.Context, info *tap.Info) (context.Context, error) {
		admitted, err := admit(ctx, info)
		if err != nil {
			r.rejected(ctx, info.FullMethodName, err)
		}
		return admitted, err
	}
}

// rejectedHTTP counts an HTTP request that was rejected before it became a gRPC call.
func (r requestCounters) rejectedHTTP(method string, req *http.Request, err error) {
	if c := r[method]; c != nil {
		c.count(time.Now(), req.Header.Get(apireq.KeyHeader) != "", nil, err)
	}
}

// stream is the interceptor that counts the submissions of a SubmitMany stream.
func (r requestCounters) stream(srv any, s grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	if c := r.counter(s.Context(), info.FullMethod); c != nil {
		s = &countedStream{ServerStream: s, counter: c, keyed: map[uint64]bool{}}
	}
	return handler(srv, s)
}

type countedStream struct {
	grpc.ServerStream
	counter *methodCounter

	mu    sync.Mutex
	keyed map[uint64]bool // guarded by mu: the sequence numbers of unanswered submissions with a key
}

func (s *countedStream) RecvMsg(m any) error {
	err := s.ServerStream.RecvMsg(m)
	if frame, ok := m.(*decreev1.SubmitManyRequest); ok && err == nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, one := range frame.GetSubmissions() {
			if one.GetRequest().GetKey() != "" {
				s.keyed[one.GetSequence()] = true
			}
		}
	}
	return err
}

func (s *countedStream) SendMsg(m any) error {
	if frame, ok := m.(*decreev1.SubmitManyResponse); ok {
		s.countAnswers(frame.GetAnswers())
	}
	return s.ServerStream.SendMsg(m)
}

func (s *countedStream) countAnswers(answers []*decreev1.SubmissionAnswer) {
	now := time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, a := range answers {
		var err error
		if e := a.GetError(); e != nil {
			err = status.ErrorProto(&spb.Status{Code: e.GetCode(), Message: e.GetMessage(), Details: e.GetDetails()})
		}
		s.counter.count(now, s.keyed[a.GetSequence()], a.GetResult(), err)
		delete(s.keyed, a.GetSequence())
	}
}
