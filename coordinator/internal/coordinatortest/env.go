package coordinatortest

import (
	"context"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/coordinator/meter"
	"github.com/decree-tx/decree/participants"
)

// NewEnv begins a term with the rig's log and the given drivers, for a job that a test runs with a fake of its Term.
// The rig's own coordinator does not know of it. The caller must call end.
func (r *Rig) NewEnv(drivers participants.Drivers) (env *leader.Env, end func()) {
	env = &leader.Env{
		Settings: leader.Settings{
			DeliveryTimeout: r.Config.DeliveryTimeout, OrphanGrace: r.Config.OrphanGrace, ScanInterval: r.Config.ScanInterval,
			Meter: meter.Nop{},
		},
		View: r.Log, Log: r.Log, Drivers: drivers, Logger: hclog.NewNullLogger(), Epoch: r.Epoch,
	}
	env.Begin(context.Background())
	return env, func() {
		env.Restart()
		env.End()
		env.Wait()
	}
}

// IdleTerm is a drivers.Term that has no work at any participant, and no lineages.
type IdleTerm struct{}

// Needs implements drivers.Term.
func (IdleTerm) Needs(string) bool { return false }

// Lineage implements drivers.Term.
func (IdleTerm) Lineage(participants.Registration) participants.Lineage { return nil }
