// These tests check that a definite answer from the service stays definite in the driver, and that
// anything else, such as a lost connection or an invalid response, is an unknown outcome.
package grpcparticipant_test

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/go-hclog"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	grpcparticipant "github.com/decree-tx/decree/participants/grpc"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/stub"
	"github.com/decree-tx/decree/transport/api/decree/participant/callmany"
	participantv1 "github.com/decree-tx/decree/transport/api/decree/participant/v1"
)

// raw is a gRPC service whose methods the test supplies, so it can send responses that NewServer
// never would.
type raw struct {
	participantv1.UnimplementedParticipantServer
	prepare func(*participantv1.PrepareRequest) (*participantv1.PrepareResponse, error)
	commit  func(*participantv1.CommitRequest) (*participantv1.CommitResponse, error)
	abort   func(*participantv1.AbortRequest) (*participantv1.AbortResponse, error)
	list    func(grpc.ServerStreamingServer[participantv1.RecoverResponse]) error
	status  func() (*participantv1.StatusResponse, error)
}

func (r *raw) Prepare(_ context.Context, q *participantv1.PrepareRequest) (*participantv1.PrepareResponse, error) {
	return r.prepare(q)
}
func (r *raw) Commit(_ context.Context, q *participantv1.CommitRequest) (*participantv1.CommitResponse, error) {
	return r.commit(q)
}
func (r *raw) Abort(_ context.Context, q *participantv1.AbortRequest) (*participantv1.AbortResponse, error) {
	return r.abort(q)
}
func (r *raw) Recover(q *participantv1.RecoverRequest, out grpc.ServerStreamingServer[participantv1.RecoverResponse]) error {
	if r.list == nil {
		return r.UnimplementedParticipantServer.Recover(q, out)
	}
	return r.list(out)
}
func (r *raw) Status(ctx context.Context, q *participantv1.StatusRequest) (*participantv1.StatusResponse, error) {
	if r.status == nil {
		return r.UnimplementedParticipantServer.Status(ctx, q)
	}
	return r.status()
}

// streaming is a raw service that takes calls on a stream too.
type streaming struct{ *raw }

func (s streaming) CallMany(stream callmany.Stream) error { return callmany.Serve(stream, s) }

func listen(t *testing.T, addr string) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// serveRaw serves svc on a plain gRPC server until the test ends.
func serveRaw(t testing.TB, l net.Listener, svc participantv1.ParticipantServer) *grpc.Server {
	t.Helper()
	s := grpc.NewServer()
	participantv1.RegisterParticipantServer(s, svc)
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := s.Serve(l); err != nil {
			t.Errorf("serve: %v", err)
		}
	}()
	t.Cleanup(func() { s.Stop(); <-done })
	return s
}

// serve runs p as a participant process does and returns its address.
func serve(t *testing.T, p participants.Participant) string {
	t.Helper()
	l := listen(t, ports.ForTest(t))
	ctx, stop := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- grpcparticipant.Serve(ctx, l, p) }()
	t.Cleanup(func() {
		stop()
		if err := <-done; err != nil {
			t.Errorf("serve: %v", err)
		}
	})
	return l.Addr().String()
}

func open(t testing.TB, target string) participants.Participant {
	t.Helper()
	config, err := json.Marshal(grpcparticipant.Config{Target: target})
	if err != nil {
		t.Fatal(err)
	}
	p, err := grpcparticipant.Driver{}.Open(t.Context(),
		participants.Registration{Name: "p", Driver: "grpc", Config: config}, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := p.Close(); err != nil {
			t.Errorf("close: %v", err)
		}
	})
	return p
}

func newBranch(payload string) participants.Branch {
	return participants.Branch{
		Cluster: "c1",
		TxID:    txn.TxID(uuid.Must(uuid.NewV7())),
		Number:  3,
		Epoch:   7,
		Horizon: 1_000_000_007,
		Digest:  sha256.Sum256([]byte(payload)),
		Payload: []byte(payload),
	}
}

// testTimeout is reached only if a test fails.
const testTimeout = poll.Timeout

func bounded(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	t.Cleanup(cancel)
	return ctx
}

