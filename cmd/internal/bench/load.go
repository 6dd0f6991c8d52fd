package bench

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
)

// load runs transactions until it is stopped, and counts their results.
type load struct {
	run   func(ctx context.Context, n uint64) (answer, error) // the n-th transaction
	tally *tally
	spans *spanLog // nil unless individual times are needed

	next     atomic.Uint64 // number of the next transaction
	inFlight atomic.Int64
	quit     chan struct{} // closed by halt
	work     sync.WaitGroup
}

func newLoad(run func(ctx context.Context, n uint64) (answer, error)) *load {
	return &load{run: run, tally: newTally(), quit: make(chan struct{})}
}

// start begins a step's load.
func (l *load) start(ctx context.Context, s Step, inFlight int) {
	if s.open() {
		l.work.Go(func() { l.open(ctx, s.Rate, int64(inFlight)) })
		return
	}
	l.closed(ctx, s.Clients)
}

// one runs the next transaction. Its latency is measured from its scheduled start.
func (l *load) one(ctx context.Context, meant time.Time) {
	a, err := l.run(ctx, l.next.Add(1))
	if err != nil {
		l.tally.fail(err)
		return
	}
	now := time.Now()
	l.tally.record(a, now.Sub(meant))
	if l.spans != nil {
		l.spans.add(meant, now)
	}
}

// closed starts a closed loop, in which each client runs one transaction at a time.
func (l *load) closed(ctx context.Context, clients int) {
	for range clients {
		l.work.Go(func() {
			l.inFlight.Add(1)
			defer l.inFlight.Add(-1)
			for !l.stopped() && ctx.Err() == nil {
				l.one(ctx, time.Now())
			}
		})
	}
}

// open runs an open loop. It starts rate transactions per second at even intervals and never waits
// for a response. Latency is measured from the scheduled start, which avoids coordinated omission
// when this process runs late. The argument most limits the transactions in flight; further ones
// are dropped.
func (l *load) open(ctx context.Context, rate float64, most int64) {
	start := time.Now()
	for due := 0; ; due++ {
		at := start.Add(time.Duration(float64(due) / rate * float64(time.Second)))
		if !l.until(ctx, at) {
			return
		}
		if l.inFlight.Load() >= most {
			l.tally.shedOne()
			continue
		}
		l.inFlight.Add(1)
		l.work.Go(func() {
			defer l.inFlight.Add(-1)
			l.one(ctx, at)
		})
	}
}

// until sleeps until at, if that is in the future. It returns false if the load is stopped first.
func (l *load) until(ctx context.Context, at time.Time) bool {
	return async.SleepOrWake(ctx, time.Until(at), l.quit) && !l.stopped()
}

func (l *load) stopped() bool { return async.IsClosed(l.quit) }

// halt stops starting transactions. Only the goroutine that started the load may call it.
func (l *load) halt() {
	if !l.stopped() {
		close(l.quit)
	}
}

// stop halts the load and waits for the transactions in flight.
func (l *load) stop() {
	l.halt()
	l.work.Wait()
}

// spanLog records the start and response time of each transaction, for finding gaps.
type spanLog struct {
	mu    sync.Mutex
	spans []span // guarded by mu
}

// span is one transaction that got an outcome.
type span struct{ began, answered time.Time }

func (s *spanLog) add(began, answered time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.spans = append(s.spans, span{began, answered})
}

// read returns a copy of the spans, in response order.
func (s *spanLog) read() []span {
	s.mu.Lock()
	defer s.mu.Unlock()
	return append([]span(nil), s.spans...)
}
