package cli

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/decree-tx/decree/transport/client"
)

// The client wraps an interrupt in several messages, but the user must see it only once.
func TestInterruptIsReportedOnce(t *testing.T) {
	ended := fmt.Errorf("%w: %w", context.Canceled, ErrStopped)
	for _, tt := range []struct {
		err  error
		want string
	}{
		{fmt.Errorf("%w (%w)", &client.Error{Reason: client.ErrUnavailable, Message: "cannot connect to a:1"}, ended), "cannot connect to a:1 (unavailable)\n"},
		{fmt.Errorf("the outcome of k1 is not known: %w", &client.Error{Reason: client.ErrCanceled, Message: "context canceled"}), "the outcome of k1 is not known\n"},
	} {
		var stderr strings.Builder
		p := &Env{Out: &Printer{}, Stderr: &stderr}
		p.report(fmt.Errorf("%w%w", tt.err, quiet{ErrStopped}))
		if want := "decree: stopped: " + tt.want; stderr.String() != want {
			t.Errorf("%q, want %q", stderr.String(), want)
		}
	}
}

// quiet wraps an error and has an empty message.
type quiet struct{ error }

func (quiet) Error() string { return "" }

func (q quiet) Unwrap() error { return q.error }