// The branch and every kind of vote pass through gRPC unchanged.
func TestBranchAndVotesRoundTrip(t *testing.T) {
	sent := newBranch("debit 30")
	votes := make(chan participants.Vote, 1)
	arrived := make(chan participants.Branch, 1)
	p := open(t, serve(t, &stub.Funcs{
		OnPrepare: func(_ context.Context, b participants.Branch) (participants.Vote, error) {
			arrived <- b
			return <-votes, nil
		},
	}))
	for _, want := range []participants.Vote{
		participants.Yes(), participants.ReadOnly(), participants.No("balance is %d", 12),
		participants.Yes().With(`{"id": 17}`), participants.ReadOnly().With("\xff\x00"), participants.Conflict("a seat is held"),
	} {
		votes <- want
		vote, err := p.Prepare(bounded(t), sent)
		if err != nil || vote != want {
			t.Errorf("vote %v, %v; want %v", vote, err, want)
		}
		if got := <-arrived; fmt.Sprint(got) != fmt.Sprint(sent) {
			t.Errorf("the participant saw\n%+v\nof\n%+v", got, sent)
		}
	}
}

// An oversized result becomes a permanent no vote, over both unary RPCs and a stream. It does not
// break the stream.
func TestResultIsBounded(t *testing.T) {
	long := strings.Repeat("x", 1<<20)
	l := listen(t, ports.ForTest(t))
	serveRaw(t, l, streaming{&raw{
		prepare: func(r *participantv1.PrepareRequest) (*participantv1.PrepareResponse, error) {
			n, err := strconv.Atoi(string(r.GetPayload()))
			return &participantv1.PrepareResponse{Vote: participantv1.Vote_VOTE_COMMIT, Result: []byte(long[:n])}, err
		},
		abort: func(*participantv1.AbortRequest) (*participantv1.AbortResponse, error) {
			return &participantv1.AbortResponse{Receipt: participantv1.Receipt_RECEIPT_DONE}, nil
		},
	}})
	p := open(t, l.Addr().String())
	check := func(way string) {
		for n, want := range map[int]participants.Vote{
			txn.MaxResult:     participants.Yes().With(long[:txn.MaxResult]),
			txn.MaxResult + 1: participants.No("the result is 4097 bytes; the limit is 4096"),
			len(long):         participants.No("the result is 1048576 bytes; the limit is 4096"),
		} {
			if vote, err := p.Prepare(bounded(t), newBranch(strconv.Itoa(n))); err != nil || vote != want {
				t.Errorf("%s, %d bytes: %s %q with a result of %d bytes, %v", way, n, vote.Kind, vote.Reason, len(vote.Result), err)
			}
		}
	}
	check("by RPC")
	awaitStream(t, p)
	check("on a stream")
	if !grpcparticipant.Streams(p) {
		t.Error("the stream broke")
	}
}

// A reason that is too long for the log is truncated at a character boundary.
func TestReasonIsBounded(t *testing.T) {
	p := open(t, serve(t, &stub.Funcs{
		OnPrepare: func(context.Context, participants.Branch) (participants.Vote, error) {
			return participants.No("x%s", strings.Repeat("é", txn.MaxReasonDetail)), nil
		},
	}))
	vote, err := p.Prepare(bounded(t), newBranch(""))
	if err != nil {
		t.Fatal(err)
	}
	if n := len(vote.Reason); n != txn.MaxReasonDetail-1 || !strings.HasSuffix(vote.Reason, "é") {
		t.Errorf("%d bytes ending in %q", n, vote.Reason[n-2:])
	}
}

