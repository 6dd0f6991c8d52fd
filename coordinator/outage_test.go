package coordinator_test

import (
	"context"
	"encoding/binary"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// A participant is down with many commits pending. Each commit uses a bounded amount of memory, which does
// not grow with retries, and no goroutine. Transactions at other participants are not slowed down. When the
// participant returns, each commit is delivered exactly once (R10, R14). Package delivery tests the retries
// of a longer outage.

const (
	outageBranches = 200
	outageLasts    = 2 * time.Minute
	// maxHeapPerDelivery is the most bytes that a pending delivery may use. It covers the transaction, its
	// drive and its queue entry, and here also the memory that the log and the fake use for it.
	maxHeapPerDelivery = 8 << 10
	// heapDrift is how many bytes the heap may grow during the retries. It allows for the runtime's noise.
	heapDrift = 64 << 10
)

// outage is a driver for one participant that can be down in three ways. While it is up, it passes calls to a
// fake.
type outage struct {
	participanttest.Fakes
	mode  atomic.Pointer[string] // nil while it is up
	tries atomic.Int64           // phase-two calls made while it was down
}

const (
	refusing    = "its calls are refused"
	hanging     = "its calls hang"
	failingOpen = "it cannot be opened"
)

// fails returns the error of a call while the participant is down, and nil while it is up.
func (o *outage) fails(ctx context.Context) error {
	switch mode := o.mode.Load(); {
	case mode == nil:
		return nil
	case *mode == hanging:
		<-ctx.Done()
		return ctx.Err()
	default:
		return ct.ErrDown
	}
}

func (o *outage) Open(ctx context.Context, r participants.Registration, log hclog.Logger) (participants.Participant, error) {
	if mode := o.mode.Load(); mode != nil && *mode == failingOpen {
		o.tries.Add(1)
		return nil, ct.ErrDown
	}
	p, err := o.Fakes.Open(ctx, r, log)
	return &downable{p, o}, err
}

// downable is a participant opened by an outage driver.
type downable struct {
	participants.Participant
	o *outage
}

func (p *downable) Commit(ctx context.Context, b participants.Branch) error {
	if err := p.o.fails(ctx); err != nil {
		p.o.tries.Add(1)
		return err
	}
	return p.Participant.Commit(ctx, b)
}

func (p *downable) Recover(ctx context.Context, cluster string) ([]participants.Branch, error) {
	if err := p.o.fails(ctx); err != nil {
		return nil, err
	}
	return p.Participant.Recover(ctx, cluster)
}

func TestOutageLeaksNothingAndDelaysNoOtherParticipant(t *testing.T) {
	tier.From(t, tier.Verify)
	for mode, cfg := range map[string]coordinator.Config{
		// With this backoff, each delivery is retried many times during the outage.
		refusing:    {BackoffBase: time.Millisecond, BackoffCap: 50 * time.Millisecond},
		failingOpen: {BackoffBase: time.Millisecond, BackoffCap: 50 * time.Millisecond},
		hanging:     {BackoffBase: time.Millisecond, BackoffCap: 50 * time.Millisecond, DeliveryTimeout: 100 * time.Millisecond},
	} {
		t.Run(mode, func(t *testing.T) {
			// The outage driver has only blocking calls, so one variant is enough.
			ct.RunWithDriver(t, cfg, false, func(d participants.Driver) participants.Driver { return d }, func(r *ct.Rig) { runOutage(r, mode) })
		})
	}
}

func runOutage(r *ct.Rig, mode string) {
	r.Fakes["d"] = participanttest.NewFake()
	down := &outage{Fakes: r.Fakes}
	r.Drivers["outage"] = down
	registerOutage(r, 1)

	// Warm up, so that one-time costs are not measured.
	commitWithoutWaiting(r, 0, "a", "d")
	slowest(r, "a", "c")
	usual := slowest(r, "a", "c")
	heapBefore, callsBefore := liveHeap(), r.Fakes["d"].Count(participanttest.Commit, participanttest.AnyTx)

	first := refusing // it goes down between its votes and the commits
	down.mode.Store(&first)
	var waiting []txn.TxID
	for i := range outageBranches {
		waiting = append(waiting, commitWithoutWaiting(r, 1+i, "a", "d"))
	}
	down.mode.Store(&mode)
	if mode == failingOpen {
		registerOutage(r, 2)
	}
	began := time.Now()
	time.Sleep(outageLasts / 4)
	heap, goroutines := liveHeap(), runtime.NumGoroutine()
	if each := (heap - heapBefore) / outageBranches; each > maxHeapPerDelivery {
		r.T.Errorf("a pending delivery costs %d bytes, want at most %d", each, maxHeapPerDelivery)
	}
	r.T.Logf("%d pending deliveries at %d bytes each, %d goroutines in total", outageBranches, (heap-heapBefore)/outageBranches, goroutines)
	time.Sleep(outageLasts - time.Since(began))
	if drift := liveHeap() - heap; drift > heapDrift {
		r.T.Errorf("after %d tries, the heap has grown by %d bytes", down.tries.Load(), drift)
	}
	if n := runtime.NumGoroutine(); n > goroutines+transientGoroutines {
		r.T.Errorf("the number of goroutines has grown from %d to %d", goroutines, n)
	}
	if n := driven(r); n != outageBranches {
		r.T.Errorf("%d transactions are driven after %s, want the %d that wait", n, outageLasts, outageBranches)
	}
	if took := slowest(r, "a", "c"); took > tolerance*usual {
		r.T.Errorf("a transaction elsewhere took %s, and %s before the outage", took, usual)
	}
	if tries := down.tries.Load(); tries < 2*outageBranches {
		r.T.Errorf("%d tries in %s: too few to see a leak", tries, outageLasts)
	}
	r.T.Logf("%d tries in %s", down.tries.Load(), outageLasts)

	down.mode.Store(nil)
	time.Sleep(2 * (r.Config.BackoffCap + r.Config.DeliveryTimeout)) // the last backoff ends, and then all deliveries are due
	for _, id := range waiting {
		tx := r.Stored(id)
		if n := r.Fakes["d"].Effects(r.Branch(id, 2)); n != 1 || tx.State != txn.Committed || tx.Damage() != txn.ReceiptNone {
			r.T.Fatalf("after the outage %s is %s with damage %s and %d effects, want one effect", id, tx.State, tx.Damage(), n)
		}
	}
	if n := r.Fakes["d"].Count(participanttest.Commit, participanttest.AnyTx) - callsBefore; n != outageBranches {
		r.T.Errorf("%d commits have reached the participant, want one for each of %d", n, outageBranches)
	}
	if n := driven(r); n != 0 {
		r.T.Errorf("%d transactions are still driven", n)
	}
}

// tolerance is the factor by which a transaction may slow down. Each of its two log writes may have to wait
// for an entry of receipts.
const tolerance = 2

// transientGoroutines allows for short-lived goroutines, such as a scan or a call.
const transientGoroutines = 4

func registerOutage(r *ct.Rig, revision uint64) {
	r.Log.Mu.Lock()
	defer r.Log.Mu.Unlock()
	r.Log.Registrations["d"] = participants.Registration{Name: "d", Driver: "outage", Revision: revision}
}

// commitWithoutWaiting commits a transaction and does not wait for its delivery.
func commitWithoutWaiting(r *ct.Rig, n int, names ...string) txn.TxID {
	r.T.Helper()
	s := ct.Transfer(ct.IDAt(time.Now(), 0), names...)
	binary.BigEndian.PutUint16(s.ID[12:], uint16(n))
	s.Wait = coordinator.WaitDecision
	r.MustRun(s, txn.Commit)
	return s.ID
}

// slowest runs a few transactions and returns the longest time until delivery.
func slowest(r *ct.Rig, names ...string) (longest time.Duration) {
	r.T.Helper()
	for range 20 {
		start := time.Now()
		res := r.MustRun(ct.Transfer(r.NewID(), names...), txn.Commit)
		if !res.Delivered {
			r.T.Error("not delivered")
		}
		longest = max(longest, time.Since(start))
	}
	return longest
}

// liveHeap returns the size of all live objects, in bytes.
func liveHeap() int64 {
	synctest.Wait()
	runtime.GC()
	runtime.GC() // frees what the first collection only evicted from sync.Pools
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}
