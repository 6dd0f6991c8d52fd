package postgres

import (
	"bufio"
	"bytes"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/decree-tx/decree/fsm/txn"
)

// Over a network, round trips account for most of a branch's latency. Session resets are not counted, because
// no caller waits for them.
func TestRoundTripsPerCall(t *testing.T) {
	// This test is not parallel, because a slow background inspection would be counted.
	b := sharedDatabase(t)
	p := mustOpen(t, b.registered(map[string]any{"max_connections": 2}))
	connections := make(chan *pgxpool.Conn, 2)
	take := func() {
		conn, err := p.pool.Acquire(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		connections <- conn
	}
	take()
	take()
	for range 2 { // each connection parses what it will need
		(<-connections).Release()
		for range 2 { // The second branch uses the checked forms, and guards them.
			commitPayload(t, p, payload(call{"add", []any{"x"}}, call{"add_quietly", []any{"x"}}, call{"take", []any{"x", 1}}))
		}
		mustAbort(t, p, branchOf(named("add", "x")))
		voteOf(t, p, branchOf(named("read", "x")))
		take()
	}
	(<-connections).Release()
	(<-connections).Release()
	traffic := countTraffic(t, p)

	strict, quiet, gone := branchOf(named("add", "x")), branchOf(named("add_quietly", "y")), branchOf(named("add", "z"))
	for _, step := range []struct {
		name string
		want trafficCounts
		call func()
	}{
		{"prepare with expect_rows", trafficCounts{1, 12, 1}, func() { mustPrepare(t, p, strict) }},
		{"prepare without expect_rows", trafficCounts{1, 12, 1}, func() { mustPrepare(t, p, quiet) }},
		{"commit", trafficCounts{1, 1, 1}, func() { mustCommit(t, p, strict) }},
		{"a second commit", trafficCounts{5, 8, 6}, func() { mustCommit(t, p, strict) }},
		{"abort", trafficCounts{1, 3, 1}, func() { mustAbort(t, p, quiet) }},
		{"a second abort", trafficCounts{1, 3, 1}, func() { mustAbort(t, p, quiet) }},
		{"abort of an unknown branch", trafficCounts{1, 3, 1}, func() { mustAbort(t, p, gone) }},
		{"confirm and commit of an application's branch", trafficCounts{2, 3, 3}, func() {
			br, sql := applicationBranch(t, p)
			if n := len(sql.Begin) + len(sql.Prepare); n > 7 {
				t.Errorf("the application runs %d statements for decree, want at most 7", n)
			}
			mustRun(t, b.connect(), slices.Concat([]string{"BEGIN"}, sql.Begin, sql.Prepare)...)
			wantConfirmation(t, p, br, "")
			mustCommit(t, p, br)
		}},
		{"a no vote", trafficCounts{2, 14, 1}, func() { mustRefuse(t, p, branchOf(named("take", "x", 1000))) }},
		{"a branch that reads", trafficCounts{1, 13, 1}, func() {
			if v := voteOf(t, p, branchOf(named("read", "x"))); v.Kind != txn.VoteReadOnly {
				t.Errorf("reading: %s", v.Kind)
			}
		}},
	} {
		traffic() // resets the counts
		step.call()
		if got := traffic(); got.trips != step.want.trips || got.statements != step.want.statements || got.parsed > step.want.parsed {
			t.Errorf("%s takes %+v, want %+v", step.name, got, step.want)
		}
	}
}

// trafficCounts is what a participant has sent. The server parses the statements that are not cached.
type trafficCounts struct{ trips, statements, parsed int }

func countRoundTrips(t *testing.T, p *participant) (trips func() int) {
	t.Helper()
	traffic := countTraffic(t, p)
	return func() int { return traffic().trips }
}

// countTraffic traces a participant with two connections. The returned function reports the traffic
// since its last call.
func countTraffic(t *testing.T, p *participant) func() trafficCounts {
	t.Helper()
	var logs [2]*bytes.Buffer
	next := 0
	trace := func(s *session) error {
		if logs[next] == nil {
			logs[next] = &bytes.Buffer{}
			s.conn.Frontend().Trace(logs[next], pgproto3.TracerOptions{SuppressTimestamps: true})
		}
		return nil
	}
	err := p.withSession(t.Context(), func(first *session) error {
		if err := trace(first); err != nil {
			return err
		}
		next++
		return p.withSession(t.Context(), trace)
	})
	if err != nil {
		t.Fatal(err)
	}
	count := func() (n trafficCounts) {
		for _, log := range logs {
			asking := false
			for lines := bufio.NewScanner(log); lines.Scan(); {
				if !strings.HasPrefix(lines.Text(), "F\t") && !strings.HasPrefix(lines.Text(), "B\t") {
					continue // the continuation of a multi-line statement
				}
				fromUs := strings.HasPrefix(lines.Text(), "F")
				unasked := strings.Contains(lines.Text(), resetAll) || strings.Contains(lines.Text(), "-- ping")
				if fromUs && !asking && !unasked {
					n.trips++
				}
				if kind := strings.Split(lines.Text(), "\t")[1]; fromUs && !unasked {
					if kind == "Query" || kind == "Execute" {
						n.statements++
					}
					if kind == "Query" || kind == "Parse" {
						n.parsed++
					}
				}
				asking = fromUs
			}
			log.Reset()
		}
		return n
	}
	return func() (n trafficCounts) {
		t.Helper()
		// Holding both connections ensures that their background resets have finished.
		err := p.withSession(t.Context(), func(*session) error {
			return p.withSession(t.Context(), func(*session) error {
				n = count()
				return nil
			})
		})
		if err != nil {
			t.Fatal(err)
		}
		return n
	}
}