// A stale epoch is the only error that is a definite answer (R5, R8). The same code without
// decree's domain and reason is an unknown outcome.
func TestOnlyStaleEpochIsADefiniteError(t *testing.T) {
	stale := fmt.Errorf("%w: got epoch 6, but the latest is 7", participants.ErrStaleEpoch)
	ours := open(t, serve(t, &stub.Funcs{
		OnPrepare: func(context.Context, participants.Branch) (participants.Vote, error) {
			return participants.Vote{}, stale
		},
		OnCommit: func(context.Context, participants.Branch) error { return stale },
		OnAbort:  func(context.Context, participants.Branch) error { return stale },
	}))
	b := newBranch("")
	for call, err := range calls(bounded(t), ours, b) {
		if !errors.Is(err, participants.ErrStaleEpoch) || !strings.Contains(err.Error(), "the latest is 7") {
			t.Errorf("%s: %v; want a stale epoch with its text", call, err)
		}
	}

	foreign := errorInfo(t, codes.FailedPrecondition, "example.com", "STALE_EPOCH")
	for _, answer := range []error{
		foreign,
		errorInfo(t, codes.FailedPrecondition, "decree", "OTHER"),
		errorInfo(t, codes.Aborted, "decree", "STALE_EPOCH"),
		status.Error(codes.FailedPrecondition, "STALE_EPOCH"),
		status.Error(codes.Aborted, "no"),
		status.Error(codes.NotFound, "no such branch"),
	} {
		l := listen(t, ports.ForTest(t))
		serveRaw(t, l, &raw{
			prepare: func(*participantv1.PrepareRequest) (*participantv1.PrepareResponse, error) { return nil, answer },
			commit:  func(*participantv1.CommitRequest) (*participantv1.CommitResponse, error) { return nil, answer },
			abort:   func(*participantv1.AbortRequest) (*participantv1.AbortResponse, error) { return nil, answer },
		})
		for call, err := range calls(bounded(t), open(t, l.Addr().String()), b) {
			mustBeAmbiguous(t, fmt.Sprintf("%s answered with %v", call, answer), err)
		}
	}
}

func errorInfo(t *testing.T, code codes.Code, domain, reason string) error {
	t.Helper()
	s, err := status.New(code, "refused").WithDetails(&errdetails.ErrorInfo{Domain: domain, Reason: reason})
	if err != nil {
		t.Fatal(err)
	}
	return s.Err()
}

// calls calls Prepare, Commit and Abort once each and returns their errors.
func calls(ctx context.Context, p participants.Participant, b participants.Branch) map[string]error {
	_, err := p.Prepare(ctx, b)
	return map[string]error{"prepare": err, "commit": p.Commit(ctx, b), "abort": p.Abort(ctx, b)}
}

// mustBeAmbiguous fails the test unless err means that the outcome is unknown.
func mustBeAmbiguous(t *testing.T, what string, err error) {
	t.Helper()
	var h *participants.Heuristic
	if err == nil || errors.Is(err, participants.ErrStaleEpoch) || errors.As(err, &h) {
		t.Errorf("%s: %v; want an ambiguous error", what, err)
	}
}

// A heuristic outcome reaches the driver with its evidence (R9).
func TestHeuristicsRoundTrip(t *testing.T) {
	commit := &participants.Heuristic{Receipt: txn.HeuristicAbort, Detail: "nothing shows a commit"}
	abort := &participants.Heuristic{Receipt: txn.HeuristicHazard, Detail: "forgotten"}
	p := open(t, serve(t, &stub.Funcs{
		OnCommit: func(context.Context, participants.Branch) error { return fmt.Errorf("wrapped: %w", commit) },
		OnAbort:  func(context.Context, participants.Branch) error { return abort },
	}))
	var got *participants.Heuristic
	if err := p.Commit(bounded(t), newBranch("")); !errors.As(err, &got) || *got != *commit {
		t.Errorf("commit: %v; want %v", err, commit)
	}
	if err := p.Abort(bounded(t), newBranch("")); !errors.As(err, &got) || *got != *abort {
		t.Errorf("abort: %v; want %v", err, abort)
	}
}

// The invalid responses are a missing or unknown vote or receipt, a heuristic that agrees with the
// decision, and an unknown status.
func TestInvalidResponseIsAmbiguous(t *testing.T) {
	b := newBranch("")
	for _, vote := range []participantv1.Vote{participantv1.Vote_VOTE_UNSPECIFIED, 99} {
		l := listen(t, ports.ForTest(t))
		serveRaw(t, l, &raw{prepare: func(*participantv1.PrepareRequest) (*participantv1.PrepareResponse, error) {
			return &participantv1.PrepareResponse{Vote: vote}, nil
		}})
		got, err := open(t, l.Addr().String()).Prepare(bounded(t), b)
		mustBeAmbiguous(t, fmt.Sprintf("vote %d read as %v", vote, got), err)
	}
	for call, receipts := range map[string][]participantv1.Receipt{
		"commit": {0, participantv1.Receipt_RECEIPT_HEURISTIC_COMMIT, 99},
		"abort":  {0, participantv1.Receipt_RECEIPT_HEURISTIC_ABORT, 99},
	} {
		for _, receipt := range receipts {
			l := listen(t, ports.ForTest(t))
			serveRaw(t, l, &raw{
				commit: func(*participantv1.CommitRequest) (*participantv1.CommitResponse, error) {
					return &participantv1.CommitResponse{Receipt: receipt}, nil
				},
				abort: func(*participantv1.AbortRequest) (*participantv1.AbortResponse, error) {
					return &participantv1.AbortResponse{Receipt: receipt}, nil
				},
			})
			p := open(t, l.Addr().String())
			err := p.Commit(bounded(t), b)
			if call == "abort" {
				err = p.Abort(bounded(t), b)
			}
			mustBeAmbiguous(t, fmt.Sprintf("%s answered with %s", call, receipt), err)
		}
	}
	l := listen(t, ports.ForTest(t))
	serveRaw(t, l, &raw{status: func() (*participantv1.StatusResponse, error) {
		return &participantv1.StatusResponse{Status: 99}, nil
	}})
	if got, err := open(t, l.Addr().String()).(participants.StatusReporter).Status(bounded(t), b); err == nil {
		t.Errorf("status 99 read as %v", got)
	}
}

