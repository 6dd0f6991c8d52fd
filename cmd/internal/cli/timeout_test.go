package cli

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/decree-tx/decree/transport/client"
)

func TestStreamLimitsOnlyTheWaitForAResponse(t *testing.T) {
	for _, c := range []struct {
		name          string
		conn          ConnectionFlags
		wait, writing time.Duration
		exit          int
	}{
		{"default timeout", ConnectionFlags{RequestTimeout: time.Minute}, time.Hour, 0, ExitOK},
		{"zero timeout", ConnectionFlags{timeoutGiven: true}, time.Hour, 0, ExitOK},
		{"steady responses", ConnectionFlags{RequestTimeout: time.Minute, timeoutGiven: true}, 50 * time.Second, time.Hour, ExitOK},
		{"stall", ConnectionFlags{RequestTimeout: time.Minute, timeoutGiven: true}, time.Hour, 0, ExitUnavailable},
	} {
		synctest.Test(t, func(t *testing.T) {
			env := &Env{Conn: c.conn}
			err := env.Stream(t.Context(), func(ctx context.Context, idle IdleTimer) error {
				for range 3 {
					idle.Stop()
					time.Sleep(c.writing)
					idle.Restart()
					time.Sleep(c.wait)
				}
				return ctx.Err()
			})
			if exitCode(err) != c.exit {
				t.Errorf("%s: got %v, want exit code %d", c.name, err, c.exit)
			}
		})
	}
}

func TestTimeoutOfASingleCallCountsAsUnavailable(t *testing.T) {
	timeout := &client.Error{Code: codes.DeadlineExceeded}
	for err, want := range map[error]int{timeout: ExitUnavailable, &client.UnknownError{Err: timeout}: ExitUnknown} {
		if got := exitCode(err); got != want {
			t.Errorf("%T: got exit code %d, want %d", err, got, want)
		}
	}
}
