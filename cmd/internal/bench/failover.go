package bench

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

// Failover describes the effect on clients when the leader is killed or transfers leadership under
// load. Times are in seconds after that event.
type Failover struct {
	Graceful  bool   `json:"graceful"` // a leadership transfer instead of a kill
	Leader    string `json:"leader"`   // the old leader
	NewLeader string `json:"new_leader"`

	RateBefore float64 `json:"tx_per_s_before"`
	// FirstDecision is when a client first received an outcome that cannot have come from the old
	// leader.
	FirstDecision float64 `json:"first_decision_s"`
	// Recovered is when throughput over half a second first reached 90% of the earlier rate, or -1
	// if it never did.
	Recovered float64 `json:"recovered_s"`
	// LongestGap is the longest time without any outcome after the event.
	LongestGap float64 `json:"longest_gap_s"`
	Failed     uint64  `json:"failed"` // transactions whose clients gave up
}

const (
	// lateAnswer is how long a response from the old leader may still take to arrive. Any later
	// response comes from the new one.
	lateAnswer = 50 * time.Millisecond
	// The cluster has recovered when it reaches recoveredRate of its earlier rate over
	// recoveredSpan. The span is long enough to count a few hundred transactions, but short
	// compared with a user's wait.
	recoveredRate = 0.9
	recoveredSpan = 500 * time.Millisecond
	// recoveredStep is the resolution of the search for the recovery time.
	recoveredStep = 10 * time.Millisecond
)

// failover removes the leader under load and measures the responses around that event.
func (b *bench) failover(ctx context.Context) error {
	l := newLoad(b.traffic().run)
	l.spans = &spanLog{}
	l.start(ctx, b.cfg.Steps[0], b.cfg.InFlight)
	f, err := b.measureFailover(ctx, l)
	l.stop()
	if err = errors.Join(err, ctx.Err()); err == nil {
		b.report.Failovers = append(b.report.Failovers, f)
	}
	return err
}

func (b *bench) measureFailover(ctx context.Context, l *load) (Failover, error) {
	f := Failover{Graceful: b.cfg.TransferLeaderAt > 0}
	b.watch(ctx, l, b.cfg.Warmup, "warming up")
	warm := time.Now()
	at := max(b.cfg.KillLeaderAt, b.cfg.TransferLeaderAt)
	before := b.watch(ctx, l, at, "")
	f.RateBefore = float64(before.done()) / time.Since(warm).Seconds()
	moment, leader, err := b.deposeLeader(ctx, f.Graceful)
	if err != nil {
		return f, err
	}
	f.Leader = leader
	after := b.watch(ctx, l, b.cfg.Duration-at, "after the failure of "+leader)
	f.Failed = after.answers[failed]
	view, err := b.cluster.leader(ctx)
	if err != nil {
		return f, err
	}
	f.NewLeader = view.GetLeader()
	if f.NewLeader == leader {
		return f, fmt.Errorf("%s became the leader again, so no failover was measured", leader)
	}
	return f, f.judge(l.spans.read(), moment, time.Now())
}

// deposeLeader kills the leader or transfers leadership, and returns when it did so.
func (b *bench) deposeLeader(ctx context.Context, graceful bool) (moment time.Time, leader string, err error) {
	view, err := b.cluster.leader(ctx)
	if err != nil {
		return moment, "", err
	}
	leader = view.GetLeader()
	moment = time.Now()
	if graceful {
		return moment, leader, b.cluster.admins[0].TransferLeadership(ctx, "")
	}
	return moment, leader, b.cluster.supervisor.Process(leader).Kill()
}

// judge computes the failover's figures from the response times up to end.
func (f *Failover) judge(spans []span, fall, end time.Time) error {
	slices.SortFunc(spans, func(a, b span) int { return a.answered.Compare(b.answered) })
	first := slices.IndexFunc(spans, func(s span) bool {
		return s.began.After(fall) || !f.Graceful && s.answered.After(fall.Add(lateAnswer))
	})
	if first < 0 {
		return errors.New("no client received an outcome after the leader failed")
	}
	f.FirstDecision = spans[first].answered.Sub(fall).Seconds()
	f.LongestGap = longestGap(spans, fall).Seconds()
	from := fall
	if !f.Graceful {
		from = spans[first].answered
	}
	f.Recovered = f.recovered(spans, fall, from, end)
	return nil
}

// longestGap returns the longest interval between consecutive responses that ends after fall.
func longestGap(spans []span, fall time.Time) time.Duration {
	var longest time.Duration
	for i := 1; i < len(spans); i++ {
		if spans[i].answered.After(fall) {
			longest = max(longest, spans[i].answered.Sub(spans[i-1].answered))
		}
	}
	return longest
}

// recovered returns the first time, not before from, at which the rate had recovered.
func (f *Failover) recovered(spans []span, fall, from, end time.Time) float64 {
	enough := recoveredRate * f.RateBefore * recoveredSpan.Seconds()
	place := func(at time.Time) int {
		i, _ := slices.BinarySearchFunc(spans, at, func(s span, at time.Time) int { return s.answered.Compare(at) })
		return i
	}
	for ; !from.Add(recoveredSpan).After(end); from = from.Add(recoveredStep) {
		begin, over := place(from), place(from.Add(recoveredSpan))
		if float64(over-begin) >= enough {
			return from.Sub(fall).Seconds()
		}
	}
	return -1
}
