package transport

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/internal/auth"
)

const (
	// sampleInterval is half the window of a Pulse, so that every transaction is in a sample.
	sampleInterval = 5 * time.Second
	// historySpan is how far back the web UI's charts go.
	historySpan = time.Hour
	// maxSamples bounds the memory of a history.
	maxSamples = int(historySpan / sampleInterval)
)

// history holds the latest samples of the cluster's activity. Samples are never modified after
// they are added, so callers can share them.
type history struct {
	mu      sync.Mutex
	samples []*decreev1.Sample // guarded by mu: oldest first, at most maxSamples
	added   int                // guarded by mu: the number of samples ever added
}

func (h *history) add(s *decreev1.Sample) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.samples) == maxSamples {
		h.samples = slices.Delete(h.samples, 0, 1)
	}
	h.samples = append(h.samples, s)
	h.added++
}

// after returns the samples added since the call that returned cursor, and the next cursor.
// Cursor 0 returns all samples.
func (h *history) after(cursor int) (samples []*decreev1.Sample, next int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.samples[max(0, len(h.samples)-(h.added-cursor)):]), h.added
}

// recordHistory takes samples until ctx ends.
func (s *live) recordHistory(ctx context.Context) {
	tick := time.NewTicker(sampleInterval)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			s.history.add(s.sample(ctx))
		case <-ctx.Done():
			return
		}
	}
}

// chartReader is the caller that a node names when it reads the leader's figures. No client is
// behind that call, and the node role may not call Look.
var chartReader = certs.Identity{Role: certs.Reader, Name: "charts"}

// sample reads the cluster's activity. Only the leader measures it, so followers copy the
// leader's figures. That way the history survives the failure that an operator wants to look at.
func (s *live) sample(ctx context.Context) *decreev1.Sample {
	ctx, cancel := context.WithTimeout(ctx, viewTimeout)
	defer cancel()
	v := s.view(false)
	if leader := s.cfg.Node.Status().Leader; leader.ID != "" && leader.ID != s.router.Self() {
		if theirs := s.look(auth.WithCaller(ctx, chartReader), leader, &decreev1.LookRequest{}).GetView(); theirs.GetLeading() {
			v = theirs
		}
	}
	sample := &decreev1.Sample{Time: timestamppb.Now(), Unfinished: v.GetStatus().GetUnfinished()}
	if v.GetLeading() {
		sample.Leader, sample.Epoch, sample.Pulse = v.GetNode(), v.GetStatus().GetEpoch(), v.GetPulse()
	}
	return sample
}

// backfill extends the samples of a node that started less than an hour ago with the older
// samples of the other nodes.
func (s *live) backfill(ctx context.Context, own []*decreev1.Sample) []*decreev1.Sample {
	if len(own) == maxSamples {
		return own
	}
	ctx, cancel := context.WithTimeout(ctx, viewTimeout)
	defer cancel()
	members := s.otherMembers()
	answers := make([]*decreev1.LookResponse, len(members))
	var calls sync.WaitGroup
	for i, m := range members {
		calls.Go(func() { answers[i] = s.look(ctx, m.Peer, &decreev1.LookRequest{History: true}) })
	}
	calls.Wait()
	for _, answer := range answers {
		own = prependOlder(own, answer.GetHistory())
	}
	return own
}

// prependOlder prepends the samples in other that are older than own, and keeps the latest
// maxSamples.
func prependOlder(own, other []*decreev1.Sample) []*decreev1.Sample {
	if len(own) > 0 {
		start := own[0].GetTime().AsTime()
		other = slices.DeleteFunc(slices.Clone(other), func(s *decreev1.Sample) bool { return !s.GetTime().AsTime().Before(start) })
	}
	all := slices.Concat(other, own)
	return all[max(0, len(all)-maxSamples):]
}
