package branch

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/google/uuid"
)

// TCC is implemented by a service that follows the try-confirm-cancel pattern, using local
// transactions in its own SQL database. The packages decreepg and decreesql create its
// server. Tx is the transaction type of the database's Go driver.
//
// Try makes a reversible change which guarantees that Confirm can succeed, such as moving
// money to a frozen column or inserting a pending order. Confirm makes the change final,
// and Cancel reverts it. No database lock or transaction is held between the calls.
//
// Each method runs in the same transaction as an update to the barrier, a row that records
// the state of the branch. As a result, each method takes effect exactly once, however
// often decree retries. A branch receives either Confirm or Cancel, never both. Cancel is
// not called unless a Try took effect, and Try is not called after the branch was
// canceled.
//
// A method may run several times before one run takes effect, because its writes are
// rolled back if it fails, votes no or hits a deadlock. The methods must therefore have no
// side effects outside tx, and must not commit or roll it back.
type TCC[Tx any] interface {
	// Try reserves what the branch needs and votes. Its writes are kept if it votes Yes
	// and rolled back otherwise. An error means that the outcome is unknown; see the
	// package documentation.
	Try(ctx context.Context, tx Tx, b Branch) (Vote, error)
	// Confirm makes the changes of Try final. A *Heuristic error is final, and any other
	// error causes a retry.
	Confirm(ctx context.Context, tx Tx, b Branch) error
	// Cancel reverts the changes of Try. Its errors are handled like those of Confirm.
	Cancel(ctx context.Context, tx Tx, b Branch) error
}

// Books is the storage for the server of a [TCC]: the barrier tables in the service's own
// database. All methods may be called concurrently, including by other processes that use
// the same database. They use only the Cluster, TxID and Number of a Branch.
type Books[Tx any] interface {
	// Raise durably stores the fence received from a cluster, unless the stored epoch is
	// higher, and returns the resulting fence. It returns ErrClusters if the cluster would
	// take the number of clusters above most.
	Raise(ctx context.Context, cluster string, heard Fence, most int) (Fence, error)
	// Change runs f in a local transaction that has exclusive access to the branch's page:
	// no other Change of that branch runs until the transaction ends. [Page.Fence] is
	// read after that access is acquired. The function f returns the new record, or nil to
	// leave the record unchanged.
	//
	// If Change returns nil, the writes of f and the new record are durable. After an
	// error from f or the database, either all of them are durable or none are. If the
	// database asks for a retry, or the response to the commit is lost, Change starts
	// again with a new page. So f may run several times, and each run sees whatever the
	// previous run committed.
	Change(ctx context.Context, b Branch, f func(Page[Tx]) (*Record, error)) error
	// Look returns the committed record of a branch.
	Look(ctx context.Context, b Branch) (Record, error)
	// Open returns up to limit of a cluster's branches that are waiting for a decision,
	// oldest first.
	Open(ctx context.Context, cluster string, limit int) ([]Branch, error)
	// Count returns the number of branches that Open would return.
	Count(ctx context.Context, cluster string, limit int) (int, error)
	// Forget deletes up to limit of a cluster's finished records whose txid sorts before
	// the given one, oldest first.
	Forget(ctx context.Context, cluster, before string, limit int) error
}

// A Page gives access to one branch's entry in the [Books] during one transaction.
type Page[Tx any] struct {
	Tx     Tx
	Fence  Fence  // the fence of the branch's cluster
	Record Record // the branch's current record
	// Undo rolls back everything that was done through Tx. The [Page] remains valid.
	Undo func(context.Context) error
}

// NewTCC returns a server for a service that stores its records in books. Use it to
// support another database; for PostgreSQL, MariaDB and MySQL, use decreepg.NewTCC or
// decreesql.NewTCC.
func NewTCC[Tx any](books Books[Tx], service TCC[Tx], c Config) (*Server, error) {
	if err := c.Validate(); err != nil {
		return nil, err
	}
	c = c.withDefaults()
	return &Server{cfg: c, engine: &tcc[Tx]{books: books, service: service, maxOpen: c.MaxOpen, clusters: map[string]*clusterState{}}}, nil
}

