package drivers_test

import (
	"context"
	"errors"
	"testing"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/coordinator/internal/drivers"
	"github.com/decree-tx/decree/participants"
)

// A call that starts after its term has ended would keep a resource open forever (R3).
func TestNoCallEntersATermThatHasEnded(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		env, end := r.NewEnv(r.Drivers)
		pool := drivers.NewPool(env, ct.IdleTerm{})
		call := func() error {
			return pool.Get("a").Call(context.Background(), func(participants.Participant) error { return nil })
		}
		if err := call(); err != nil {
			t.Fatal(err)
		}
		end()
		pool.Close()
		if _, _, err := env.Enter(context.Background()); !errors.Is(err, coordinator.ErrNotLeader) {
			t.Errorf("a call after the term: %v", err)
		}
		if err := call(); !errors.Is(err, drivers.ErrHandleClosed) {
			t.Errorf("a call through the handle of an ended term: %v", err)
		}
	})
}
