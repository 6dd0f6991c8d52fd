package bench

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/transport/client"
)

var apiProfile = flag.Duration("leader-profile", 0, "write a CPU profile of this length to leader.pprof during BenchmarkLeaderCPU, or to bin/LOAD.pprof during a comparison")

// BenchmarkLeaderCPU reports the CPU time that the leader of three real nodes spends on a transaction
// with two trivial branches, over gRPC and over HTTP/1.1. A block is a begin and a commit call.
//
// Two rows show what no tuning of the gateway can remove. healthz is an HTTP request that does nothing.
// submit-floor is such a request followed by a submission on the stream.
func BenchmarkLeaderCPU(b *testing.B) {
	for _, clients := range []int{1, 8, 64} {
		for _, way := range []struct {
			name string
			run  apiCall
		}{
			{"submit-stream", (*apiLoad).submitStream},
			{"submit-http", (*apiLoad).submitHTTP},
			{"submit-floor", (*apiLoad).submitFloor},
			{"block-grpc", (*apiLoad).blockGRPC},
			{"block-http", (*apiLoad).blockHTTP},
			{"healthz", (*apiLoad).healthz},
		} {
			// Each row gets a new cluster, so that it does not pay for the history of the others.
			b.Run(fmt.Sprintf("clients=%d/%s", clients, way.name), func(b *testing.B) { startAPILoad(b).measure(b, clients, way.run) })
		}
	}
}

type apiCall func(*apiLoad, context.Context) error

// apiLoad sends the same transactions to a leader over either API.
type apiLoad struct {
	leader *localcluster.Node
	sdk    *client.Client
	web    *http.Client
}

func startAPILoad(b *testing.B) *apiLoad {
	cfg := Defaults()
	cfg.Binary = thisBuild(b).path
	c, err := startCluster(b.Context(), cfg)
	b.Cleanup(func() { c.close() })
	if err != nil {
		b.Fatal(err)
	}
	view, err := c.leader(b.Context())
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() {
		if now, err := c.leader(context.Background()); err != nil || now.GetEpoch() != view.GetEpoch() {
			b.Error("the figures are invalid because the leader changed", err)
		}
	})
	nodes := c.groups[0].Nodes
	leader := nodes[slices.IndexFunc(nodes, func(n *localcluster.Node) bool { return n.Name() == view.GetLeader() })]
	return &apiLoad{leader, c.admins[0], &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: maxClients}}}
}

// used returns the leader's CPU time and log entries so far.
func (a *apiLoad) used(b *testing.B) (time.Duration, uint64) {
	u, err := usageOf(a.leader.PID())
	if err != nil {
		b.Fatal(err)
	}
	view, err := leaderOf(b.Context(), a.sdk)
	if err != nil {
		b.Fatal(err)
	}
	return u.cpu, view.GetLastIndex()
}

func (a *apiLoad) measure(b *testing.B, clients int, run apiCall) {
	ctx, cancel := context.WithTimeout(b.Context(), time.Hour)
	var work sync.WaitGroup
	defer work.Wait()
	defer cancel()
	results := make(chan error, clients)
	for range clients {
		work.Go(func() {
			for ctx.Err() == nil {
				select {
				case results <- run(a, ctx):
				case <-ctx.Done():
				}
			}
		})
	}
	next := func() {
		if err := <-results; err != nil {
			b.Fatal(err)
		}
	}
	for warm := time.Now().Add(Defaults().Warmup); time.Now().Before(warm); {
		next()
	}
	if *apiProfile > 0 {
		work.Go(func() {
			if err := fetchProfile(b.Context(), a.leader.Profiles(), "leader.pprof", *apiProfile); err != nil {
				b.Error(err)
			}
		})
	}
	cpuBefore, entriesBefore := a.used(b)
	for b.Loop() {
		next()
	}
	cpu, entries := a.used(b)
	b.ReportMetric(float64((cpu-cpuBefore).Microseconds())/float64(b.N), "leader-µs/op")
	b.ReportMetric(float64(entries-entriesBefore)/float64(b.N), "entries/op")
}

func (a *apiLoad) healthz(ctx context.Context) error {
	return a.call(ctx, http.MethodGet, "/healthz", "", "serving")
}

func (a *apiLoad) submitFloor(ctx context.Context) error {
	return errors.Join(a.healthz(ctx), a.submitStream(ctx))
}

// apiPayload has its keys in an application's order, so the leader must sort them for HTTP clients.
const apiPayload = `{"statement":"debit","args":{"order":"order-4711","account":1234567,"cents":2500,"currency":"EUR"}}`

var apiBranches = []client.Branch{client.JSON("bench-1", json.RawMessage(apiPayload)), client.JSON("bench-2", json.RawMessage(apiPayload))}

func resultError(r client.Result, err error) error {
	if err != nil {
		return err
	}
	return r.Err()
}

func (a *apiLoad) submitStream(ctx context.Context) error {
	return resultError(a.sdk.Submit(ctx, client.Transaction{Branches: apiBranches}))
}

func (a *apiLoad) submitHTTP(ctx context.Context) error {
	const body = `{"branches":[{"participant":"bench-1","json":` + apiPayload + `},{"participant":"bench-2","json":` + apiPayload + `}]}`
	return a.call(ctx, http.MethodPost, "/v1/transactions", body, "OUTCOME_COMMITTED")
}

func (a *apiLoad) blockGRPC(ctx context.Context) error {
	tx, err := a.sdk.BeginWith(ctx, client.BeginOptions{External: names(2)})
	if err != nil {
		return err
	}
	return resultError(tx.Commit(ctx, client.BranchVote{Branch: 1, Vote: client.VoteCommit}, client.BranchVote{Branch: 2, Vote: client.VoteCommit}))
}

func (a *apiLoad) blockHTTP(ctx context.Context) error {
	txid, err := client.NewTxID()
	if err != nil {
		return err
	}
	begin := `{"txid":"` + txid + `","timeout":"30s","external":["bench-1","bench-2"]}`
	if err := a.call(ctx, http.MethodPost, "/v1/transactions:begin", begin, "deadline"); err != nil {
		return err
	}
	const votes = `{"votes":[{"branch":1,"vote":"commit"},{"branch":2,"vote":"commit"}]}`
	return a.call(ctx, http.MethodPost, "/v1/transactions/"+txid+":commit", votes, "OUTCOME_COMMITTED")
}

// call sends a request whose response must contain want.
func (a *apiLoad) call(ctx context.Context, method, path, body, want string) error {
	req, err := http.NewRequestWithContext(ctx, method, "http://"+a.leader.HTTP+path, strings.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("Grpc-Timeout", "29S")
	res, err := a.web.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	if err == nil && (res.StatusCode != http.StatusOK || !bytes.Contains(text, []byte(want))) {
		return fmt.Errorf("%s: %s: %s", path, res.Status, text)
	}
	return err
}
