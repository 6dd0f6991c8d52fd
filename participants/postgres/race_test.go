package postgres

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/testseed"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// Two independent nodes drive many branches, with duplicated messages, cancelled calls and randomly terminated
// sessions. In the end, each committed branch has taken effect exactly once, no aborted branch has, the marker
// rows agree, and nothing is still prepared.
func TestDecisionsHoldUnderRandomFaults(t *testing.T) {
	tier.From(t, tier.CI)
	// This test is not parallel, because sessions are terminated at a fixed rate, so slow calls would rarely finish.
	b := sharedDatabase(t)
	r := b.registered(map[string]any{"max_connections": 16, "lock_timeout": "5s"})
	nodes := []*participant{waitUsable(t, mustOpen(t, r)), waitUsable(t, mustOpen(t, r))}
	seed := testseed.Get()
	t.Logf("seed %d", seed)

	const drivers = 12
	each := tier.Size(4, 4, 12)
	ctx, stop := context.WithCancel(callContext(t))
	killerDone := make(chan struct{})
	go func() {
		defer close(killerDone)
		killSessions(ctx, b)
	}()
	decisions := make([][]participants.Branch, 2) // aborted, committed
	var mu sync.Mutex
	// The audit needs both outcomes, so the drivers continue until each has happened.
	oneSided := func() bool {
		mu.Lock()
		defer mu.Unlock()
		return len(decisions[0]) == 0 || len(decisions[1]) == 0
	}
	var all sync.WaitGroup
	for d := range drivers {
		all.Go(func() {
			rng := rand.New(rand.NewPCG(seed, uint64(d)))
			for i := 0; i < each || oneSided() && ctx.Err() == nil; i++ {
				calls := []call{{"add", []any{fmt.Sprintf("own %d %d", d, i)}}, {"add", []any{"shared " + strconv.Itoa(rng.IntN(8))}}}
				if rng.IntN(2) == 0 {
					calls[0].Name = "add_with_id"
				}
				br := branchOf(payload(calls...))
				committed := drive(t, rng, nodes, br)
				mu.Lock()
				decisions[committed] = append(decisions[committed], br)
				mu.Unlock()
			}
		})
	}
	all.Wait()
	stop()
	<-killerDone
	audit(t, b, nodes[0], decisions[1], decisions[0])
}

// drive runs two-phase commit for a branch, with duplicated and cancelled prepares. It returns 1 if the branch
// committed and 0 if it aborted.
func drive(t *testing.T, rng *rand.Rand, nodes []*participant, br participants.Branch) int {
	copies := 1 + rng.IntN(3)
	timeouts := make([]time.Duration, copies)
	for i := range timeouts {
		timeouts[i] = callTimeout
		if rng.IntN(4) == 0 {
			timeouts[i] = time.Duration(rng.IntN(8)) * time.Millisecond
		}
	}
	var mu sync.Mutex
	yes, no := 0, 0
	results := map[string]bool{}
	var all sync.WaitGroup
	for i := range copies {
		node := nodes[(i+rng.IntN(2))%2]
		all.Go(func() {
			ctx, cancel := context.WithTimeout(t.Context(), timeouts[i])
			defer cancel()
			v, err := node.Prepare(ctx, br)
			mu.Lock()
			defer mu.Unlock()
			switch {
			case err != nil: // no vote
			case v.Kind == txn.VoteCommit:
				yes++
				results[v.Result] = true
			default:
				no++
			}
		})
	}
	abortEarly := rng.IntN(5) == 0
	if !abortEarly {
		all.Wait()
	}
	mu.Lock()
	if !abortEarly && len(results) > 1 {
		t.Errorf("branch %s returned different results: %v", br.Name(), slices.Collect(maps.Keys(results)))
	}
	commit := yes > 0 && no == 0 && rng.IntN(4) != 0 && !abortEarly
	if yes > 0 && no > 0 && !abortEarly {
		t.Errorf("branch %s voted yes %d times and no %d times", br.Name(), yes, no)
	}
	mu.Unlock()
	deliver(t, nodes, br, commit)
	all.Wait()
	if commit {
		return 1
	}
	return 0
}

// deliver sends the decision through both nodes until each acknowledges it.
func deliver(t *testing.T, nodes []*participant, br participants.Branch, commit bool) {
	var all sync.WaitGroup
	for _, node := range nodes {
		call := node.Abort
		if commit {
			call = node.Commit
		}
		all.Go(func() {
			ctx := callContext(t)
			var last error
			_ = poll.Wait(ctx, "the delivery", func() (bool, error) { // The call's own error says more.
				last = call(ctx, phaseTwo(br))
				return last == nil || errors.As(last, new(*participants.Heuristic)), nil
			})
			if last != nil {
				t.Errorf("delivery of commit=%v to %s: %v", commit, br.Name(), last)
			}
		})
	}
	all.Wait()
}

// killSessions terminates the participants' sessions at random.
func killSessions(ctx context.Context, b *testDatabase) {
	conn := b.connect()
	for async.Sleep(ctx, 15*time.Millisecond) {
		conn.Exec(ctx, `SELECT pg_terminate_backend(pid) FROM (SELECT pid FROM pg_stat_activity`+
			` WHERE datname = current_database() AND application_name = 'decree/orders' AND state <> 'idle' ORDER BY random() LIMIT 1) one`)
	}
}

// audit checks that the tables match the decisions.
func audit(t *testing.T, b *testDatabase, p *participant, committed, aborted []participants.Branch) {
	t.Helper()
	if len(committed) == 0 || len(aborted) == 0 {
		t.Errorf("%d committed and %d aborted: want some of each", len(committed), len(aborted))
	}
	if n := b.query("SELECT count(*) FROM pg_prepared_xacts WHERE database = current_database()"); n != "0" {
		t.Errorf("%s branches are still prepared", n)
	}
	want := strconv.Itoa(len(committed))
	for what, sql := range map[string]string{
		"counters of branches":        `SELECT count(*) FROM counter WHERE name LIKE 'own %'`,
		"effects on their counters":   `SELECT coalesce(sum(n), 0) FROM counter WHERE name LIKE 'own %'`,
		"effects on shared counters":  `SELECT coalesce(sum(n), 0) FROM counter WHERE name LIKE 'shared %'`,
		"rows that prove commits":     `SELECT count(*) FROM decree_branch WHERE state = 'prepared'`,
		"advisory locks (want extra)": `SELECT count(*) + ` + want + ` FROM pg_locks WHERE locktype = 'advisory' AND database = (SELECT oid FROM pg_database WHERE datname = current_database())`,
	} {
		if got := b.query(sql); got != want {
			t.Errorf("%s: %s, want %s", what, got, want)
		}
	}
	for _, list := range []struct {
		branches []participants.Branch
		want     participants.Status
	}{{committed, participants.StatusCommitted}, {aborted, participants.StatusAborted}} {
		for _, br := range list.branches {
			if got, err := p.Status(callContext(t), phaseTwo(br)); err != nil || got != list.want {
				t.Errorf("status of %s: %s, %v; want %s", br.Name(), got, err, list.want)
			}
		}
	}
	t.Logf("%d committed, %d aborted", len(committed), len(aborted))
}
