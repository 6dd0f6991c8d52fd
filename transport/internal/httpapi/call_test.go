//test:race

package httpapi

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apijson"
)

// submitWithTimeout returns the status of a submission with a Grpc-Timeout header.
func (n *testNode) submitWithTimeout(t *testing.T, timeout string) int {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, n.web+"/v1/transactions", strings.NewReader(twoBranches))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Grpc-Timeout", timeout)
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()
	return res.StatusCode
}

func TestTimeoutHeaderSetsTheDeadline(t *testing.T) {
	n := serve(t)
	n.onSubmit = func(ctx context.Context) {
		if deadline, _ := ctx.Deadline(); time.Until(deadline).Round(time.Hour) != 5*time.Hour {
			t.Errorf("the deadline is %s", deadline)
		}
	}
	for timeout, want := range map[string]int{"5H": 200, "18000S": 200, "18000000m": 200, "5": 400, "5s": 400, "-5S": 400, "S": 400} {
		if status := n.submitWithTimeout(t, timeout); status != want {
			t.Errorf("%s: status %d, want %d", timeout, status, want)
		}
	}
}

func TestSizeLimitAppliesToTheDecodedRequest(t *testing.T) {
	n := serveWithLimit(t, 1000)
	body := `{"branches":[{"participant":"a","json":[ "` + strings.Repeat("x", 600) + `"]}]}`
	if status, answer := n.curl(t, "POST", "/v1/transactions", body); status != 413 {
		t.Error(status, answer)
	}
}

func TestPanicInHTTPCallStopsTheProcess(t *testing.T) {
	const child = "TEST_PANIC_IN_HANDLER"
	if os.Getenv(child) != "" {
		n := serve(t)
		n.onSubmit = func(context.Context) { panic("broken invariant") }
		n.submitWithTimeout(t, "")
		return
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), child+"=1")
	if out, err := cmd.CombinedOutput(); err == nil || !strings.Contains(string(out), "panic: broken invariant") {
		t.Errorf("%v: %s", err, out)
	}
}

// timedWriter records its write deadline.
type timedWriter struct {
	http.ResponseWriter
	deadline time.Time
	bounded  []bool // whether a deadline was set at each write and flush
}

func (w *timedWriter) SetWriteDeadline(d time.Time) error { w.deadline = d; return nil }

func (w *timedWriter) Write(p []byte) (int, error) {
	w.bounded = append(w.bounded, !w.deadline.IsZero())
	return len(p), nil
}

func (w *timedWriter) FlushError() error {
	_, err := w.Write(nil)
	return err
}

// In HTTP/2, a write deadline that stays set would end an idle stream.
func TestOnlyWritesHaveADeadline(t *testing.T) {
	under := &timedWriter{ResponseWriter: httptest.NewRecorder()}
	stream := &httpStream{w: under, request: &httpRequest{}}
	if err := stream.send([]byte("an event")); err != nil || !under.deadline.IsZero() {
		t.Errorf("after an event: %v, a deadline at %s", err, under.deadline)
	}
	if !slices.Equal(under.bounded, []bool{true, true}) {
		t.Errorf("writes had a deadline: %v", under.bounded)
	}
}

// The schemas of streams in the OpenAPI document are tested against this form.
func TestStreamWrapsEachMessageInAResult(t *testing.T) {
	message := &decreev1.WatchResponse{Transaction: &decreev1.Transaction{Txid: someTxID}}
	text, err := apijson.Write(message)
	if err != nil {
		t.Fatal(err)
	}
	w := untimedRecorder{httptest.NewRecorder()}
	err = (&httpStream{w: w, request: &httpRequest{}}).SendMsg(message)
	if want := fmt.Sprintf("{\"result\":%s}\n", bytes.TrimSpace(text)); err != nil || w.Body.String() != want {
		t.Errorf("got %q, %v, want %q", w.Body, err, want)
	}
}

type untimedRecorder struct{ *httptest.ResponseRecorder }

func (untimedRecorder) SetWriteDeadline(time.Time) error { return nil }
