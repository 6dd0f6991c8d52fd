package httpapi

import (
	"testing"
	"time"

	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/transport/internal/apierr"
)

func TestBusyNamesOnlyAnOverloadedParticipant(t *testing.T) {
	for _, want := range []string{"orders", ""} {
		err := apierr.Status(&coordinator.BusyError{What: "full", RetryAfter: time.Second, Participant: want}, "")
		if body := bodyOf(status.Convert(err)); body.Reason != apierr.ReasonBusy || body.Participant != want {
			t.Errorf("got %+v, want the participant %q", body, want)
		}
	}
}
