package transport

import (
	"context"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator"
)

// submitWithTimeout returns the status and headers of a submission with a Grpc-Timeout header.
func (n *testNode) submitWithTimeout(t *testing.T, timeout string) (int, http.Header) {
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
	return res.StatusCode, res.Header
}

func TestOnlyFollowersSendTheFollowerHeader(t *testing.T) {
	w := &testNetwork{}
	leader, follower := w.leader(t, "n1"), w.serve(t, "n2", nil)
	follower.follow("n1")
	for n, want := range map[*testNode]string{leader: "", follower: "true"} {
		if status, header := n.submitWithTimeout(t, ""); status != 200 || header.Get("Decree-Follower") != want {
			t.Errorf("got %d %v, want %q", status, header, want)
		}
	}
}

func TestTimeoutHeaderSetsTheDeadline(t *testing.T) {
	n := (&testNetwork{}).leader(t, "n1")
	n.coordinator.submit = func(ctx context.Context, s coordinator.Submission) (coordinator.Result, error) {
		if deadline, _ := ctx.Deadline(); time.Until(deadline).Round(time.Hour) != 5*time.Hour {
			t.Errorf("the deadline is %s", deadline)
		}
		return committed(s.ID), nil
	}
	for timeout, want := range map[string]int{"5H": 200, "18000S": 200, "18000000m": 200, "5": 400, "5s": 400, "-5S": 400, "S": 400} {
		if status, _ := n.submitWithTimeout(t, timeout); status != want {
			t.Errorf("%s: status %d, want %d", timeout, status, want)
		}
	}
}

func TestSizeLimitAppliesToTheDecodedRequest(t *testing.T) {
	n := (&testNetwork{}).serve(t, "n1", func(c *Config) { c.MaxRequestBytes = 1000 })
	body := `{"branches":[{"participant":"a","json":[ "` + strings.Repeat("x", 600) + `"]}]}`
	if status, answer := n.curl(t, "POST", "/v1/transactions", body); status != 413 {
		t.Error(status, answer)
	}
}

func TestAbortWaitsForHTTPHandlers(t *testing.T) {
	n := (&testNetwork{}).leader(t, "n1")
	begun := make(chan struct{})
	n.coordinator.submit = func(ctx context.Context, s coordinator.Submission) (coordinator.Result, error) {
		close(begun)
		<-ctx.Done()
		<-n.drained.Done()
		return committed(s.ID), nil
	}
	go postStatus(http.DefaultClient, n.web, twoBranches)
	<-begun
	n.Server.Abort()
	if n.limiter.Pools().Calls.Used() != 0 {
		t.Error("a handler is still running")
	}
}

func TestPanicInHTTPCallStopsTheProcess(t *testing.T) {
	const child = "TEST_PANIC_IN_HANDLER"
	if os.Getenv(child) != "" {
		n := (&testNetwork{}).leader(t, "n1")
		n.coordinator.submit = func(context.Context, coordinator.Submission) (coordinator.Result, error) { panic("broken invariant") }
		postStatus(http.DefaultClient, n.web, twoBranches)
		return
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), child+"=1")
	if out, err := cmd.CombinedOutput(); err == nil || !strings.Contains(string(out), "panic: broken invariant") {
		t.Errorf("%v: %s", err, out)
	}
}
