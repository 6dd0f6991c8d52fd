package bank

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/decree-tx/decree/coordinator/linearizability"
	"github.com/decree-tx/decree/fsm/async"
	"github.com/decree-tx/decree/transport/client"
)

// Submit runs one order, under a new txid unless it has one, and writes it down
// with its answer.
func (b *Bank) Submit(ctx context.Context, o Order) (Entry, error) {
	return b.submit(ctx, 0, o)
}

// submit is Submit by a client that has a number in the history.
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

// Every so many transfers, one must abort because it asks for too much, one
// because the simulated service says no, one has that service do its part, one is
// answered at its decision, one pays two and one pays everybody.
const (
	overdraftEvery = 10
	refusedEvery   = 15
	simEvery       = 4
	decisionEvery  = 7
	threeEvery     = 5
	allEvery       = 23
)

// Transfer is the n-th of a run of transfers that repeats itself with its seed:
// an account at one office pays accounts at others.
func (b *Bank) Transfer(seed uint64, n int) Order {
	chance := rand.New(rand.NewPCG(seed, uint64(n)))
	offices := chance.Perm(len(b.Offices))[:min(len(b.Offices), officesOf(n, len(b.Offices)))]
	o := Order{Moves: make([]Move, len(offices))}
	var paid int64
	for i, office := range offices {
		o.Moves[i].Account = b.Account(b.Offices[office].Name(), chance.IntN(b.Accounts))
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
	// Whoever pays is the first branch no more often than any other.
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
		if _, ok := b.office(m.Account.Bank).(*sqlOffice); ok {
			moves[i].Account = b.Account(m.Account.Bank, 0)
		}
	}
}

// officesOf is how many offices the n-th transfer has to do with.
func officesOf(n, all int) int {
	switch {
	case n%allEvery == allEvery-1:
		return all
	case n%threeEvery == threeEvery-1:
		return 3
	default:
		return 2
	}
}

// Run submits transfers as run says, beginning where the last Run ended, and calls progress
// after each answer, from several goroutines.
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

// RunDuring runs transfers while an event happens, and waits for the answers to those that
// are under way at its end. Where no more transfers can be run, the event is told to end.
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

// runTransfer runs the n-th transfer, and lets another client interfere with it where it
// is its turn.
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

// Traffic says how much of it Run makes.
type Traffic struct {
	Seed    uint64
	AtLeast int
	Stop    <-chan struct{} // closed, no more are begun after AtLeast; nil is closed
	Workers int
	Pace    time.Duration // 0 is as fast as the workers are
	// InterfereEvery has another client interfere with one in so many transfers; 0 is
	// none. In the history its number is the worker's and Workers.
	InterfereEvery int
	// ShortTimeout is that of every other client, where it is shorter than the bank's; 0
	// leaves all alike.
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

// ticks is when the next transfer may begin: always, without a pace.
func (r Traffic) ticks() (ticks <-chan time.Time, stop func()) {
	if r.Pace == 0 {
		always := make(chan time.Time)
		close(always)
		return always, func() {}
	}
	t := time.NewTicker(r.Pace)
	return t.C, t.Stop
}
