package httpparticipant_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/go-hclog"

	httpparticipant "github.com/decree-tx/decree/participants/http"
)

func connect(t *testing.T, config httpparticipant.Config, allow func(netip.Addr) error) *httpparticipant.Conn {
	t.Helper()
	c := httpparticipant.Connect(config, hclog.NewNullLogger(), allow)
	t.Cleanup(c.Close)
	return c
}

func TestSendAndClientReturnARedirect(t *testing.T) {
	url := serve(t, http.RedirectHandler("/elsewhere", http.StatusSeeOther))
	c := connect(t, httpparticipant.Config{URL: url}, nil)
	answer, err := c.Send(bounded(t), httpparticipant.Request{Method: http.MethodGet, Limit: 1000})
	if err != nil || answer.Status != http.StatusSeeOther || answer.Header.Get("Location") != "/elsewhere" {
		t.Errorf("Send = %+v, %v; want the redirect", answer, err)
	}
	response, err := c.Client().Get(url)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusSeeOther {
		t.Errorf("the client got %s, want the redirect", response.Status)
	}
}

func TestSendReportsThatNothingWasSent(t *testing.T) {
	arrived, release := make(chan struct{}), make(chan struct{})
	url := serve(t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		close(arrived)
		<-release
	}))
	defer close(release)
	untrusted := httptest.NewTLSServer(http.NotFoundHandler())
	defer untrusted.Close()
	post := httpparticipant.Request{Method: http.MethodPost}
	errGuard := errors.New("not allowed")

	guarded := connect(t, httpparticipant.Config{URL: url}, func(netip.Addr) error { return errGuard })
	if _, err := guarded.Send(bounded(t), post); !errors.Is(err, httpparticipant.ErrNotSent) || !errors.Is(err, errGuard) {
		t.Errorf("guarded address: %v; want ErrNotSent and its cause", err)
	}
	if _, err := guarded.Client().Get(url); !errors.Is(err, errGuard) { // there is no response
		t.Errorf("guarded address through Client: %v", err)
	}
	if _, err := connect(t, httpparticipant.Config{URL: untrusted.URL}, nil).Send(bounded(t), post); !errors.Is(err, httpparticipant.ErrNotSent) {
		t.Errorf("failed handshake: %v; want ErrNotSent", err)
	}

	// The first request takes the only connection, so the second never gets one.
	c := connect(t, httpparticipant.Config{URL: url, MaxConnections: 1}, nil)
	first, cancelFirst := context.WithCancel(bounded(t))
	defer cancelFirst()
	done := make(chan error, 1)
	go func() { _, err := c.Send(first, post); done <- err }()
	<-arrived
	second, cancelSecond := context.WithCancel(bounded(t))
	go cancelSecond()
	if _, err := c.Send(second, post); !errors.Is(err, httpparticipant.ErrNotSent) {
		t.Errorf("cancelled without a connection: %v; want ErrNotSent", err)
	}
	cancelFirst()
	if err := <-done; err == nil || errors.Is(err, httpparticipant.ErrNotSent) {
		t.Errorf("cancelled in flight: %v; want an ambiguous error", err)
	}
}

func TestSendRepeatsARequestUnlessOnceIsSet(t *testing.T) {
	for _, once := range []bool{false, true} {
		var requests atomic.Int32
		c := connect(t, httpparticipant.Config{URL: serve(t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
			if requests.Add(1) == 2 {
				panic(http.ErrAbortHandler)
			}
		}))}, nil)
		r := httpparticipant.Request{Method: http.MethodGet, Once: once}
		if answer, err := c.Send(bounded(t), r); err != nil || answer.Repeated {
			t.Fatalf("first request: %+v, %v", answer, err)
		}
		answer, err := c.Send(bounded(t), r)
		if once && (err == nil || errors.Is(err, httpparticipant.ErrNotSent) || requests.Load() != 2) {
			t.Errorf("with Once: %v after %d requests; want an ambiguous error after 2", err, requests.Load())
		}
		if !once && (err != nil || !answer.Repeated) {
			t.Errorf("without Once: %+v, %v; want the response to a repeat", answer, err)
		}
	}
}
