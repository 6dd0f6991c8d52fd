package fsm

import (
	"context"
	"errors"
	"sync"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
)

const (
	// maxBacklog is the number of changes by which a subscriber may fall behind. That is about a
	// quarter of a second on a busy cluster, and 64 KB of pointers.
	maxBacklog = 8192
	// maxWatches bounds the subscribers of one node.
	maxWatches = 10_000
)

// Watch.Next returns these errors.
var (
	// ErrLagged means that the watch missed a change, because its reader was too slow or the node
	// restored a snapshot. Start a new watch and then read the current state.
	ErrLagged = errors.New("the watch fell behind")
	// ErrTooManyWatches means that the watch never started, because the node has reached its limit.
	ErrTooManyWatches = errors.New("too many watches")
	// ErrWatchClosed means that Close was called.
	ErrWatchClosed = errors.New("the watch is closed")
)

// feed distributes changes to subscribers. Apply never waits for a subscriber; one that falls
// behind is dropped.
type feed struct {
	mu   sync.Mutex
	all  map[*Watch]struct{}
	byID map[txn.TxID]map[*Watch]struct{}
	n    int
}

// Watch is a subscription to state changes.
type Watch struct {
	feed *feed
	id   *txn.TxID
	wake chan struct{} // signalled when a change is queued or the watch ends

	mu      sync.Mutex
	backlog []*txn.Transaction
	ended   error
}

// Watch subscribes to the changes that this node applies after the call. It watches one
// transaction, or all of them if id is nil. To avoid missing a change, start the watch before
// reading the current state. The caller must close the watch.
func (m *Machine) Watch(id *txn.TxID) *Watch {
	if id != nil {
		own := *id
		id = &own
	}
	w := &Watch{feed: &m.feed, id: id, wake: make(chan struct{}, 1)}
	if !m.feed.add(w) {
		w.end(ErrTooManyWatches)
	}
	return w
}

// Next blocks until the next change. After the watch has ended, Next returns the queued changes and
// then [ErrLagged], [ErrTooManyWatches] or [ErrWatchClosed]. It is not safe for concurrent use.
func (w *Watch) Next(ctx context.Context) (*txn.Transaction, error) {
	for {
		if t, err := w.take(); t != nil || err != nil {
			return t, err
		}
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-w.wake:
		}
	}
}

// Err returns why the watch has ended, or nil while it is subscribed. It does not block.
func (w *Watch) Err() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.ended
}

// Close ends the watch; it may be called at any time, and more than once.
func (w *Watch) Close() {
	w.feed.remove(w)
	w.end(ErrWatchClosed)
}

func (w *Watch) take() (*txn.Transaction, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.backlog) == 0 {
		return nil, w.ended
	}
	t := w.backlog[0]
	w.backlog[0] = nil // Do not let the backing array keep the transaction alive.
	w.backlog = w.backlog[1:]
	return t, nil
}

// offer queues a change. It returns false if the backlog is full.
func (w *Watch) offer(t *txn.Transaction) bool {
	w.mu.Lock()
	ok := len(w.backlog) < maxBacklog
	if ok {
		w.backlog = append(w.backlog, t)
	}
	w.mu.Unlock()
	if ok {
		w.signal()
	}
	return ok
}

// end ends the watch with err, unless it has already ended.
func (w *Watch) end(err error) {
	w.mu.Lock()
	if w.ended == nil {
		w.ended = err
	}
	w.mu.Unlock()
	w.signal()
}

func (w *Watch) signal() { async.Signal(w.wake) }

func (f *feed) add(w *Watch) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.n == maxWatches {
		return false
	}
	f.n++
	if w.id == nil {
		if f.all == nil {
			f.all = make(map[*Watch]struct{})
		}
		f.all[w] = struct{}{}
		return true
	}
	if f.byID == nil {
		f.byID = make(map[txn.TxID]map[*Watch]struct{})
	}
	if f.byID[*w.id] == nil {
		f.byID[*w.id] = make(map[*Watch]struct{})
	}
	f.byID[*w.id][w] = struct{}{}
	return true
}

func (f *feed) remove(w *Watch) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.drop(w)
}

// drop removes a subscriber. The caller must hold f.mu.
func (f *feed) drop(w *Watch) {
	set := f.all
	if w.id != nil {
		set = f.byID[*w.id]
	}
	if _, ok := set[w]; !ok {
		return
	}
	f.n--
	delete(set, w)
	if w.id != nil && len(set) == 0 {
		delete(f.byID, *w.id)
	}
}

// publish sends the changes to their subscribers in order. Iterating over maps is safe here,
// because the order of subscribers does not affect the replicated state.
func (f *feed) publish(changed []*txn.Transaction) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.n == 0 {
		return
	}
	for _, t := range changed {
		f.send(f.all, t)
		f.send(f.byID[t.ID], t)
	}
}

func (f *feed) send(to map[*Watch]struct{}, t *txn.Transaction) {
	for w := range to {
		if !w.offer(t) {
			f.drop(w)
			w.end(ErrLagged)
		}
	}
}

// endAll ends every watch with ErrLagged. It is called when the state has skipped changes.
func (f *feed) endAll() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for w := range f.all {
		w.end(ErrLagged)
	}
	for _, set := range f.byID {
		for w := range set {
			w.end(ErrLagged)
		}
	}
	f.all, f.byID, f.n = nil, nil, 0
}

func (f *feed) len() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.n
}
