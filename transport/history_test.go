package transport

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/decree-tx/decree/participants/participanttest/poll"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// numberedSamples returns the samples from, ..., to-1, each with its number in Unfinished.
func numberedSamples(from, to int) (all []*decreev1.Sample) {
	for i := from; i < to; i++ {
		all = append(all, &decreev1.Sample{Time: timestamppb.New(time.Unix(0, 0).Add(time.Duration(i) * sampleInterval)), Unfinished: uint64(i)})
	}
	return all
}

func wantSamples(t *testing.T, got []*decreev1.Sample, from, to int) {
	t.Helper()
	if len(got) != to-from {
		t.Fatalf("got %d samples, want %d", len(got), to-from)
	}
	for i, s := range got {
		if s.GetUnfinished() != uint64(from+i) {
			t.Fatalf("sample %d is number %d, want %d", i, s.GetUnfinished(), from+i)
		}
	}
}

func TestHistoryKeepsTheLastHour(t *testing.T) {
	var h history
	add := func(from, to int) {
		for _, s := range numberedSamples(from, to) {
			h.add(s)
		}
	}
	add(0, 3*maxSamples)
	got, cursor := h.after(0)
	wantSamples(t, got, 2*maxSamples, 3*maxSamples)

	got, cursor = h.after(cursor)
	wantSamples(t, got, 0, 0)

	add(3*maxSamples, 3*maxSamples+2)
	got, _ = h.after(cursor)
	wantSamples(t, got, 3*maxSamples, 3*maxSamples+2)
}

func TestHistoryIsBackfilledWithOlderSamplesOnly(t *testing.T) {
	wantSamples(t, prependOlder(numberedSamples(5, 8), numberedSamples(2, 9)), 2, 8)
	wantSamples(t, prependOlder(nil, numberedSamples(2, 9)), 2, 9)
	wantSamples(t, prependOlder(numberedSamples(5, 8), nil), 5, 8)
	wantSamples(t, prependOlder(numberedSamples(maxSamples, maxSamples+3), numberedSamples(0, maxSamples)), 3, maxSamples+3)
}

func TestFollowerSamplesTheLeaderWithTLS(t *testing.T) {
	c := newSecuredCluster(t)
	leader := c.node("n1", func(cfg *Config) { cfg.Pulse = func() Pulse { return Pulse{PerSecond: 12} } })
	leader.coordinator.lead(true)
	leader.node.believe("n1")
	follower := c.node("n2", nil)
	follower.follow("n1")
	poll.Until(t, "a sample with the leader's figures", func() bool {
		sample := (&live{Server: follower.Server}).sample(t.Context())
		return sample.GetLeader() == "n1" && sample.GetPulse().GetPerSecond() == 12
	})
}
