package daemon

import (
	"context"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/cmd/internal/drivers"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// The timeouts are longer than the test waits, so no election can begin because of them.
func TestLocalClusterStartsWithoutAnElectionTimeout(t *testing.T) {
	tier.From(t, tier.CI)
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	cfg := LocalConfig{Dir: t.TempDir(), Adjust: func(node *config.Server) error {
		node.HeartbeatTimeout, node.ElectionTimeout = time.Minute, time.Minute
		return nil
	}}
	for _, start := range []string{"first", "second"} {
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Second)
		defer cancel()
		l, err := StartLocal(ctx, cfg, Options{Drivers: drivers.All(), Logger: hclog.NewNullLogger(), Exit: func(err error) { t.Error(err) }})
		if err != nil {
			t.Fatal(err)
		}
		if err := l.WaitReady(ctx); err != nil {
			t.Errorf("the %s start: %v", start, err)
		}
		for _, n := range l.nodes {
			if level := n.node.Machine.Level(); level != fsm.Newest {
				t.Errorf("after the %s start, %s is at level %d", start, n.cfg.NodeID, level)
			}
		}
		if err := l.Close(); err != nil {
			t.Fatal(err)
		}
	}
}
