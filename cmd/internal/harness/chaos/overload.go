package chaos

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/bank"
	"github.com/decree-tx/decree/cmd/internal/harness/faults"
	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/transport/client"
)

// This file runs the cells in which the leader is killed while a participant is overloaded.

const (
	// arrivalInterval offers the courier four times its capacity.
	arrivalInterval = courierPrepareTime / 4
	// orderTimeout is short, so that the queue soon outgrows it.
	orderTimeout = time.Second
	// commitsAfterFailover is how many orders the new leader must commit once it is overloaded too.
	commitsAfterFailover = 5
	// resubmitters is the number of clients that send the orders again for the audit.
	resubmitters = 32
)

// overload is a stream of keyed orders at a fixed rate, whose clients do not retry.
type overload struct {
	courier *courier

	mu      sync.Mutex
	entries []bank.Entry // guarded by mu
}

// killDuringOverload overloads a participant until the leader returns BUSY, and kills the leader when it next
// reaches the cell's step. The new leader must return BUSY too, and commit orders that arrive after that.
func (r *cellRun) killDuringOverload(ctx context.Context) error {
	// A leader that is held might block the load, so the probe finishes first.
	if err := errors.Join(r.release(), r.awaitAnswer(ctx)); err != nil {
		return err
	}
	courier, err := r.startCourier(ctx)
	if err != nil {
		return err
	}
	submit, err := testcluster.DialWithoutRetries(r.Cluster)
	if err != nil {
		return err
	}
	r.overload = &overload{courier: courier}
	defer r.overload.start(ctx, r.bank, submit)()

	if err := r.overload.await(ctx, "BUSY from the first leader", 1, rejectedAsBusy); err != nil {
		return err
	}
	if err := r.holdCurrentLeader(ctx); err != nil {
		return err
	}
	restart, err := faults.Kill(r.held.Process)
	if err != nil {
		return err
	}
	return errors.Join(r.release(), r.awaitLeader(ctx, r.epoch, r.held),
		r.overload.await(ctx, "BUSY from the new leader", 1, rejectedAsBusy),
		r.overload.await(ctx, "commits during the overload of the new leader", commitsAfterFailover, bank.Entry.Committed),
		restart())
}

// holdCurrentLeader holds whichever node reaches the cell's step first, because a busy machine may have caused
// an election since the cell began.
func (r *cellRun) holdCurrentLeader(ctx context.Context) (err error) {
	armed := func(n *localcluster.Node) string { return filepath.Join(r.failpoints(n.Name()), r.cell.Step) }
	for _, n := range r.Nodes {
		err = errors.Join(err, os.WriteFile(armed(n), nil, 0o644))
	}
	err = errors.Join(err, localcluster.Await(ctx, "the leader to be held at "+r.cell.Step, func(context.Context) (bool, error) {
		for _, n := range r.Nodes {
			if _, err := os.Stat(armed(n) + ".hit"); err == nil {
				r.held = n
				return true, nil
			}
		}
		return false, nil
	}))
	for _, n := range r.Others(r.held) {
		err = errors.Join(err, remove(armed(n)), remove(armed(n)+".hit"))
	}
	return err
}

// start begins the arrivals. stop ends them, lifts the courier's limit and waits for the responses.
func (o *overload) start(ctx context.Context, b *bank.Bank, submit testcluster.SubmitFunc) (stop func()) {
	var clients sync.WaitGroup
	clients.Go(func() {
		arrivals := time.Tick(arrivalInterval)
		for n := 0; !o.courier.unlimited.Load(); n++ {
			clients.Go(func() {
				e := bank.Entry{Order: o.order(n), Submitted: time.Now()}
				t := b.Transaction(e.Order)
				t.Timeout = orderTimeout
				e.Result, e.Err = submit(ctx, t)
				o.mu.Lock()
				defer o.mu.Unlock()
				o.entries = append(o.entries, e)
			})
			<-arrivals
		}
	})
	return func() {
		o.courier.unlimited.Store(true)
		clients.Wait()
	}
}

// order returns the n-th order. It opens an empty account of its own, so that it conflicts with nothing.
func (o *overload) order(n int) bank.Order {
	key := fmt.Sprintf("%s-order-%d", o.courier.name, n)
	return bank.Order{
		Key: key, Expect: bank.MustCommit,
		Moves: []bank.Move{{Account: bank.Account{Bank: bankNames[n%len(bankNames)], Name: key}}},
		Sim:   &bank.SimBranch{Participant: o.courier.name, Parcel: key},
	}
}

func (o *overload) answered() []bank.Entry {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Clone(o.entries)
}

func rejectedAsBusy(e bank.Entry) bool {
	return errors.Is(e.Err, client.ErrBusy) && !errors.Is(e.Err, client.ErrOutcomeUnknown)
}

// await waits until count of the orders that are submitted from now on have a matching response.
func (o *overload) await(ctx context.Context, what string, count int, matches func(bank.Entry) bool) error {
	since := time.Now()
	return localcluster.Await(ctx, what, func(context.Context) (bool, error) {
		return len(slices.DeleteFunc(o.answered(), func(e bank.Entry) bool { return e.Submitted.Before(since) || !matches(e) })) >= count, nil
	})
}

// auditOverload compares each response with what the courier has committed. It then sends every key again, after
// which each must have committed exactly once, and leaves the orders in the ledger for the usual audit.
func (r *cellRun) auditOverload(ctx context.Context, found *bank.Findings) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	courier, entries := r.overload.courier, r.overload.answered()
	for _, e := range entries {
		switch n := courier.commits(e.Key); {
		case errors.Is(e.Err, client.ErrOutcomeUnknown):
		case e.Err != nil && n > 0:
			found.Note("the courier has committed %s, which was rejected: %v", e.Key, e.Err)
		case e.Committed() != (n > 0):
			found.Note("the courier has committed %s %d times, but the client received %s", e.Key, n, e.Result.Outcome)
		}
	}
	var errs [resubmitters]error
	var clients sync.WaitGroup
	for c := range resubmitters {
		clients.Go(func() {
			for i := c; i < len(entries) && errs[c] == nil; i += resubmitters {
				errs[c] = r.bank.SubmitKeyed(ctx, entries[i].Order)
			}
		})
	}
	clients.Wait()
	if err := errors.Join(errors.Join(errs[:]...), courier.awaitNothingPrepared(ctx), r.cluster.awaitSettled(ctx)); err != nil {
		return fmt.Errorf("send the keys of the overload again: %w", err)
	}
	for _, e := range entries {
		if n := courier.commits(e.Key); n != 1 {
			found.Note("the courier has committed %s %d times after the key was sent again, want once", e.Key, n)
		}
	}
	return r.bank.ExpectOthersAborted(ctx)
}
