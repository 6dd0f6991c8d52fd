package coordinator_test

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// model is a participant with a limited capacity, for tests in virtual time.
type model struct {
	workers  int                  // 0 means unlimited
	prepare  func() time.Duration // the work of a prepare; nil for a deferred participant
	delivery time.Duration        // the work of a commit or an abort, which needs no worker if it is 0
	// A database reports its workers as connections, and stops work whose caller has left. A service does neither.
	database bool
	hotRow   bool // all work needs one lock, whose waiters get it in no particular order
	// Like the service driver, a journaled model keeps waiting for a prepare after the decision, and its abort
	// repeats a prepare that got no response.
	journaled bool
	rejects   bool          // it fails a call for which no worker is free
	slots     chan struct{} // the prepared slots of its server

	batches *batchedRow // if set, the driver opens it instead

	locked     atomic.Bool
	hung, down atomic.Bool
	deliveries atomic.Int64 // received while it was up
	busy       chan struct{}
	unanswered sync.Map // txids
	prepared   sync.Map // the txids that hold a slot
	work       sync.WaitGroup
}

func takes(d time.Duration) func() time.Duration { return func() time.Duration { return d } }

func (m *model) serve(ctx context.Context, work time.Duration) error {
	switch {
	case m.hung.Load():
		<-ctx.Done()
		return ctx.Err()
	case m.down.Load():
		return errors.New("connection refused")
	case work == 0:
		return nil
	}
	workCtx, done := context.Background(), make(chan error, 1)
	if m.database {
		workCtx = ctx
	}
	m.work.Go(func() {
		select {
		case m.busy <- struct{}{}:
		default:
			if m.rejects {
				time.Sleep(time.Millisecond)
				done <- errors.New("503 Service Unavailable")
				return
			}
			m.busy <- struct{}{}
		}
		for m.hotRow && !m.locked.CompareAndSwap(false, true) {
			time.Sleep(rand.N(work / 2))
		}
		async.Sleep(workCtx, work)
		m.locked.Store(false)
		<-m.busy
		done <- workCtx.Err()
	})
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (m *model) Prepare(ctx context.Context, b participants.Branch) (participants.Vote, error) {
	if deadline, _ := ctx.Deadline(); m.journaled {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(context.Background(), deadline.Add(4*time.Second))
		defer cancel()
		m.unanswered.Store(b.TxID, true)
	}
	err := m.serve(ctx, m.prepare())
	if err == nil {
		m.unanswered.Delete(b.TxID)
	}
	if err != nil || m.slots == nil {
		return participants.Yes(), err
	}
	return m.takeSlot(ctx, b.TxID), nil
}

func (m *model) takeSlot(ctx context.Context, id txn.TxID) participants.Vote {
	if _, again := m.prepared.Load(id); again {
		return participants.Yes()
	}
	select {
	case m.slots <- struct{}{}:
		m.prepared.Store(id, true)
		return participants.Yes()
	case <-ctx.Done():
	case <-time.After(2 * time.Second):
	}
	return participants.Conflict("no prepared slot")
}

func (m *model) Commit(ctx context.Context, b participants.Branch) error {
	if !m.down.Load() {
		m.deliveries.Add(1)
	}
	if _, held := m.prepared.LoadAndDelete(b.TxID); held {
		<-m.slots
	}
	return m.serve(ctx, m.delivery)
}

func (m *model) Abort(ctx context.Context, b participants.Branch) error {
	if _, repeat := m.unanswered.Load(b.TxID); repeat {
		return m.serve(ctx, m.prepare())
	}
	return m.Commit(ctx, b)
}

func (m *model) Recover(context.Context, string) ([]participants.Branch, error) { return nil, nil }
func (m *model) Recovers() bool                                                 { return true }
func (m *model) Close() error                                                   { return nil }

func (m *model) Capacity() (c participants.Capacity) {
	if m.database {
		c.Prepares = m.workers
	}
	if m.slots != nil {
		c.Server = participants.Server{Name: "db:5432", PreparedSlots: cap(m.slots)}
	}
	return c
}

// models is the driver of the participants that it names.
type models map[string]*model

func (models) Check([]byte) error { return nil }

func (m models) Open(_ context.Context, r participants.Registration, _ hclog.Logger) (participants.Participant, error) {
	if row := m[r.Name].batches; row != nil {
		return row, nil
	}
	return m[r.Name], nil
}

func (models) Traits() participants.Traits {
	return participants.Traits{Batches: func([]byte) bool { return true }}
}

// loadRig is a rig whose clients do not wait for each other.
type loadRig struct {
	*ct.Rig
	models  models
	began   time.Time
	clients sync.WaitGroup
	serial  atomic.Uint32
}

// underLoad runs a scenario, and then checks that every place and slot was given back.
func underLoad(t *testing.T, cfg coordinator.Config, build func() models, scenario func(*testing.T, *loadRig)) {
	synctest.Test(t, func(t *testing.T) {
		all := build()
		r := &loadRig{Rig: ct.NewRig(t, cfg, participants.Drivers{"model": all}, hclog.NewNullLogger()), models: all}
		for name, m := range r.models {
			m.busy = make(chan struct{}, cmp.Or(m.workers, 1<<20))
			registration := participants.Registration{Name: name, Driver: "model", Revision: 1}
			if m.prepare == nil {
				registration.Mode = txn.Deferred
			}
			r.Log.Registrations[name] = registration
		}
		r.Lead()
		time.Sleep(time.Minute) // the orphan scan opens the drivers
		r.began = time.Now()
		scenario(t, r)
		for _, m := range r.models {
			m.hung.Store(false)
		}
		r.clients.Wait()
		time.Sleep(10 * time.Minute)
		wantNothingAdmitted(r.Rig)
		r.Depose()
		r.Log.Stop()
		for _, m := range r.models {
			m.work.Wait()
		}
	})
}

func wantNothingAdmitted(r *ct.Rig) {
	r.T.Helper()
	load := r.Coordinator.Load()
	for _, p := range load.Participants {
		if p.Preparing != 0 || p.Waiting != 0 {
			r.T.Errorf("a participant is not idle: %+v", p)
		}
	}
	for _, s := range load.Servers {
		if s.SlotsInUse != 0 || s.Waiting != 0 {
			r.T.Errorf("a server is not idle: %+v", s)
		}
	}
}

func (r *loadRig) id() txn.TxID {
	id := ct.IDAt(time.Now(), 0)
	binary.BigEndian.PutUint32(id[12:], r.serial.Add(1))
	return id
}

// client makes one request.
type client func() (coordinator.Result, error)

func (r *loadRig) order(identity string, timeout time.Duration, names ...string) client {
	return func() (coordinator.Result, error) {
		s := ct.Transfer(r.id(), names...)
		s.Timeout, s.Owner, s.Wait = timeout, txn.OwnerOf(identity), coordinator.WaitDecision
		return r.Coordinator.Submit(context.Background(), s)
	}
}

// tally holds the responses to a stream of requests. Read it after loadRig.clients.Wait.
type tally struct {
	mu                        sync.Mutex
	sent                      int
	commits                   []time.Duration // since loadRig.began
	aborted, busy, busyAtOnce int
	slowest                   time.Duration // among the commits
}

func (y *tally) String() string {
	return fmt.Sprintf("of %d, %d committed (the slowest in %s), %d aborted and %d got BUSY (%d at once)",
		y.sent, len(y.commits), y.slowest, y.aborted, y.busy, y.busyAtOnce)
}

func (y *tally) rate(from, to time.Duration) (perSecond float64) {
	for _, at := range y.commits {
		if from <= at && at < to {
			perSecond += 1 / (to - from).Seconds()
		}
	}
	return perSecond
}

func (y *tally) wantAllCommitted(t *testing.T) {
	t.Helper()
	if len(y.commits) != y.sent {
		t.Errorf("%s; want all to commit", y)
	}
}

// arrive starts n requests, evenly spread over a period, and returns immediately.
func (r *loadRig) arrive(n int, period time.Duration, request client) *tally {
	y := &tally{sent: n}
	r.clients.Go(func() {
		for range n {
			r.clients.Go(func() { r.record(y, request) })
			time.Sleep(period / time.Duration(n))
		}
	})
	return y
}

func (r *loadRig) record(y *tally, request client) {
	sent := time.Now()
	result, err := request()
	y.mu.Lock()
	defer y.mu.Unlock()
	switch busy, refused := errors.AsType[*coordinator.BusyError](err); {
	case refused && busy.RetryAfter > 0:
		if y.busy++; time.Since(sent) < 10*time.Millisecond {
			y.busyAtOnce++
		}
	case err != nil:
		r.T.Errorf("got %v, want a decision or BUSY with a delay", err)
	case result.Decision() == txn.Commit:
		y.commits, y.slowest = append(y.commits, time.Since(r.began)), max(y.slowest, time.Since(sent))
	default:
		y.aborted++
	}
}