const (
	// countEvery is how often the open branches are counted in the database. A server tracks its
	// own changes between counts, so only those of other processes are seen late.
	countEvery = time.Second
	// After every forgetEvery commits and aborts, up to forgetBatch expired records are deleted.
	// The batch is large enough for deletion to keep up, and small enough to take milliseconds.
	forgetEvery = 64
	forgetBatch = 4 * forgetEvery
)

// tcc is the engine for a TCC service. It runs the service's methods inside the transactions of
// Books, so a call's writes and its record survive a crash together or not at all.
//
// The fence needs no lock. Each request raises it durably before locking the branch's row, and
// reads it again afterwards. Of two requests for one branch, the later one therefore sees the epoch
// and the horizon of the earlier one (R8).
type tcc[Tx any] struct {
	books   Books[Tx]
	service TCC[Tx]
	maxOpen int

	mu       sync.Mutex
	clusters map[string]*clusterState // clusters that have a stored fence; guarded by mu
}

// clusterState is this process's cached view of a cluster.
type clusterState struct {
	fence   Fence // never higher than the stored fence
	open    int   // the approximate number of open branches
	counted time.Time
	ended   int // commits and aborts since expired records were last deleted
}

func (t *tcc[Tx]) prepare(ctx context.Context, m message) (Vote, error) {
	if err := t.raiseFence(ctx, m); err != nil {
		return Vote{}, err
	}
	if err := t.count(ctx, m.branch.Cluster); err != nil {
		return Vote{}, err
	}
	var vote Vote
	var opened bool
	err := t.books.Change(ctx, m.branch, func(p Page[Tx]) (*Record, error) {
		fence, err := p.Fence.admit(m)
		if err != nil {
			return nil, err
		}
		var known bool
		opened = false
		if vote, known, err = p.Record.prepare(fence, m); known {
			return nil, err
		}
		if err := t.checkOpenLimit(m.branch.Cluster); err != nil {
			return nil, err
		}
		var failed error
		vote, failed = t.service.Try(ctx, p.Tx, m.branch)
		next, err := vote.record("Try", m, failed)
		if err != nil {
			return nil, err
		}
		if opened = next.State == statePrepared; !opened {
			err = p.Undo(ctx)
		}
		return &next, err
	})
	if err != nil {
		return Vote{}, err
	}
	if opened {
		t.addOpen(m.branch.Cluster, 1)
	}
	return vote, nil
}

func (t *tcc[Tx]) commit(ctx context.Context, m message) error {
	d := commitDecision()
	d.name = "Confirm"
	return t.end(ctx, m, d, t.service.Confirm)
}

func (t *tcc[Tx]) abort(ctx context.Context, m message) error {
	d := abortDecision()
	d.name = "Cancel"
	return t.end(ctx, m, d, t.service.Cancel)
}

func (t *tcc[Tx]) end(ctx context.Context, m message, d decision, run func(context.Context, Tx, Branch) error) error {
	if err := t.raiseFence(ctx, m); err != nil {
		return err
	}
	var answer error
	var ended bool
	err := t.books.Change(ctx, m.branch, func(p Page[Tx]) (*Record, error) {
		fence, err := p.Fence.admit(m)
		if err != nil {
			return nil, err
		}
		var known bool
		var closing *Record
		ended = false
		if known, closing, answer = d.answer(p.Record, fence.expired(m.id)); known {
			return closing, nil
		}
		answer = run(ctx, p.Tx, m.storedBranch(p.Record))
		next, err := d.record(p.Record, answer)
		if err == nil && answer != nil {
			err = p.Undo(ctx) // A heuristic outcome discards the method's writes.
		}
		ended = true
		return &next, err
	})
	if err != nil {
		return err
	}
	if ended {
		t.addOpen(m.branch.Cluster, -1)
	}
	t.forget(ctx, m.branch.Cluster)
	return answer
}

