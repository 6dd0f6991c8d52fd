package coordinator

// A participant is down with many commits pending. Each commit uses a bounded amount of memory, which does
// not grow with retries, and no goroutine. Transactions at other participants are not slowed down. When the
// participant returns, each commit is delivered exactly once (R10, R14). Package delivery tests the retries
// of a longer outage.

import (
	"context"
	"encoding/binary"
	"errors"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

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

var errDown = errors.New("connection refused")

// fails returns the error of a call while the participant is down, and nil while it is up.
func (o *outage) fails(ctx context.Context) error {
	switch mode := o.mode.Load(); {
	case mode == nil:
		return nil
	case *mode == hanging:
		<-ctx.Done()
		return ctx.Err()
	default:
		return errDown
	}
}

func (o *outage) Open(ctx context.Context, r participants.Registration, log hclog.Logger) (participants.Participant, error) {
	if mode := o.mode.Load(); mode != nil && *mode == failingOpen {
		o.tries.Add(1)
		return nil, errDown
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
	for mode, cfg := range map[string]Config{
		// With this backoff, each delivery is retried many times during the outage.
		refusing:    {BackoffBase: time.Millisecond, BackoffCap: 50 * time.Millisecond},
		failingOpen: {BackoffBase: time.Millisecond, BackoffCap: 50 * time.Millisecond},
		hanging:     {BackoffBase: time.Millisecond, BackoffCap: 50 * time.Millisecond, DeliveryTimeout: 100 * time.Millisecond},
	} {
		t.Run(mode, func(t *testing.T) {
			// The outage driver has only blocking calls, so one variant is enough.
			runWithDriver(t, cfg, false, func(d participants.Driver) participants.Driver { return d }, func(r *rig) { runOutage(r, mode) })
		})
	}
}

func runOutage(r *rig, mode string) {
	r.fakes["d"] = participanttest.NewFake()
	down := &outage{Fakes: r.fakes}
	r.drivers["outage"] = down
	r.registerOutage(1)

	// Warm up, so that one-time costs are not measured.
	r.commitWithoutWaiting(0, "a", "d")
	r.slowest("a", "c")
	usual := r.slowest("a", "c")
	heapBefore, callsBefore := liveHeap(), r.fakes["d"].Count(participanttest.Commit, participanttest.AnyTx)

	first := refusing // it goes down between its votes and the commits
	down.mode.Store(&first)
	var waiting []txn.TxID
	for i := range outageBranches {
		waiting = append(waiting, r.commitWithoutWaiting(1+i, "a", "d"))
	}
	down.mode.Store(&mode)
	if mode == failingOpen {
		r.registerOutage(2)
	}
	began := time.Now()
	time.Sleep(outageLasts / 4)
	heap, goroutines := liveHeap(), runtime.NumGoroutine()
	if each := (heap - heapBefore) / outageBranches; each > maxHeapPerDelivery {
		r.t.Errorf("a pending delivery costs %d bytes, want at most %d", each, maxHeapPerDelivery)
	}
	r.t.Logf("%d pending deliveries at %d bytes each, %d goroutines in total", outageBranches, (heap-heapBefore)/outageBranches, goroutines)
	time.Sleep(outageLasts - time.Since(began))
	if drift := liveHeap() - heap; drift > heapDrift {
		r.t.Errorf("after %d tries, the heap has grown by %d bytes", down.tries.Load(), drift)
	}
	if n := runtime.NumGoroutine(); n > goroutines+transientGoroutines {
		r.t.Errorf("the number of goroutines has grown from %d to %d", goroutines, n)
	}
	if n := driven(r); n != outageBranches {
		r.t.Errorf("%d transactions are driven after %s, want the %d that wait", n, outageLasts, outageBranches)
	}
	if took := r.slowest("a", "c"); took > tolerance*usual {
		r.t.Errorf("a transaction elsewhere took %s, and %s before the outage", took, usual)
	}
	if tries := down.tries.Load(); tries < 2*outageBranches {
		r.t.Errorf("%d tries in %s: too few to see a leak", tries, outageLasts)
	}
	r.t.Logf("%d tries in %s", down.tries.Load(), outageLasts)

	down.mode.Store(nil)
	time.Sleep(2 * (r.config.BackoffCap + r.config.DeliveryTimeout)) // the last backoff ends, and then all deliveries are due
	for _, id := range waiting {
		tx := r.stored(id)
		if n := r.fakes["d"].Effects(r.branch(id, 2)); n != 1 || tx.State != txn.Committed || tx.Damage() != txn.ReceiptNone {
			r.t.Fatalf("after the outage %s is %s with damage %s and %d effects, want one effect", id, tx.State, tx.Damage(), n)
		}
	}
	if n := r.fakes["d"].Count(participanttest.Commit, participanttest.AnyTx) - callsBefore; n != outageBranches {
		r.t.Errorf("%d commits have reached the participant, want one for each of %d", n, outageBranches)
	}
	if n := driven(r); n != 0 {
		r.t.Errorf("%d transactions are still driven", n)
	}
}

// tolerance is the factor by which a transaction may slow down. Each of its two log writes may have to wait
// for an entry of receipts.
const tolerance = 2

// transientGoroutines allows for short-lived goroutines, such as a scan or a call.
const transientGoroutines = 4

func (r *rig) registerOutage(revision uint64) {
	r.log.mu.Lock()
	defer r.log.mu.Unlock()
	r.log.participants["d"] = participants.Registration{Name: "d", Driver: "outage", Revision: revision}
}

// commitWithoutWaiting commits a transaction and does not wait for its delivery.
func (r *rig) commitWithoutWaiting(n int, names ...string) txn.TxID {
	r.t.Helper()
	s := transfer(idAt(time.Now(), 0), names...)
	binary.BigEndian.PutUint16(s.ID[12:], uint16(n))
	s.Wait = WaitDecision
	r.mustRun(s, txn.Commit)
	return s.ID
}

// slowest runs a few transactions and returns the longest time until delivery.
func (r *rig) slowest(names ...string) (longest time.Duration) {
	r.t.Helper()
	for range 20 {
		start := time.Now()
		res := r.mustRun(transfer(r.id(), names...), txn.Commit)
		if !res.Delivered {
			r.t.Error("not delivered")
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
