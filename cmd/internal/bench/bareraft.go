package bench

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"

	hdr "github.com/HdrHistogram/hdrhistogram-go"

	"github.com/decree-tx/decree/cmd/internal/bench/bare"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/loopback/ports"
)

// bareNode is the name prefix of the Raft-only nodes.
const bareNode = "bare-"

// bareRaft is the baseline cluster. It has as many processes as decree's cluster and uses the same
// disk, but runs only Raft.
type bareRaft struct {
	controls   []string // addresses, by node
	entryBytes int      // the size of each proposed entry
}

// startBare starts the bare nodes beside the others, and waits until one leads.
func (c *cluster) startBare(ctx context.Context, cfg Config) (*bareRaft, error) {
	b := &bareRaft{}
	free, err := ports.Free(2 * cfg.Nodes)
	if err != nil {
		return nil, err
	}
	var peers []string
	raft := free[:cfg.Nodes]
	b.controls = free[cfg.Nodes:]
	for i, address := range raft {
		peers = append(peers, bareNode+strconv.Itoa(i+1)+"="+address)
	}
	for i := range raft {
		name := bareNode + strconv.Itoa(i+1)
		_, err := c.supervisor.Start(name, "bench", "bare", "--node-id", name, "--data-dir", c.supervisor.Path(name),
			"--raft-addr", raft[i], "--control", b.controls[i], "--peers", strings.Join(peers, ","), "--log-store", cfg.LogStore)
		if err != nil {
			return nil, err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	_, err = b.leader(ctx)
	return b, err
}

// leader waits until a bare node leads and returns its control address.
func (b *bareRaft) leader(ctx context.Context) (control string, err error) {
	err = localcluster.Await(ctx, "a bare node to lead", func(ctx context.Context) (bool, error) {
		for _, control = range b.controls {
			answer, err := get(ctx, control, bare.LeadsPath)
			if err != nil {
				continue // it is starting
			}
			answer.Body.Close() // Only the status matters.
			if answer.StatusCode == http.StatusOK {
				return true, nil
			}
		}
		return false, nil
	})
	return control, err
}

// measure runs one measurement with the given number of callers.
func (b *bareRaft) measure(ctx context.Context, cfg Config, callers int) (Bare, error) {
	control, err := b.leader(ctx)
	if err != nil {
		return Bare{}, err
	}
	req := bare.Request{Callers: callers, Bytes: b.entryBytes, Warmup: cfg.Warmup, Duration: cfg.Duration}
	body, err := json.Marshal(req)
	if err != nil {
		return Bare{}, err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+control+bare.ApplyPath, bytes.NewReader(body))
	if err != nil {
		return Bare{}, err
	}
	answer, err := http.DefaultClient.Do(request)
	if err != nil {
		return Bare{}, err
	}
	defer answer.Body.Close() // read to its end
	if answer.StatusCode != http.StatusOK {
		why, _ := io.ReadAll(answer.Body)
		return Bare{}, fmt.Errorf("bare Raft: %s: %s", answer.Status, why)
	}
	var out bare.Result
	if err := json.NewDecoder(answer.Body).Decode(&out); err != nil {
		return Bare{}, fmt.Errorf("bare Raft: %w", err)
	}
	return Bare{
		Callers: callers, EntryBytes: req.Bytes, Throughput: float64(out.Entries) / out.Span.Seconds(),
		Failed: out.Failed, Latency: latencyOf(hdr.Import(out.Latency)),
	}, nil
}

func get(ctx context.Context, address, path string) (*http.Response, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+address+path, nil)
	if err != nil {
		return nil, err
	}
	return http.DefaultClient.Do(request)
}