// raiseFence stores the message's epoch and horizon before the message is processed. They almost
// always match the cached fence, in which case it skips the database.
func (t *tcc[Tx]) raiseFence(ctx context.Context, m message) error {
	fence, known := t.knownFence(m.branch.Cluster)
	raised, err := fence.admit(m)
	if err != nil || known && raised == fence {
		return err
	}
	stored, err := t.books.Raise(ctx, m.branch.Cluster, raised, maxClusters)
	if err != nil {
		return err
	}
	t.noteFence(m.branch.Cluster, stored)
	_, err = stored.admit(m)
	return err
}

// knownFence returns the cached fence of a cluster.
func (t *tcc[Tx]) knownFence(cluster string) (f Fence, known bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	c, known := t.clusters[cluster]
	if !known {
		return Fence{}, false
	}
	return c.fence, true
}

func (t *tcc[Tx]) noteFence(cluster string, stored Fence) {
	t.mu.Lock()
	defer t.mu.Unlock()
	c, known := t.clusters[cluster]
	if !known {
		c = &clusterState{}
		t.clusters[cluster] = c
	}
	c.fence = Fence{Epoch: max(c.fence.Epoch, stored.Epoch), Horizon: max(c.fence.Horizon, stored.Horizon)}
}

// count refreshes the number of open branches if it is older than countEvery.
func (t *tcc[Tx]) count(ctx context.Context, cluster string) error {
	t.mu.Lock()
	known := t.clusters[cluster]
	old := time.Since(known.counted) > countEvery
	if old {
		known.counted = time.Now() // Other callers use the old count in the meantime.
	}
	t.mu.Unlock()
	if !old {
		return nil
	}
	open, err := t.books.Count(ctx, cluster, t.maxOpen)
	if err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	known.open = open
	return nil
}

// checkOpenLimit rejects a new branch if too many are open (R14).
func (t *tcc[Tx]) checkOpenLimit(cluster string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.clusters[cluster].open >= t.maxOpen {
		return fmt.Errorf("%w: %d", errFull, t.maxOpen)
	}
	return nil
}

// addOpen adds to the number of open branches.
func (t *tcc[Tx]) addOpen(cluster string, n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.clusters[cluster].open = max(t.clusters[cluster].open+n, 0)
}

// forget periodically deletes records older than the horizon (R11). It ignores errors, because the
// next run deletes what remains, and the next call reports a failing database.
func (t *tcc[Tx]) forget(ctx context.Context, cluster string) {
	t.mu.Lock()
	known := t.clusters[cluster]
	known.ended++
	due := known.ended >= forgetEvery && known.fence.Horizon > 0
	horizon := known.fence.Horizon
	if due {
		known.ended = 0
	}
	t.mu.Unlock()
	if due {
		_ = t.books.Forget(ctx, cluster, firstAt(horizon), forgetBatch)
	}
}

// firstAt returns the smallest UUID whose timestamp is at or after the horizon.
func firstAt(horizon int64) string {
	ms := horizon / 1_000_000
	if horizon%1_000_000 != 0 {
		ms++
	}
	var id uuid.UUID
	for i := range 6 {
		id[i] = byte(ms >> (40 - 8*i))
	}
	return id.String()
}

func (t *tcc[Tx]) open(ctx context.Context, cluster string) ([]Branch, error) {
	return t.books.Open(ctx, cluster, maxMaxOpen)
}

func (t *tcc[Tx]) look(ctx context.Context, m message) (Record, error) {
	return t.books.Look(ctx, m.branch)
}

// broken returns nil. Unlike a bbolt file, a database is usable after a failed commit as soon as it
// responds again.
func (t *tcc[Tx]) broken() <-chan struct{} { return nil }
func (t *tcc[Tx]) failure() error          { return nil }
