package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"runtime/debug"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/transport/client"
)

// Stuck measures how transactions that wait for slow or unresponsive participants affect other
// transactions and the leader's memory.
type Stuck struct {
	Without  Measured `json:"without"` // the load alone
	With     Measured `json:"with"`    // the same load while others wait
	P99Ratio float64  `json:"p99_ratio"`
	Waiting  uint64   `json:"waiting"` // calls without an outcome when the second measurement began
	// HeapEach and ResidentEach are the growth of the leader's live heap and resident memory, in
	// bytes per waiting transaction.
	HeapEach     float64 `json:"heap_bytes_each"`
	ResidentEach float64 `json:"resident_bytes_each"`
}

// The two participants that hold transactions up.
const (
	silent = "bench-silent" // never answers
	late   = "bench-late"   // answers after lateness
)

const (
	// lateness is the duration of a prepare at the slow participant.
	lateness = 5 * time.Second
	// lateShare is the share of waiting transactions that use the slow participant. They are
	// resubmitted when they finish, which adds 20 transactions per second for every 10,000 waiting.
	// The others wait indefinitely.
	lateShare = 0.01
	// callsPerClient is the number of waiting calls on one SDK client. It is below a server's limit
	// for one connection.
	callsPerClient = 500
	// arrival is a pause before measuring. It lets the last waiting transactions arrive and the
	// effects of that burst fade.
	arrival = 3 * time.Second
	// silentTimeout is the timeout of the waiting transactions. It is the longest that nodes allow by
	// default, because one that waits for admission gets BUSY when its time is up.
	silentTimeout = time.Hour
)

// stuck measures the load, leaves transactions waiting, and measures it again.
func (b *bench) stuck(ctx context.Context) (err error) {
	defer suspendGC()()
	var s Stuck
	if err := b.startHolding(ctx); err != nil {
		return b.cluster.explain(err)
	}
	b.say("%s, with no stuck transactions", b.cfg.Steps[0])
	if s.Without, err = b.measure(ctx, b.cfg.Steps[0], ""); err != nil {
		return err
	}
	if err := b.settle(ctx, 0); err != nil {
		return err
	}
	before, err := b.leaderMemory(ctx)
	if err != nil {
		return err
	}
	h, err := b.hold(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, h.release()) }()
	after, err := b.leaderMemory(ctx)
	if err != nil {
		return err
	}
	s.Waiting = uint64(h.open.Load())
	s.HeapEach = ratio(float64(after.heap-before.heap), float64(s.Waiting))
	s.ResidentEach = ratio(float64(after.resident-before.resident), float64(s.Waiting))
	b.say("%s, with %d stuck transactions", b.cfg.Steps[0], s.Waiting)
	if s.With, err = b.measure(ctx, b.cfg.Steps[0], b.cfg.Profile); err != nil {
		return err
	}
	s.P99Ratio = ratio(float64(s.With.Latency.P99), float64(s.Without.Latency.P99))
	b.report.Stuck = append(b.report.Stuck, s)
	return nil
}

// collectLimit is the memory that this process may fill before it collects garbage.
const collectLimit = 1 << 30

// suspendGC disables garbage collection below collectLimit until collectAgain is called. The
// waiting calls live in the measuring process, and scanning ten thousand of them would add pauses
// to the p99 that are not caused by decree.
func suspendGC() (collectAgain func()) {
	limit, percent := debug.SetMemoryLimit(collectLimit), debug.SetGCPercent(-1)
	return func() {
		debug.SetGCPercent(percent)
		debug.SetMemoryLimit(limit)
	}
}

// startHolding starts and registers the two participants. The silent one cannot be
// asked whether it is reachable.
func (b *bench) startHolding(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	group := b.cluster.groups[0]
	p, err := group.StartParticipant(late, "participant", Trivial, "--prepare-delay", lateness.String())
	if err != nil {
		return err
	}
	if err := group.Register(ctx, p.Registration()); err != nil {
		return err
	}
	if p, err = group.StartParticipant(silent, "participant", Trivial, "--silent"); err != nil {
		return err
	}
	_, err = group.Admin.PutParticipant(ctx, p.Registration())
	return err
}

