package disasters

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/transport/branch/decreesql"
	"github.com/decree-tx/decree/transport/client"
)

const (
	clients   = 24
	insertSQL = "INSERT INTO paid VALUES ($1)"
	// blockTimeout ends the blocks whose clients gave up during a crash.
	blockTimeout = 5 * time.Second
)

type kind string

const (
	oneShot kind = "one-shot" // a submission to orders and billing
	block   kind = "block"    // the application writes to orders, and decree to billing
	alone   kind = "alone"    // like oneShot, but with "batch": false, so that a proxy can recognize its commit
	batched kind = "batched"  // a submission to orders and stock, which can join a batch
)

var kinds = []kind{oneShot, block, batched}

// order is a keyed transaction that inserts its key into orders and one other database.
type order struct {
	kind kind
	key  string
}

func (w *world) otherDatabase(o order) *database {
	if o.kind == batched {
		return w.stock
	}
	return w.billing
}

func (w *world) newOrder(k kind) order {
	w.mu.Lock()
	defer w.mu.Unlock()
	o := order{k, fmt.Sprintf("%s-%d", k, len(w.placed))}
	w.placed = append(w.placed, o)
	return o
}

// pay sends an order, and returns nil if it has committed. Blocks always wait for the delivery.
func (w *world) pay(ctx context.Context, o order, wait client.Wait) (err error) {
	ctx, cancel := context.WithTimeout(ctx, poll.Timeout)
	defer cancel()
	var result client.Result
	own, other := w.orders.name, w.otherDatabase(o).name
	payload := map[string]any{"statements": []any{map[string]any{"name": "pay", "args": []string{o.key}}}}
	if o.kind == alone {
		payload["batch"] = false
	}
	if o.kind == block {
		_, result, err = decreesql.Transact(ctx, w.Client, decreesql.Databases{own: w.pool}, decreesql.Options{Key: o.key, Timeout: blockTimeout},
			func(ctx context.Context, tx *decreesql.Tx) (any, error) {
				if _, err := tx.DB(own).ExecContext(ctx, insertSQL, o.key); err != nil {
					return nil, err
				}
				return nil, tx.Add(ctx, other, payload)
			})
	} else {
		branches := []client.Branch{client.JSON(own, payload), client.JSON(other, payload)}
		result, err = w.Client.Submit(ctx, client.Transaction{Key: o.key, Branches: branches, Wait: wait})
	}
	if err != nil {
		return err
	}
	if result.Outcome == client.Committed {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.txids[o] = result.TxID
	}
	return result.Err()
}

// payNew sends a new order of each given kind until it commits.
func (w *world) payNew(kinds ...kind) {
	w.t.Helper()
	for _, k := range kinds {
		o := w.newOrder(k)
		poll.NoError(w.t, o.key+" to commit", func() error { return w.pay(w.t.Context(), o, client.WaitDelivery) })
	}
}

func (w *world) startTraffic() (stop func()) {
	ctx, cancel := context.WithCancel(w.t.Context())
	var running sync.WaitGroup
	for i := range clients {
		running.Go(func() {
			for ctx.Err() == nil {
				_ = w.pay(ctx, w.newOrder(kinds[i%len(kinds)]), client.WaitDelivery) // The audit retries every order.
			}
		})
	}
	w.t.Cleanup(running.Wait)
	return func() {
		cancel()
		running.Wait()
	}
}

func (w *world) txidOf(o order) string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.txids[o]
}

func (w *world) commits() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.txids)
}

// awaitCommits waits for n more commits, for as long as there is progress.
func (w *world) awaitCommits(n int) {
	for goal := w.commits() + n; w.commits() < goal; {
		next := min(goal, w.commits()+1000)
		poll.Until(w.t, "more commits", func() bool { return w.commits() >= next })
	}
}

var commitPrepared = regexp.MustCompile(`COMMIT PREPARED '([^']+)'`)

// stallBatch waits for a batch to be decided, and keeps its commit from some databases until the crash.
func (w *world) stallBatch(at ...*database) {
	var stalled atomic.Bool
	drops := func(request string) bool {
		for _, match := range commitPrepared.FindAllStringSubmatch(request, -1) {
			if branch, _ := marker.ParseGID(match[1]); branch.TxID.IsBatch() {
				stalled.Store(true)
				return true
			}
		}
		return false
	}
	for _, d := range at {
		d.dropRequests(drops)
	}
	poll.Until(w.t, "the commit of a batch", stalled.Load)
}

// crash kills all nodes under traffic. It returns an order that has committed in orders and is prepared in billing.
func (w *world) crash(stopTraffic func()) (half order) {
	half = w.newOrder(alone)
	id := txn.KeyedID(txn.Owner{}, half.key, 0).String()
	keyHash := id[strings.LastIndex(id, "-")+1:]
	drops := func(request string) bool {
		return strings.Contains(request, "XA COMMIT") && strings.Contains(request, keyHash)
	}
	w.billing.dropRequests(drops)
	poll.NoError(w.t, half.key+" to commit", func() error { return w.pay(w.t.Context(), half, client.WaitDecision) })
	w.awaitRow(w.orders, half)
	w.killAll()
	stopTraffic()
	for _, d := range w.databases() {
		d.network.SetFilter(nil)
	}
	if w.hasRow(w.billing, half) {
		w.t.Fatalf("the proxy let the commit of %s through", half.key)
	}
	return half
}
