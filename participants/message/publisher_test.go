package message

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/participants"
)

// manualSession is a pipeliner whose publishes end when the test says so.
type manualSession struct {
	session
	started []string // bodies
	done    []func(error)
	stall   error
}

func (s *manualSession) startPublish(run []startedMessage) {
	for _, m := range run {
		s.started, s.done = append(s.started, string(m.body)), append(s.done, m.done)
	}
}
func (s *manualSession) waitingFor() error    { return s.stall }
func (*manualSession) ended() <-chan struct{} { return nil }
func (*manualSession) close()                 {}

func TestRetriesKeepOrderWithoutSendingCopies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &manualSession{}
		p := &publisher{broker: &NATSConfig{}, link: newLink(func(context.Context) (session, error) { return s, nil }, hclog.NewNullLogger())}
		defer p.Close()
		var run []participants.Branch
		for i, topic := range []string{"a", "a", "a", "a", "b"} {
			run = append(run, participants.Branch{Number: i, Payload: fmt.Appendf(nil, `{"destination": %q, "key": "k", "body": %d}`, topic, i)})
		}
		commit := func(run []participants.Branch, acknowledged int, started ...string) error {
			t.Helper()
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			before := len(s.started)
			n, err := p.CommitRun(ctx, run)
			if n != acknowledged || (n == 0) != (err != nil) || !slices.Equal(s.started[before:], started) {
				t.Fatalf("acknowledged %d (%v) and started %v; want %d and %v", n, err, s.started[before:], acknowledged, started)
			}
			return err
		}
		if err := commit(run[:3], 0, "0", "1", "2"); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v", err)
		}
		s.stall = errors.New("disk alarm")
		for _, stalled := range [][]participants.Branch{run, run[4:]} {
			if err := commit(stalled, 0); !errors.Is(err, s.stall) {
				t.Errorf("got %v", err)
			}
		}
		s.stall = nil

		// Message 2 is about to fail because 1 has, so 3 must not be started yet.
		s.done[0](nil)
		s.done[1](errors.New("rejected"))
		_ = commit(run, 1, "1")
		s.done[3](nil)
		_ = commit(run[1:], 1)
		s.done[2](errors.New("rejected"))
		_ = commit(run[2:], 0, "2", "3")
		s.done[4](nil)
		s.done[5](nil)
		_ = commit(run[2:], 2)
		if n := len(p.pending.flights); n != 0 {
			t.Errorf("%d flights are left", n)
		}

		// An acknowledgement that no call collects is dropped eventually.
		_ = commit(run[4:], 0, "4")
		s.done[6](nil)
		time.Sleep(2 * keepAcknowledged)
		_ = commit(run[:1], 0, "0")
		if n := len(p.pending.flights); n != 1 {
			t.Errorf("%d flights are left, want 1", n)
		}
	})
}
