package transport

import (
	"context"
	"fmt"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
)

// A feature is a part of the API that needs a cluster level. Each node checks the level before it forwards a
// request, because an older leader would ignore the fields that it does not know. Every cluster has the zero feature.
type feature struct {
	level fsm.Level
	name  string // a plural
}

var (
	featureOwners     = feature{fsm.LevelOwner, "transactions of authenticated callers"}
	featureKeys       = feature{fsm.LevelKey, "idempotency keys"}
	featureJoin       = feature{fsm.LevelJoin, "keys, secrets, values and early prepares in interactive transactions"}
	featureKeyQueries = feature{fsm.LevelAbortKey, "aborts and inquiries by key"}
	featureBlocks     = feature{fsm.LevelBlock, "isolation, lock_timeout, started and the branches of a commit"}
	featurePauses     = feature{fsm.LevelMaintenance, "pauses"}
)

// when returns the feature if a request uses it, and the zero feature otherwise.
func (f feature) when(used bool) feature {
	if !used {
		return feature{}
	}
	return f
}

// levelRetryDelay is the retry delay for a request that needs a level that the cluster has not reached. The
// leader of a new cluster needs a moment to hear from every node, and an upgrade takes longer.
const levelRetryDelay = time.Second

// errCatchingUp means that this node does not know yet whether the cluster has a feature.
var errCatchingUp = fmt.Errorf("%w and is still catching up with the cluster", coordinator.ErrNotLeader)

// checkFeature returns nil if the cluster has a feature, a *coordinator.BusyError if it does not, and otherwise
// errCatchingUp. It blocks for up to cluster.ReadyWithin, but never on the leader or if the feature is there.
func (s *Server) checkFeature(ctx context.Context, f feature) error {
	if f.level == 0 || s.cfg.Machine.Level() >= f.level {
		return nil
	}
	// The level is in the log, so a node that has restarted has an old one until it has caught up. A new leader's
	// commit index can be old too, until the entry that starts its epoch is committed.
	current := s.cfg.Coordinator.Leads() || s.cfg.Machine.Cluster().Epoch >= s.cfg.Node.Status().Term && s.cfg.Node.Ready(ctx) == nil
	switch {
	case s.cfg.Machine.Level() >= f.level:
		return nil
	case !current:
		return errCatchingUp
	default:
		// A new cluster also has a low level until each of its nodes has started.
		what := f.name + " are unavailable until every node is running and supports them (start any node that is down, or finish the upgrade)"
		return &coordinator.BusyError{What: what, RetryAfter: levelRetryDelay}
	}
}
