// Package operator serves a process's operator port: metrics, health checks, profiles
// (net/http/pprof) and log levels.
//
// The port has no authentication, and profiles are expensive and can expose memory contents. It is
// therefore restricted to loopback unless configured otherwise. Nothing that clients need is served
// here.
package operator

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/pprof"
	"strconv"
	"syscall"
	"time"

	"github.com/decree-tx/decree/cmd/internal/logs"
	"github.com/decree-tx/decree/participants/loopback"
	"github.com/decree-tx/decree/transport"
)

// headerTimeout bounds the time for reading a request's headers.
const headerTimeout = 5 * time.Second

// Check validates the host:port of an operator port. The host must be a loopback address unless
// public is set.
func Check(address string, public bool) error {
	host, port, err := net.SplitHostPort(address)
	if err == nil {
		_, err = strconv.ParseUint(port, 10, 16)
	}
	if err != nil {
		return fmt.Errorf("%q: expected host:port", address)
	}
	if !loopback.Only(host) && !public {
		return fmt.Errorf("%q: profiles can expose memory contents; use a loopback address, or set operator-public", address)
	}
	return nil
}

// Config selects what to serve. Any field may be nil.
type Config struct {
	Metrics http.Handler
	// Ready returns nil if the process can serve clients, and otherwise the reason.
	Ready  func() error
	Levels *logs.Levels
	// Hosts lists more names under which profiles and log levels are served; see [transport.CheckHost].
	Hosts []string
}

// Server serves operators.
type Server struct {
	http  *http.Server
	addr  net.Addr
	ended chan struct{} // closed when the server has stopped
}

// Listen starts serving on an address that Check has accepted. The caller must close the server.
func Listen(address string, cfg Config) (*Server, error) {
	l, err := net.Listen("tcp", address)
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		return nil, fmt.Errorf("operator-addr: another process is listening on %s: %w", address, err)
	case err != nil:
		return nil, fmt.Errorf("operator-addr: %w", err)
	}
	s := &Server{
		http:  &http.Server{Handler: loopback.Guard(handler(cfg)), ReadHeaderTimeout: headerTimeout},
		addr:  l.Addr(),
		ended: make(chan struct{}),
	}
	go func() {
		defer close(s.ended)
		s.http.Serve(l) // Returns after Close; nothing depends on the error.
	}()
	return s, nil
}

// handler uses its own mux, because any other server of the default mux would expose the profiles
// too.
func handler(cfg Config) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("/debug/pprof/", pprof.Index) // and heap, goroutine, allocs, block, mutex below it
	mux.HandleFunc("/debug/pprof/cmdline", pprof.Cmdline)
	mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
	mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	if cfg.Levels != nil {
		mux.HandleFunc("GET /log-level", cfg.showLevels)
		mux.HandleFunc("PUT /log-level", cfg.setLevel)
	}
	// Monitors call a public port by any name.
	root := http.NewServeMux()
	checked := transport.CheckHost(mux, cfg.Hosts)
	root.Handle("/debug/", checked)
	root.Handle("/log-level", checked)
	root.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "ok\n") })
	root.HandleFunc("GET /readyz", cfg.ready)
	if cfg.Metrics != nil {
		root.Handle("GET /metrics", cfg.Metrics)
	}
	return root
}

func (c Config) ready(w http.ResponseWriter, _ *http.Request) {
	if c.Ready != nil {
		if err := c.Ready(); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
	}
	io.WriteString(w, "ready\n")
}

func (c Config) showLevels(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	json.NewEncoder(w).Encode(c.Levels.All())
}

// setLevel changes a log level and responds with the resulting levels.
func (c Config) setLevel(w http.ResponseWriter, r *http.Request) {
	if err := c.Levels.Set(r.URL.Query().Get("logger"), r.URL.Query().Get("level")); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	c.showLevels(w, r)
}

// Addr returns the listen address.
func (s *Server) Addr() net.Addr { return s.addr }

// Close stops the server and interrupts any profile in progress.
func (s *Server) Close() error {
	err := s.http.Close()
	<-s.ended
	return err
}
