package participanttest

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/decree-tx/decree/participants"
)

// These tests check that Examine reports once that it cannot continue, and leaves nothing prepared.
// They run in virtual time.

// mortal is a participant that can be switched off.
type mortal struct {
	reader
	dead     atomic.Bool
	prepared func() // called after each prepare, where it is set
}

func (m *mortal) Prepare(ctx context.Context, b participants.Branch) (participants.Vote, error) {
	if m.dead.Load() {
		return participants.Vote{}, ErrCut
	}
	defer m.prepared()
	return m.reader.Prepare(ctx, b)
}

func (m *mortal) Abort(ctx context.Context, b participants.Branch) error {
	if m.dead.Load() {
		return ErrCut
	}
	return m.reader.Abort(ctx, b)
}

func newMortal() (*mortal, Service) {
	s := &testResource{counts: map[string]int{}, blocked: map[string]bool{}}
	m := &mortal{reader: reader{NewFake(), s}, prepared: func() {}}
	return m, Service{
		Open:   func(context.Context) (participants.Participant, error) { return m, nil },
		Effect: func(counter string) []byte { return []byte(counter) },
	}
}

func TestExamineStopsWithADeadService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, s := newMortal()
		var states []State
		err := Examine(t.Context(), s, func(f Finding) {
			states = append(states, f.State)
			m.dead.Store(true)
		})
		if !errors.Is(err, ErrCut) || !strings.Contains(err.Error(), "stopped responding") {
			t.Errorf("error %v", err)
		}
		if len(states) != 2 || states[1] != Broken {
			t.Errorf("found %q, want one promise broken after the first", states)
		}
	})
}

func TestExamineStopsWhenItIsInterrupted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, s := newMortal()
		ctx, interrupt := context.WithCancel(t.Context())
		err := Examine(ctx, s, func(Finding) { m.prepared = interrupt })
		if !errors.Is(err, context.Canceled) {
			t.Errorf("error %v", err)
		}
		if n := m.Held(); n > 0 {
			t.Errorf("%d branches are left prepared", n)
		}
	})
}