// holding tracks the waiting transactions.
type holding struct {
	clients []*client.Client
	cancel  context.CancelFunc
	calls   sync.WaitGroup
	open    atomic.Int64 // calls that have not returned
}

// release cancels the waiting calls. Their transactions remain.
func (h *holding) release() error {
	h.cancel()
	h.calls.Wait()
	var errs []error
	for _, c := range h.clients {
		errs = append(errs, c.Close())
	}
	return errors.Join(errs...)
}

// hold submits the transactions and gives them time to arrive.
func (b *bench) hold(ctx context.Context) (*holding, error) {
	ctx, cancel := context.WithCancel(ctx)
	h := &holding{cancel: cancel}
	atLate := int(lateShare * float64(b.cfg.Stuck))
	for n := range b.cfg.Stuck {
		if n%callsPerClient == 0 {
			c, err := client.New(b.cluster.groups[0].ClientConfig(b.cluster.security))
			if err != nil {
				return h, errors.Join(err, h.release())
			}
			h.clients = append(h.clients, c)
		}
		at, again := silent, false
		if n < atLate {
			at, again = late, true
		}
		c := h.clients[len(h.clients)-1]
		h.open.Add(1)
		h.calls.Go(func() {
			defer h.open.Add(-1)
			b.wait(ctx, c, at, again)
		})
		if again { // Spread the starts, so that these clients do not all resubmit at once.
			async.Sleep(ctx, lateness/time.Duration(atLate))
		}
	}
	b.say("leaving %d transactions at a participant that never answers, %d at one that takes %s", b.cfg.Stuck-atLate, atLate, lateness)
	// Most of them wait for admission, so the leader does not count them as unfinished.
	if err := b.settle(ctx, 1); err != nil {
		return h, errors.Join(err, h.release())
	}
	async.Sleep(ctx, arrival)
	return h, nil
}

// settle waits until at least the given number of transactions are unfinished or, if that is 0,
// until none is.
func (b *bench) settle(ctx context.Context, unfinished uint64) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return localcluster.Await(ctx, fmt.Sprintf("%d transactions to be unfinished", unfinished), func(ctx context.Context) (bool, error) {
		view, err := b.cluster.leader(ctx)
		if err != nil {
			return false, err
		}
		n := view.GetUnfinished()
		return n == unfinished || unfinished > 0 && n > unfinished, nil
	})
}

// wait submits a long-running transaction. If again is set, it submits another whenever one ends.
func (b *bench) wait(ctx context.Context, c *client.Client, at string, again bool) {
	payload := []byte(strings.Repeat("y", b.cfg.Payload))
	for first := true; ctx.Err() == nil && (first || again); first = false {
		tx := client.Transaction{
			Wait: client.WaitDecision, Timeout: silentTimeout,
			Branches: []client.Branch{client.Bytes(at, payload), client.Bytes(names(1)[0], payload)},
		}
		c.Submit(ctx, tx) // The result does not matter.
	}
}

// memory is a sample of the leader's memory usage.
type memory struct {
	heap, resident int64
}

// leaderMemory forces a garbage collection on the leader and reads its memory usage.
func (b *bench) leaderMemory(ctx context.Context) (memory, error) {
	view, err := b.cluster.leader(ctx)
	if err != nil {
		return memory{}, err
	}
	var m memory
	leader := b.cluster.supervisor.Process(view.GetLeader())
	answer, err := get(ctx, leader.Profiles(), "/debug/pprof/heap?debug=1&gc=1")
	if err != nil {
		return m, err
	}
	defer answer.Body.Close() // read to its end
	profile, err := io.ReadAll(answer.Body)
	if err != nil {
		return m, err
	}
	if m.heap, err = heapAlloc(string(profile)); err != nil {
		return m, err
	}
	u, err := usageOf(leader.PID())
	m.resident = u.rss
	return m, err
}

// heapAlloc reads the live heap out of a heap profile's text.
func heapAlloc(profile string) (int64, error) {
	for line := range strings.Lines(profile) {
		if digits, ok := strings.CutPrefix(line, "# HeapAlloc = "); ok {
			return strconv.ParseInt(strings.TrimSpace(digits), 10, 64)
		}
	}
	return 0, errors.New("the heap profile has no HeapAlloc value")
}
