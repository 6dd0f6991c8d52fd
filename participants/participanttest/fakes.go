package participanttest

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// Fakes is a driver that maps registered names to fakes. Each call to Open
// returns a separate handle on the shared fake, so one node can close its
// handle without affecting the others.
type Fakes map[string]*Fake

// Check implements participants.Driver: a fake needs no configuration.
func (Fakes) Check([]byte) error { return nil }

// Open implements participants.Driver.
func (d Fakes) Open(_ context.Context, r participants.Registration, _ hclog.Logger) (participants.Participant, error) {
	f, ok := d[r.Name]
	if !ok {
		return nil, fmt.Errorf("no fake named %q; available fakes: %v", r.Name, slices.Sorted(maps.Keys(d)))
	}
	h := &nodeFake{Fake: f, name: r.Name, preparing: map[txn.TxID]int{}}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.locks.Report {
		return reportingFake{h}, nil
	}
	return h, nil
}

// nodeFake is one node's handle on a fake. It checks that no call is in progress during Close, and
// that none follows it.
type nodeFake struct {
	*Fake
	name string

	hmu       sync.Mutex // guards the fields below
	active    int
	closed    bool
	preparing map[txn.TxID]int // calls of Prepare in progress
}

func (h *nodeFake) enter(op Op) {
	h.hmu.Lock()
	defer h.hmu.Unlock()
	h.active++
	if h.closed {
		h.violation("%s after Close", op)
	}
}

func (h *nodeFake) exit() {
	h.hmu.Lock()
	defer h.hmu.Unlock()
	h.active--
}

func (h *nodeFake) violation(format string, args ...any) {
	h.Fake.mu.Lock()
	defer h.Fake.mu.Unlock()
	h.Fake.violations = append(h.Fake.violations, h.name+": "+fmt.Sprintf(format, args...))
}

func (h *nodeFake) Prepare(ctx context.Context, b participants.Branch) (participants.Vote, error) {
	h.enter(Prepare)
	defer h.exit()
	h.countPrepare(b.TxID, 1)
	defer h.countPrepare(b.TxID, -1)
	return h.Fake.Prepare(ctx, b)
}

func (h *nodeFake) countPrepare(id txn.TxID, n int) {
	h.hmu.Lock()
	defer h.hmu.Unlock()
	if h.preparing[id] += n; h.preparing[id] == 0 {
		delete(h.preparing, id)
	}
}

func (h *nodeFake) Commit(ctx context.Context, b participants.Branch) error {
	h.enter(Commit)
	defer h.exit()
	return h.Fake.Commit(ctx, b)
}

func (h *nodeFake) Abort(ctx context.Context, b participants.Branch) error {
	h.enter(Abort)
	defer h.exit()
	return h.Fake.Abort(ctx, b)
}

func (h *nodeFake) Recover(ctx context.Context, cluster string) ([]participants.Branch, error) {
	h.enter(Recover)
	defer h.exit()
	return h.Fake.Recover(ctx, cluster)
}

// Close closes the handle without affecting the fake.
func (h *nodeFake) Close() error {
	h.hmu.Lock()
	defer h.hmu.Unlock()
	if h.active > 0 {
		h.violation("Close while %d calls are in progress", h.active)
	}
	if h.closed {
		h.violation("Close twice")
	}
	h.closed = true
	return nil
}
