//test:race

// These tests check that every error, however it is wrapped, maps to one code and one reason, and
// that the SDK converts the reason to the matching sentinel error.
package apierr

import (
	"context"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"net"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

const someTxID = "01890a5d-ac96-774b-bcce-b302099a8057"

// rows returns every error that has its own mapping to a status.
func rows() []refusal {
	all := append([]refusal(nil), refusals[:]...)
	return append(all,
		refusal{&coordinator.BusyError{What: "too much", RetryAfter: 3 * time.Second}, codes.ResourceExhausted, ReasonBusy},
		refusal{fsm.ErrTooManyWatches, codes.ResourceExhausted, ReasonBusy},
		refusal{InvalidField(ReasonEmpty, "branches", "none"), codes.InvalidArgument, ReasonEmpty},
		refusal{errors.New("what nobody thought of"), codes.Internal, ReasonInternal},
	)
}

func TestEveryErrorHasOneCodeAndReason(t *testing.T) {
	for _, row := range rows() {
		wrapped := fmt.Errorf("submit: %w", fmt.Errorf("deeper: %w", row.err))
		st := status.Convert(Status(wrapped, someTxID))
		info, ok := InfoOf(st)
		switch {
		case !ok:
			t.Errorf("%v: no ErrorInfo", row.err)
		case st.Code() != row.code || info.GetReason() != row.reason:
			t.Errorf("%v: got %s %s, want %s %s", row.err, st.Code(), info.GetReason(), row.code, row.reason)
		case info.GetMetadata()["txid"] != someTxID:
			t.Errorf("%v: the txid is lost", row.err)
		case !strings.Contains(st.Message(), "deeper"):
			t.Errorf("%v: the message lost its context: %q", row.err, st.Message())
		}
		if again := Status(fmt.Errorf("forwarded: %w", st.Err()), ""); ReasonOf(again) != row.reason {
			t.Errorf("%v: forwarding turned %s into %s", row.err, row.reason, ReasonOf(again))
		}
	}
}

// An error that wraps two mapped errors gets the more specific reason.
func TestExpiredTakesPrecedenceOverNotFound(t *testing.T) {
	both := fmt.Errorf("%w: %w", txn.ErrUnknown, txn.ErrExpired) // as the coordinator returns it
	if ReasonOf(both) != ReasonExpired {
		t.Errorf("got %s", ReasonOf(both))
	}
}

// An ambiguous error must never be classified as definite (R5). The expected classes are listed
// independently of the implementation.
func TestAmbiguousErrorsAreNeverDefinite(t *testing.T) {
	want := map[string]AttemptResult{
		ReasonNotLeader: NotRun, ReasonUnreachable: NotRun, ReasonBusy: NotRun,
		ReasonOutcomeUnknown: MayHaveRun, ReasonShuttingDown: MayHaveRun, ReasonCanceled: MayHaveRun,
		ReasonInternal: MayHaveRun,
	}
	for _, row := range rows() {
		for _, err := range []error{row.err, Status(row.err, "")} { // local, and from another node
			if got, _ := ClassifyAttempt(err); got != want[row.reason] {
				t.Errorf("%v (%s): judged %d, want %d", err, row.reason, got, want[row.reason])
			}
		}
	}
	for c := codes.Canceled; c <= codes.Unauthenticated; c++ {
		if got, _ := ClassifyAttempt(status.Error(c, "gRPC's own, or a proxy's")); got != MayHaveRun {
			t.Errorf("foreign %s: judged %d", c, got)
		}
	}
	if got, _ := ClassifyAttempt(status.Error(codes.Unimplemented, "unknown method New for service decree.v1.Cluster")); got != Answered {
		t.Errorf("a node without the method: judged %d", got)
	}
}

// An HTTP client must not take a definite refusal for a failure of the server, which it would retry.
func TestDefiniteErrorsAreClientErrorsOverHTTP(t *testing.T) {
	for _, row := range rows() {
		f, _ := ClassifyAttempt(row.err)
		if code := runtime.HTTPStatusFromCode(row.code); (f == Answered || row.reason == ReasonBusy) && code/100 != 4 {
			t.Errorf("%s: HTTP %d", row.reason, code)
		}
	}
}

// A client that exceeds a limit gets RESOURCE_EXHAUSTED and a retry delay (R14).
func TestBusyErrorHasARetryDelay(t *testing.T) {
	err := Status(fmt.Errorf("admit: %w", &coordinator.BusyError{What: "too much", RetryAfter: 3 * time.Second}), "")
	if _, wait := ClassifyAttempt(err); wait != 3*time.Second {
		t.Errorf("got %s", wait)
	}
}

func TestMessagesAreBoundedAndUTF8(t *testing.T) {
	err := Status(errors.New("\xff"+strings.Repeat("x", 10*maxMessage)), "\xfe")
	if n := len(status.Convert(err).Message()); n > maxMessage+16 {
		t.Errorf("%d bytes", n)
	}
}

// scripted answers every Submit with one error.
type scripted struct {
	decreev1.UnimplementedTransactionsServer
	err atomic.Value
}

func (s *scripted) Submit(context.Context, *decreev1.SubmitRequest) (*decreev1.SubmitResponse, error) {
	return nil, s.err.Load().(struct{ error }).error
}

func TestSDKKnowsEveryReason(t *testing.T) { synctest.Test(t, sdkKnowsEveryReason) }

func sdkKnowsEveryReason(t *testing.T) {
	l := bufconn.Listen(1 << 16)
	backend := &scripted{}
	g := grpc.NewServer()
	decreev1.RegisterTransactionsServer(g, backend)
	go g.Serve(l)
	defer g.Stop()
	dialer := grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return l.DialContext(ctx) })
	c, err := client.New(client.Config{Endpoints: []string{"n1:1"}, DialOptions: []grpc.DialOption{dialer}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	for _, row := range rows() {
		backend.err.Store(struct{ error }{Status(row.err, someTxID)})
		// The deadline ends the SDK's retries.
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		_, err := c.Submit(ctx, client.Transaction{TxID: someTxID, Branches: []client.Branch{client.Bytes("bank-a", nil)}})
		cancel()
		want := client.Reason(row.reason)
		if f, _ := ClassifyAttempt(row.err); f == MayHaveRun {
			want = client.ErrOutcomeUnknown
		}
		if !errors.Is(err, want) {
			t.Errorf("%s: the SDK says %v", row.reason, err)
		}
		var unknown *client.UnknownError
		if errors.As(err, &unknown) && unknown.TxID != someTxID {
			t.Errorf("%s: unknown outcome of %q", row.reason, unknown.TxID)
		}
	}
}

// The SDK's sentinels are constants, so this reads its source.
func TestSDKHasASentinelForEveryReason(t *testing.T) {
	file, err := parser.ParseFile(token.NewFileSet(), "../../client/errors.go", nil, 0)
	if err != nil {
		t.Fatal(err)
	}
	sentinels := make(map[string]bool)
	ast.Inspect(file, func(n ast.Node) bool {
		if lit, ok := n.(*ast.BasicLit); ok && lit.Kind == token.STRING {
			if s, err := strconv.Unquote(lit.Value); err == nil {
				sentinels[s] = true
			}
		}
		return true
	})
	for _, row := range rows() {
		if !sentinels[row.reason] && row.reason != ReasonUnreachable { // Clients never see this reason.
			t.Errorf("transport/client has no sentinel for %s", row.reason)
		}
	}
}
