package transport

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/proxy"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apierr"
)

// lossyLink is a TCP proxy in front of the leader's API.
type lossyLink struct {
	*participanttest.Proxy
	dropping atomic.Bool  // All connections silently lose their data.
	stalled  sync.RWMutex // While it is locked, the first connection delays its data.
}

func newLossyLink(t *testing.T, to string) *lossyLink {
	l := &lossyLink{}
	network := proxy.New(t)
	network.SetFilter(func(_ context.Context, c proxy.Chunk) proxy.Action {
		if c.Conn == 1 {
			l.stalled.RLock()
			defer l.stalled.RUnlock()
		}
		if l.dropping.Load() {
			return proxy.Drop
		}
		return proxy.Forward
	})
	l.Proxy = network.Listen(to)
	return l
}

// followerBehindLink returns a follower that has forwarded one submission over a link.
func followerBehindLink(t *testing.T) (leader, follower *testNode, link *lossyLink) {
	t.Helper()
	w := &testNetwork{}
	leader = w.leader(t, "n1")
	follower = w.serve(t, "n2", func(c *Config) { c.LeaderTimeout = DefaultLeaderTimeout })
	link = newLossyLink(t, leader.api)
	w.set("raft-n1", link.Addr())
	follower.follow("n1")
	if err := submitPatiently(t, follower); err != nil {
		t.Fatal(err)
	}
	return leader, follower, link
}

// onSubmit replaces what the coordinator does with submissions while its server runs.
func (c *fakeCoordinator) onSubmit(f func(context.Context, coordinator.Submission) (coordinator.Result, error)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.submit = f
}

// submitPatiently submits with a deadline that no test reaches, and fails the test if the
// node holds the call.
func submitPatiently(t *testing.T, n *testNode) error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	defer time.AfterFunc(time.Minute, cancel).Stop()
	_, err := n.client(t).Submit(ctx, submission())
	if ctx.Err() != nil {
		t.Fatalf("the node held the call: %v", err)
	}
	return err
}

func TestFollowerAnswersWhenLinkToLeaderRefuses(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	leader, follower, link := followerBehindLink(t)
	leader.coordinator.onSubmit(func(ctx context.Context, _ coordinator.Submission) (coordinator.Result, error) {
		link.Close()
		<-ctx.Done()
		return coordinator.Result{}, coordinator.ErrOutcomeUnknown
	})
	// The first call reached the leader, so it may have run. The second was never sent.
	wantReason(t, submitPatiently(t, follower), codes.DeadlineExceeded, apierr.ReasonOutcomeUnknown)
	wantReason(t, submitPatiently(t, follower), codes.Unavailable, apierr.ReasonNotLeader)
}

func TestFollowerAnswersWhenLinkToLeaderDropsPackets(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	for name, raftLeader := range map[string]string{"only the API's link": "n1", "Raft's link too": ""} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			leader, follower, link := followerBehindLink(t)
			leader.coordinator.onSubmit(func(_ context.Context, s coordinator.Submission) (coordinator.Result, error) {
				if len(leader.coordinator.ids()) == 2 { // The leader commits, and its answer is lost.
					link.dropping.Store(true)
					follower.node.believe(raftLeader)
				}
				return committed(s.ID), nil
			})
			wantReason(t, submitPatiently(t, follower), codes.DeadlineExceeded, apierr.ReasonOutcomeUnknown)
			wantReason(t, submitPatiently(t, follower), codes.Unavailable, apierr.ReasonNotLeader)

			link.dropping.Store(false)
			follower.follow("n1")
			poll.NoError(t, "a submission over the repaired link", func() error { return submitPatiently(t, follower) })
		})
	}
}

func TestTransferIsNotSentOnAConnectionThatIsSilent(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	_, follower, link := followerBehindLink(t)
	c := decreev1.NewClusterClient(follower.dial(t))
	if _, err := c.TransferLeadership(t.Context(), &decreev1.TransferLeadershipRequest{}); err != nil {
		t.Fatal(err)
	}
	link.dropping.Store(true)
	_, err := c.TransferLeadership(t.Context(), &decreev1.TransferLeadershipRequest{})
	wantReason(t, err, codes.Unavailable, apierr.ReasonNotLeader)
}

// The probe finds a silent connection before a call is sent on it, so the call gets a definite
// error. Nothing else would close that connection before gRPC's keepalive does.
func TestProbeClosesIdleConnectionThatIsSilent(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	_, follower, link := followerBehindLink(t)
	conn, err := follower.router.ConnectLeader(t.Context(), follower.router.Leader())
	if err != nil {
		t.Fatal(err)
	}
	link.dropping.Store(true)
	for state := conn.GetState(); state != connectivity.Shutdown; state = conn.GetState() {
		if state != connectivity.Ready || !conn.WaitForStateChange(t.Context(), state) {
			t.Fatalf("the connection is %s; the probe did not close it", state)
		}
	}
	wantReason(t, submitPatiently(t, follower), codes.Unavailable, apierr.ReasonNotLeader)
}

// A transaction may take longer than LeaderTimeout, and so may a request that is queued on the
// forwarding connection. Neither is interrupted while the leader can be reached.
func TestSlowCallIsNotMistakenForBrokenLink(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	for _, congested := range []bool{false, true} {
		t.Run(fmt.Sprint("congested=", congested), func(t *testing.T) {
			t.Parallel()
			leader, follower, link := followerBehindLink(t)
			leader.coordinator.onSubmit(func(_ context.Context, s coordinator.Submission) (coordinator.Result, error) {
				if congested {
					link.stalled.Lock()
					defer link.stalled.Unlock()
				}
				time.Sleep(DefaultLeaderTimeout * 3 / 2)
				return committed(s.ID), nil
			})
			if err := submitPatiently(t, follower); err != nil {
				t.Fatal(err)
			}
			if got := len(leader.coordinator.ids()); got != 2 {
				t.Errorf("two submissions reached the leader %d times", got)
			}
		})
	}
}
