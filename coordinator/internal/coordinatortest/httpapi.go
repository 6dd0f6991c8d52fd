package coordinatortest

import (
	"context"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/service"
)

// NoResponse is the status with which HTTPAPI closes the connection.
const NoResponse = -1

// HTTPAPI is an HTTP service on a simulated network, which the real service driver calls.
type HTTPAPI struct {
	mu          sync.Mutex // guards all fields
	status      int
	takes       time.Duration
	paths, keys []string
}

// ServeHTTP implements http.Handler.
func (a *HTTPAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	a.mu.Lock()
	a.paths, a.keys = append(a.paths, r.URL.Path), append(a.keys, r.Header.Get("Idempotency-Key"))
	status, takes := a.status, a.takes
	a.mu.Unlock()
	time.Sleep(takes)
	if status == NoResponse {
		panic(http.ErrAbortHandler)
	}
	w.WriteHeader(status)
}

// Answer sets the status of the next responses, and how long each takes.
func (a *HTTPAPI) Answer(status int, takes time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.status, a.takes = status, takes
}

// Seen returns the requested paths, and the keys without consecutive repeats.
func (a *HTTPAPI) Seen() (paths string, keys []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return strings.Join(a.paths, " "), slices.Compact(slices.Clone(a.keys))
}

type hostDialer struct{ *clustertest.Host }

func (d hostDialer) DialContext(ctx context.Context, _, address string) (net.Conn, error) {
	return d.Dial(ctx, address)
}

// RunWithAPI runs a scenario with the additional participant "api". The settings are fields of its JSON configuration.
func RunWithAPI(t *testing.T, settings string, scenario func(*Rig, *HTTPAPI)) {
	t.Helper()
	RunWithDriver(t, coordinator.Config{}, false, func(d participants.Driver) participants.Driver { return d }, func(r *Rig) {
		network, api := clustertest.NewNetwork(), &HTTPAPI{status: http.StatusOK}
		listener, err := network.Host("api").Listen("api:80")
		if err != nil {
			t.Fatal(err)
		}
		server := &http.Server{Handler: api}
		go server.Serve(listener)
		defer server.Close()
		driver := service.Driver{Dialer: hostDialer{network.Host("leader")}}
		config := []byte(`{"url": "http://api", "insecure": true, ` + settings + `}`)
		r.Depose()
		r.Drivers["service"] = driver
		r.SetLogger(hclog.NewNullLogger())
		r.Log.Registrations["api"] = participants.Registration{Name: "api", Driver: "service", Config: config, Mode: driver.Traits().Mode(config), Revision: 1}
		r.Lead()
		scenario(r, api)
	})
}
