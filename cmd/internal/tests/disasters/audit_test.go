package disasters

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/transport/client"
)

// The functions in this file require that the traffic has stopped.

func (w *world) hasRow(d *database, o order) bool {
	return w.query(d, "SELECT name FROM paid WHERE name = '"+o.key+"'") != ""
}

func (w *world) awaitRow(d *database, o order) {
	w.t.Helper()
	poll.Until(w.t, o.key+" to commit in "+d.name, func() bool { return w.hasRow(d, o) })
}

// rows returns how many rows each order has in its two databases. It leaves out the orders that have none.
func (w *world) rows() map[order][2]int {
	byKey := map[*database]map[string]int{}
	for _, d := range w.databases() {
		byKey[d] = map[string]int{}
		for key := range strings.FieldsSeq(w.query(d, "SELECT name FROM paid")) {
			byKey[d][key]++
		}
	}
	rows := map[order][2]int{}
	for _, o := range w.placed {
		if n := [2]int{byKey[w.orders][o.key], byKey[w.otherDatabase(o)][o.key]}; n != [2]int{} {
			rows[o] = n
		}
	}
	return rows
}

// forEachOrder runs a check concurrently, from the newest order to the oldest. txid is empty unless a client has
// received the order's commit.
func (w *world) forEachOrder(check func(ctx context.Context, o order, txid string) error) {
	w.t.Helper()
	ctx, fail := context.WithCancelCause(w.t.Context())
	defer fail(nil)
	var running sync.WaitGroup
	for first := range clients {
		running.Go(func() {
			for i := len(w.placed) - 1 - first; i >= 0 && ctx.Err() == nil; i -= clients {
				w.mu.Lock()
				o, txid := w.placed[i], w.txids[w.placed[i]]
				w.mu.Unlock()
				call, cancel := context.WithTimeout(ctx, poll.Timeout)
				if err := check(call, o, txid); err != nil {
					fail(fmt.Errorf("order %s, txid %q: %w", o.key, txid, err))
				}
				cancel()
			}
		})
	}
	running.Wait()
	w.must(context.Cause(ctx))
}

// checkCommit asks about an order that a database witnesses, by its txid and by sending it again. Each answer must
// be the commit or one of the allowed errors.
func (w *world) checkCommit(ctx context.Context, o order, txid string, allowed ...error) error {
	unexpected := func(err error) bool {
		return err != nil && !slices.ContainsFunc(allowed, func(a error) bool { return errors.Is(err, a) })
	}
	if txid != "" {
		result, err := w.Client.Inquire(ctx, txid)
		if err == nil {
			err = result.Err()
		}
		if unexpected(err) {
			return fmt.Errorf("the inquiry: %w", err)
		}
	}
	if err := w.pay(ctx, o, client.WaitDecision); unexpected(err) {
		return fmt.Errorf("the retry: %w", err)
	}
	return nil
}

// settle waits until nothing is prepared and all nodes agree, and then checks that no order is split or repeated.
func (w *world) settle() map[order][2]int {
	w.t.Helper()
	poll.NoError(w.t, "all transactions to finish", func() error {
		if left := w.Unsettled(w.t.Context()); left != "" {
			return errors.New(left)
		}
		if left := w.query(w.orders, "SELECT gid FROM pg_prepared_xacts") + w.query(w.billing, "XA RECOVER"); left != "" {
			return errors.New("still prepared: " + left)
		}
		return nil
	})
	rows := w.rows()
	for o, n := range rows {
		if n != [2]int{1, 1} {
			w.t.Fatalf("%s has %d rows in orders and %d in %s", o.key, n[0], n[1], w.otherDatabase(o).name)
		}
	}
	return rows
}

// audit sends every order again, and some new ones, and checks that each is then paid exactly once, unless the
// operator has aborted it. The retry of a commit may fail with one of the allowed errors.
func (w *world) audit(allowed ...error) {
	w.t.Helper()
	w.payNew(kinds...)
	rows := w.settle()
	var aborted atomic.Int64
	w.forEachOrder(func(ctx context.Context, o order, txid string) (err error) {
		if _, paid := rows[o]; paid {
			return w.checkCommit(ctx, o, txid, allowed...)
		}
		waitErr := poll.Wait(ctx, "an unpaid order to commit", func() (bool, error) {
			err = w.pay(ctx, o, client.WaitDelivery)
			if abort, ok := errors.AsType[*client.AbortedError](err); ok && abort.Reason.Code == client.AbortOperator {
				aborted.Add(1)
				err = nil
			}
			return err == nil, nil
		})
		return errors.Join(waitErr, err)
	})
	if paid, want := len(w.settle()), len(w.placed)-int(aborted.Load()); paid != want {
		w.t.Fatalf("%d orders are paid, want %d", paid, want)
	}
}
