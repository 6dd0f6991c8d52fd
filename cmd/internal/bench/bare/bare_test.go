package bare

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http"
	"testing"
	"time"

	hdr "github.com/HdrHistogram/hdrhistogram-go"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// These tests check that a bare node applies and counts each proposed entry once, and rejects
// invalid requests.

func TestServe(t *testing.T) {
	control := ports.ForTest(t)
	ctx, stop := context.WithCancel(t.Context())
	served := make(chan error, 1)
	go func() {
		served <- Serve(ctx, Config{Control: control, Cluster: cluster.Config{
			ID: "n1", Bind: "127.0.0.1:0", Dir: t.TempDir(), Peers: []cluster.Peer{{ID: "n1"}},
		}})
	}()
	poll.Until(t, "the node to lead", func() bool {
		answer, err := http.Get("http://" + control + LeadsPath)
		if err != nil {
			return false
		}
		answer.Body.Close()
		return answer.StatusCode == http.StatusOK
	})

	// On a busy machine, a whole measurement can pass without one entry being applied.
	var out Result
	poll.Until(t, "a measurement with an entry", func() bool {
		body, _ := json.Marshal(Request{Callers: 4, Bytes: 100, Warmup: 20 * time.Millisecond, Duration: 200 * time.Millisecond})
		answer, err := http.Post("http://"+control+ApplyPath, "application/json", bytes.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		defer answer.Body.Close()
		if err := json.NewDecoder(answer.Body).Decode(&out); err != nil {
			t.Fatal(err)
		}
		return out.Entries+out.Failed > 0
	})
	if latency := hdr.Import(out.Latency); out.Failed != 0 || latency.TotalCount() != int64(out.Entries) {
		t.Errorf("%d entries, %d failed, %d latencies", out.Entries, out.Failed, latency.TotalCount())
	}

	refused, err := http.Post("http://"+control+ApplyPath, "application/json", bytes.NewReader([]byte(`{"callers": 0}`)))
	if err != nil {
		t.Fatal(err)
	}
	refused.Body.Close()
	if refused.StatusCode != http.StatusBadRequest {
		t.Errorf("no callers: %s", refused.Status)
	}
	stop()
	if err := <-served; err != nil {
		t.Error(err)
	}
}

func TestPeers(t *testing.T) {
	peers, err := Peers("n1=127.0.0.1:1,n2=127.0.0.1:2")
	if err != nil || len(peers) != 2 || peers[1] != (cluster.Peer{ID: "n2", RaftAddress: "127.0.0.1:2"}) {
		t.Errorf("peers %v, %v", peers, err)
	}
	if _, err := Peers("n1"); err == nil {
		t.Error("a peer without an address")
	}
}
