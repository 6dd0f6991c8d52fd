package oauth

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/participants"
)

// server is an authorization server that answers with its status, and with a token if that is 200.
type server struct {
	status     int
	retryAfter string
	requests   int
}

func (s *server) RoundTrip(*http.Request) (*http.Response, error) {
	s.requests++
	w := httptest.NewRecorder()
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Retry-After", s.retryAfter)
	w.WriteHeader(s.status)
	_, err := w.WriteString(`{"access_token": "t1"}`)
	return w.Result(), err
}

func (s *server) source(failures *Failures) *Source {
	config := Config{TokenURL: "https://login.example", ClientID: "shop", ClientSecret: "env:CLIENT_SECRET"}
	return NewSource(config, &http.Client{Transport: s}, failures)
}

func TestRetryAfterHoldsBackEverySource(t *testing.T) {
	t.Setenv("CLIENT_SECRET", "s3cret")
	synctest.Test(t, func(t *testing.T) {
		s, failures := &server{status: http.StatusTooManyRequests, retryAfter: "60"}, new(Failures)
		for left := time.Minute; left > 0; left -= time.Second {
			_, err := s.source(failures).Get(t.Context(), "")
			if pause, ok := errors.AsType[*participants.Throttled](err); !ok || pause.Wait != left || !strings.Contains(err.Error(), "429") {
				t.Fatalf("with %s left: %#v", left, err)
			}
			s.status = http.StatusOK
			time.Sleep(time.Second)
		}
		if token, err := s.source(failures).Get(t.Context(), ""); token != "t1" || s.requests != 2 {
			t.Errorf("got %q and %v after %d requests", token, err, s.requests)
		}
	})
}

func TestOnlyRepeatedFailuresDelayRequests(t *testing.T) {
	t.Setenv("CLIENT_SECRET", "s3cret")
	synctest.Test(t, func(t *testing.T) {
		s := &server{status: http.StatusInternalServerError}
		source := s.source(new(Failures))
		for range 6000 {
			if _, err := source.Get(t.Context(), ""); err == nil {
				t.Fatal("got a token")
			}
			time.Sleep(10 * time.Millisecond)
		}
		if s.requests > 15 {
			t.Errorf("%d requests in a minute", s.requests)
		}
		time.Sleep(maxPause)
		for _, status := range []int{200, 500, 200} {
			s.status = status
			if _, err := source.Get(t.Context(), "t1"); (err == nil) != (status == 200) {
				t.Errorf("when the server answers %d: %v", status, err)
			}
		}
	})
}
