//test:race

package limits

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/internal/apierr"
)

// These tests use the Limiter alone. Those in package transport send requests to it over every protocol.

const submit = decreev1.Transactions_Submit_FullMethodName

var batch = certs.Identity{Role: certs.Client, Name: "batch"}

// reserveAll makes reservations of the largest size until one has to wait, and returns that one too.
func reserveAll(t *testing.T, l *Limiter) (held []Reservation, waiting Reservation) {
	for {
		r := l.NewReservation(submit)
		if err := r.Request(batch, DefaultRequestBytes, StreamWindow); err != nil {
			t.Fatal(err)
		}
		if r.MustWait() {
			return held, r
		}
		held = append(held, r)
	}
}

func TestWaitingRequestGetsTheMemoryThatAnotherReleases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := New(Config{MaxRequestBytes: DefaultRequestBytes, Stopping: t.Context()})
		held, waiting := reserveAll(t, l)
		time.AfterFunc(memoryWait/2, held[0].Release)
		if err := waiting.Wait(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

func TestWaitForMemoryEndsWithBusy(t *testing.T) {
	for stopAfter, want := range map[time.Duration]time.Duration{time.Second: time.Second, time.Hour: memoryWait} {
		synctest.Test(t, func(t *testing.T) {
			stopping, cancel := context.WithTimeout(t.Context(), stopAfter)
			defer cancel()
			l := New(Config{MaxRequestBytes: DefaultRequestBytes, Stopping: stopping})
			_, waiting := reserveAll(t, l)
			start := time.Now()
			if err := waiting.Wait(t.Context()); apierr.ReasonOf(err) != apierr.ReasonBusy || time.Since(start) != want {
				t.Errorf("got %v after %s, want BUSY after %s", err, time.Since(start), want)
			}
			if used := l.Pools().Waiting.Used(); used != 0 {
				t.Errorf("%d bytes still count as waiting", used)
			}
		})
	}
}

func TestOneCallersLargeRequestsLeaveRoomForOthers(t *testing.T) {
	l := New(Config{MaxRequestBytes: DefaultRequestBytes})
	reserveAll(t, l)
	for who, size := range map[certs.Identity]int{batch: SmallRequest, {Role: certs.Client, Name: "shop"}: 1 << 20} {
		r := l.NewReservation(submit)
		if err := r.Request(who, size, size); err != nil || r.MustWait() {
			t.Errorf("%d bytes of %s: got %v, must wait = %t", size, who, err, r.MustWait())
		}
	}
}

func TestLimitOnValuesRisesWithTheLimitOnBytes(t *testing.T) {
	text := []byte("[" + strings.Repeat("0,", maxValues) + "0]")
	for maxBytes, rejected := range map[int]bool{DefaultRequestBytes / 2: true, DefaultRequestBytes: true, 2 * DefaultRequestBytes: false} {
		if err := New(Config{MaxRequestBytes: maxBytes}).CheckJSON(text); (err != nil) != rejected {
			t.Errorf("with a limit of %d bytes: got %v, want rejected = %t", maxBytes, err, rejected)
		}
	}
}
