package daemon

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/sim"
)

// The operator port must report a node as live from before it opens until it has stopped, and as
// ready only while it serves.

func TestOperatorPortReportsStartupAndShutdown(t *testing.T) {
	addresses := freeAddresses(t, 5)
	cfg := config.Default()
	cfg.NodeID, cfg.DataDir = "n1", filepath.Join(t.TempDir(), "n1")
	cfg.RaftAddr, cfg.GRPCAddr, cfg.HTTPAddr, cfg.OperatorAddr = addresses[0], addresses[1], addresses[2], addresses[3]
	cfg.Peers = config.Peers{{ID: "n1", Addr: addresses[0]}, {ID: "n2", Addr: addresses[4]}} // n2 is not running
	options := Options{
		Drivers: participants.Drivers{"sim": &sim.Driver{}}, Logger: hclog.NewNullLogger(), Exit: func(err error) { panic(err) },
	}
	ctx, cancel := context.WithCancel(t.Context())
	opened := make(chan error, 1)
	go func() {
		_, err := Open(ctx, cfg, options)
		opened <- err
	}()
	awaitAnswer(t, addresses[3], "/readyz", http.StatusServiceUnavailable, "waiting for its peers")
	awaitAnswer(t, addresses[3], "/healthz", http.StatusOK, "ok")
	cancel()
	if err := <-opened; err == nil {
		t.Fatal("it opened")
	}

	cfg.DataDir, cfg.Peers = filepath.Join(t.TempDir(), "n1"), config.Peers{{ID: "n1", Addr: addresses[0]}}
	cfg.StopTimeout, cfg.DrainDelay = time.Hour, time.Hour-time.Second // until the test has looked
	d, err := Open(t.Context(), cfg, options)
	if err != nil {
		t.Fatal(err)
	}
	served, stopped := make(chan error, 1), make(chan struct{})
	go func() { served <- d.serve() }()
	awaitAnswer(t, addresses[3], "/readyz", http.StatusOK, "ready")
	awaitAnswer(t, addresses[3], "/metrics", http.StatusOK, "\ndecree_leader 1\n")
	bound, end := context.WithCancel(t.Context())
	go func() {
		defer close(stopped)
		d.stop(bound)
	}()
	awaitAnswer(t, addresses[3], "/readyz", http.StatusServiceUnavailable, "shutting down")
	awaitAnswer(t, addresses[3], "/healthz", http.StatusOK, "ok")
	end()
	<-stopped
	if err := <-served; err != nil {
		t.Error(err)
	}
	d.closeOperators()
	if answer, err := http.Get("http://" + addresses[3] + "/healthz"); err == nil {
		answer.Body.Close()
		t.Error("it has stopped, and answers")
	}
}

// awaitAnswer asks until the answer is as wanted.
func awaitAnswer(t *testing.T, address, path string, status int, want string) {
	t.Helper()
	poll.NoError(t, fmt.Sprintf("%s to answer %d %q", path, status, want), func() error {
		answer, err := http.Get("http://" + address + path)
		if err != nil {
			return err
		}
		defer answer.Body.Close()
		body, err := io.ReadAll(answer.Body)
		if err == nil && (answer.StatusCode != status || !strings.Contains(string(body), want)) {
			return fmt.Errorf("got %s %s", answer.Status, body)
		}
		return err
	})
}
