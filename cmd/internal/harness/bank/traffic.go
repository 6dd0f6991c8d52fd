package bank

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/decree-tx/decree/coordinator/linearizability"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/transport/client"
)

// Submit runs one order and records it with its response. It generates a txid if the order has
// none.
func (b *Bank) Submit(ctx context.Context, o Order) (Entry, error) {
	return b.submit(ctx, 0, o)
}

// submit is Submit with the client's number for the history.
func (b *Bank) submit(ctx context.Context, number int, o Order) (Entry, error) {
	if o.TxID == "" {
		txid, err := client.NewTxID()
		if err != nil {
			return Entry{}, err
		}
		o.TxID = txid
	}
	ctx, cancel := context.WithTimeout(ctx, b.Timeout)
	defer cancel()
	b.Ledger.begin(o)
	ended := b.record(number, linearizability.Run, o.TxID)
	e := Entry{Order: o, Submitted: time.Now()}
	e.Result, e.Err = b.Cluster.Client.Submit(ctx, b.Transaction(o))
	e.Answered = time.Now()
	ended(e.Result, e.Err)
	b.Ledger.add(e)
	return e, nil
}

// The intervals between special transfers: an overdraft, one that the simulated service rejects,
// one that it accepts, one that returns at the decision, one with two payees, and one that involves
// every store.
const (
	overdraftEvery = 10
	refusedEvery   = 15
	simEvery       = 4
	decisionEvery  = 7
	threeEvery     = 5
	allEvery       = 23
)

// Transfer returns the n-th transfer of the sequence that seed determines. An account at one store
// pays accounts at other stores.
func (b *Bank) Transfer(seed uint64, n int) Order {
	chance := rand.New(rand.NewPCG(seed, uint64(n)))
	stores := chance.Perm(len(b.Stores))[:min(len(b.Stores), storeCount(n, len(b.Stores)))]
	o := Order{Moves: make([]Move, len(stores))}
	var paid int64
	for i, store := range stores {
		o.Moves[i].Account = b.Account(b.Stores[store].Name(), chance.IntN(b.Accounts))
		if i > 0 {
			o.Moves[i].Amount = 1 + chance.Int64N(max(1, b.Balance/10))
			paid += o.Moves[i].Amount
		}
	}
	o.Moves[0].Amount = -paid
	if n%decisionEvery == decisionEvery-1 {
		o.Wait = client.WaitDecision
	}
	switch {
	case n%overdraftEvery == overdraftEvery-1:
		o.Expect = MustAbort
		o.Moves[0].Amount -= b.Total()
		o.Moves[1].Amount += b.Total()
	case b.Sim == nil:
	case n%refusedEvery == refusedEvery-1:
		o.Expect = MustAbort
		o.Sim = &SimBranch{Participant: b.Sim.Name(), Vote: "abort", Reason: "no van today"}
	case n%simEvery == simEvery-1:
		o.Sim = &SimBranch{Participant: b.Sim.Name()}
	}
	// Give the payer's branch a random position.
	chance.Shuffle(len(o.Moves), func(i, j int) { o.Moves[i], o.Moves[j] = o.Moves[j], o.Moves[i] })
	if chance.Float64() < b.Hot {
		b.useHotAccounts(o.Moves)
	}
	return o
}

// useHotAccounts redirects the moves at SQL databases to the first account of each, so that
// transfers wait for each other's row locks.
func (b *Bank) useHotAccounts(moves []Move) {
	for i, m := range moves {
		if _, ok := b.store(m.Account.Bank).(*sqlStore); ok {
			moves[i].Account = b.Account(m.Account.Bank, 0)
		}
	}
}

// storeCount returns the number of stores that the n-th transfer involves.
func storeCount(n, all int) int {
	switch {
	case n%allEvery == allEvery-1:
		return all
	case n%threeEvery == threeEvery-1:
		return 3
	default:
		return 2
	}
}

// Run submits the transfers that run describes, continuing the sequence of the previous call. It
// calls progress after each response, from several goroutines.
func (b *Bank) Run(ctx context.Context, run Traffic, progress func(Entry)) error {
	numbers := make(chan int)
	failures := make(chan error, run.Workers)
	var work sync.WaitGroup
	for worker := range run.Workers {
		work.Go(func() {
			for n := range numbers {
				e, err := b.runTransfer(ctx, run, worker, n)
				if err != nil {
					failures <- err
					return
				}
				progress(e)
			}
		})
	}
	err := b.feed(ctx, run, numbers, failures)
	close(numbers)
	work.Wait()
	return err
}

// RunDuring runs transfers until event returns, and then waits for those in flight. If the
// transfers cannot continue, it cancels event's context.
func (b *Bank) RunDuring(ctx context.Context, run Traffic, progress func(Entry), event func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	over := make(chan struct{})
	run.Stop = over
	ended := make(chan error, 1)
	go func() {
		err := b.Run(ctx, run, progress)
		if err != nil {
			cancel()
		}
		ended <- err
	}()
	err := event(ctx)
	close(over)
	return errors.Join(err, <-ended)
}

// runTransfer runs the n-th transfer, with an interfering call if InterfereEvery selects it.
func (b *Bank) runTransfer(ctx context.Context, run Traffic, worker, n int) (Entry, error) {
	o := b.Transfer(run.Seed, n)
	if run.ShortTimeout != 0 && n%2 == 1 {
		bounded, cancel := context.WithTimeout(ctx, run.ShortTimeout)
		defer cancel()
		ctx = bounded
	}
	if run.InterfereEvery == 0 || n%run.InterfereEvery != run.InterfereEvery-1 {
		return b.submit(ctx, worker, o)
	}
	txid, err := client.NewTxID()
	if err != nil {
		return Entry{}, err
	}
	o.TxID = txid
	what, after := run.interference(n)
	var other sync.WaitGroup
	other.Go(func() { b.interfere(ctx, run.Workers+worker, what, after, o) })
	defer other.Wait()
	return b.submit(ctx, worker, o)
}

// Traffic describes the load that Run generates.
type Traffic struct {
	Seed    uint64
	AtLeast int
	Stop    <-chan struct{} // once closed, ends the run after AtLeast transfers; nil counts as closed
	Workers int
	Pace    time.Duration // the interval between transfers; 0 for no limit
	// InterfereEvery makes a second client interfere with every n-th transfer. Zero disables that.
	// In the history, that client's number is the worker's number plus Workers.
	InterfereEvery int
	// ShortTimeout, if not 0, shortens the timeout of every second transfer.
	ShortTimeout time.Duration
}

// feed hands out the numbers of transfers.
func (b *Bank) feed(ctx context.Context, run Traffic, numbers chan<- int, failures <-chan error) error {
	tick, stop := run.ticks()
	defer stop()
	for first := b.next; b.next-first < run.AtLeast || run.Stop != nil && !async.IsClosed(run.Stop); b.next++ {
		select {
		case numbers <- b.next:
		case err := <-failures:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
		select {
		case <-tick:
		case <-ctx.Done():
		}
	}
	return nil
}

// ticks returns a channel that paces the transfers. It is always ready if Pace is 0.
func (r Traffic) ticks() (ticks <-chan time.Time, stop func()) {
	if r.Pace == 0 {
		always := make(chan time.Time)
		close(always)
		return always, func() {}
	}
	t := time.NewTicker(r.Pace)
	return t.C, t.Stop
}