// If the server dies during a prepare, the branch may be prepared. The same driver reconnects when
// the server restarts.
func TestServerKilledInPrepare(t *testing.T) {
	l := listen(t, ports.ForTest(t))
	addr := l.Addr().String()
	arrived, gone := make(chan struct{}), make(chan struct{})
	defer close(gone)
	s := serveRaw(t, l, &raw{prepare: func(*participantv1.PrepareRequest) (*participantv1.PrepareResponse, error) {
		close(arrived)
		<-gone
		return nil, errors.New("too late")
	}})
	p := open(t, addr)
	answer := make(chan error, 1)
	go func() {
		_, err := p.Prepare(bounded(t), newBranch(""))
		answer <- err
	}()
	<-arrived
	s.Stop() // closes every connection at once, as the kernel does for a dead process
	mustBeAmbiguous(t, "killed in prepare", <-answer)

	_, err := p.Prepare(bounded(t), newBranch(""))
	mustBeAmbiguous(t, "prepare while the service is down", err)

	serveRaw(t, listen(t, addr), &raw{prepare: func(*participantv1.PrepareRequest) (*participantv1.PrepareResponse, error) {
		return &participantv1.PrepareResponse{Vote: participantv1.Vote_VOTE_COMMIT}, nil
	}})
	poll.Until(t, "the driver to have found the restarted service", func() bool {
		vote, err := p.Prepare(bounded(t), newBranch(""))
		return err == nil && vote == participants.Yes()
	})
}

func TestLostResponseIsAmbiguous(t *testing.T) {
	arrived, cut := make(chan struct{}), make(chan struct{})
	backend := serve(t, &stub.Funcs{OnPrepare: func(context.Context, participants.Branch) (participants.Vote, error) {
		close(arrived)
		<-cut
		return participants.Yes(), nil
	}})
	proxy := participanttest.NewProxy(t, "tcp", backend)
	p := open(t, proxy.Addr())
	answer := make(chan error, 1)
	go func() {
		_, err := p.Prepare(bounded(t), newBranch(""))
		answer <- err
	}()
	<-arrived
	proxy.Close()
	close(cut) // The yes vote cannot be delivered.
	mustBeAmbiguous(t, "cut under the answer", <-answer)
}

// A call to a slow service returns at its deadline, and the service's context ends too.
func TestDeadlineReachesASlowService(t *testing.T) {
	const attempts = 64 // The channels are large enough that a late call never blocks.
	arrived, ended := make(chan struct{}, attempts), make(chan error, attempts)
	p := open(t, serve(t, &stub.Funcs{OnPrepare: func(ctx context.Context, _ participants.Branch) (participants.Vote, error) {
		arrived <- struct{}{}
		<-ctx.Done()
		ended <- ctx.Err()
		return participants.Vote{}, ctx.Err()
	}}))
	// The first deadlines may pass before the connection is ready, so retry until a call reaches
	// the service.
	for deadline := 50 * time.Millisecond; ; deadline *= 2 {
		ctx, cancel := context.WithTimeout(t.Context(), deadline)
		_, err := p.Prepare(ctx, newBranch(""))
		mustBeAmbiguous(t, "past the deadline", err)
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%v; want the deadline in it", err)
		}
		select {
		case <-arrived:
		default:
			cancel()
			continue
		}
		if heard := <-ended; heard == nil {
			t.Error("the service's context ended without an error")
		}
		cancel()
		return
	}
}
