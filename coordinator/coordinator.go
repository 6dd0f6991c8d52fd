package coordinator

import (
	"context"
	"sync/atomic"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/coordinator/internal/timeline"
	"github.com/decree-tx/decree/participants"
)

// Coordinator drives transactions while its node is the leader, and otherwise returns ErrNotLeader. Its
// methods are safe for concurrent use. It also has the methods of each job's API, such as Read and Unresolved.
type Coordinator struct {
	// set once by New
	apis
	cfg      Config
	settings leader.Settings
	log      Log
	view     View
	drivers  participants.Drivers
	logger   hclog.Logger

	term       atomic.Pointer[term] // nil while this node does not lead
	retired    atomic.Bool          // set by Retire
	recordings timeline.Archive
	requests   keyedRequests
}

// New returns a coordinator that is idle until Lead is called. It fails if Config.Validate does.
func New(cfg Config, log Log, view View, drivers participants.Drivers, logger hclog.Logger) (*Coordinator, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	cfg = cfg.withDefaults()
	c := &Coordinator{
		cfg:      cfg,
		settings: cfg.settings(),
		log:      log,
		view:     view,
		drivers:  drivers,
		logger:   logger.Named("coordinator"),
	}
	c.apis = c.newAPIs()
	return c, nil
}

// Lead drives transactions in an epoch until ctx is canceled, which must happen when the node loses
// leadership. The caller must have applied the epoch's entry. Lead returns only after every goroutine of the
// term has ended, so that two terms never overlap (R3).
func (c *Coordinator) Lead(ctx context.Context, epoch uint64) {
	for again := true; again; again = ctx.Err() == nil {
		c.runTerm(ctx, epoch)
	}
}

// runTerm returns when ctx ends, or when a halt begins or ends. A halt thus stops all work as a failover does.
func (c *Coordinator) runTerm(ctx context.Context, epoch uint64) {
	t := newTerm(ctx, c, epoch)
	defer t.Restart()
	if t.Halted {
		t.Logger.Error("the cluster has halted because its log has lost commits; decree status shows the evidence and what to do")
	} else {
		t.takeOver()
	}
	c.term.Store(t)
	for _, job := range t.all {
		t.Go(job.Run)
	}
	t.Go(t.dropUnregistered)
	<-t.Ctx.Done()
	c.term.Store(nil)
	t.end()
}

// Leads reports whether this node is currently driving transactions.
func (c *Coordinator) Leads() bool { return c.current() != nil }

func (c *Coordinator) current() *term { return c.term.Load() }

// Resumed wakes the waiting requests after the log has ended a pause.
func (c *Coordinator) Resumed() {
	t := c.current()
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.WakeWaiters()
}
