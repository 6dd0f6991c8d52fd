// Package demo demonstrates decree with real processes. Three nodes and three participants transfer
// money while leaders are killed at the worst moments. An audit then compares every node and
// participant with the responses that clients received.
package demo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync/atomic"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/bank"
	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

const (
	// The bank has enough accounts that transfers rarely conflict.
	accounts = 40
	balance  = 1000
	workers  = 8
	// chapter is the minimum number of transfers in each part of the demo. pace is the interval
	// between them, chosen so that a few hundred span the whole demo.
	chapter = 100
	pace    = 20 * time.Millisecond

	// gap is how long the courier holds a gap of the protocol open, so that the
	// kill lands in it.
	// A busy machine can miss the gap; the act is then repeated with twice the gap, up to
	// maxGap, which is below a transaction's default timeout.
	gap, maxGap = 3 * time.Second, 12 * time.Second
	// lateAnswer is how long a response from a killed leader may still take to arrive. Any later
	// response comes from a new leader.
	lateAnswer = 50 * time.Millisecond
	// maxComplaints bounds how many unexpected responses are printed immediately. The audit counts
	// them all.
	maxComplaints = 10
	// timeout bounds every single step. A failover takes about a second.
	timeout = 30 * time.Second
)

// Config configures a run.
type Config struct {
	Binary string // the decree binary, which runs the nodes and participants
	Dir    string // keeps data and logs here; a temporary directory when empty
	Seed   uint64 // of the transfers
	Port   int    // of the cluster: see localcluster.Config
	Out    io.Writer
}

// ErrWrong means that the audit found a violation.
var ErrWrong = errors.New("the audit failed")

// errTooLate reports that a transfer had moved on before the leader could be killed.
var errTooLate = errors.New("the kill came too late")

// demo is one run.
type demo struct {
	cfg     Config
	out     *testcluster.Console
	cluster *localcluster.Cluster
	bank    *bank.Bank

	answered  atomic.Int64
	wrong     atomic.Int64    // unexpected responses
	failovers []time.Duration // from each kill to the next answer that a client got
}

// Run runs the demo. It stops all processes, and keeps its directory only after a failure or if
// Config.Dir is set. An error that wraps ErrWrong means that the audit failed, and its findings
// have been printed.
func Run(ctx context.Context, cfg Config) (err error) {
	s, err := localcluster.New(cfg.Binary, cfg.Dir)
	if err != nil {
		return err
	}
	d := &demo{cfg: cfg, out: testcluster.NewConsole(cfg.Out, 5)}
	defer func() {
		if err != nil && ctx.Err() == nil && cfg.Dir == "" {
			s.Keep()
			d.out.Say("data and logs are in %s", s.Dir())
		}
		err = errors.Join(err, s.Close())
	}()
	if err := d.start(ctx, s); err != nil {
		return err
	}
	if err := d.quiet(ctx); err != nil {
		return err
	}
	for _, act := range []func(context.Context, time.Duration) error{d.killBetweenPrepareAndCommit, d.killBetweenDecisionAndDelivery} {
		err := act(ctx, gap)
		for wider := 2 * gap; errors.Is(err, errTooLate) && wider <= maxGap; wider *= 2 {
			d.out.Say("%v; trying again with a slower courier", err)
			err = act(ctx, wider)
		}
		if err != nil {
			return err
		}
	}
	return d.audit(ctx)
}

// start runs the processes and opens the accounts.
func (d *demo) start(ctx context.Context, s *localcluster.Supervisor) (err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	d.out.Say("starting three nodes and three participants: bank-a and bank-b (kv), courier (sim)")
	if d.cluster, err = s.StartCluster(localcluster.Config{Port: d.cfg.Port}); err != nil {
		return err
	}
	leader, _, err := d.cluster.AwaitLeader(ctx, 0, nil)
	if err != nil {
		return err
	}
	d.out.Say("%s is the leader", leader.Name())
	d.bank = &bank.Bank{
		Cluster: d.cluster, Accounts: accounts, Balance: balance, Reserved: []bank.Account{alice, bob}, Timeout: timeout, Ledger: &bank.Ledger{},
	}
	for _, name := range []string{alice.Bank, bob.Bank} {
		store, err := bank.StartKV(d.cluster, name, s.Path(name+".db"))
		if err != nil {
			return err
		}
		d.bank.Stores = append(d.bank.Stores, store)
	}
	if d.bank.Sim, err = d.cluster.StartParticipant("courier", "participant", "sim", "--delay-max", "20ms"); err != nil {
		return err
	}
	if err := d.bank.Open(ctx); err != nil {
		return err
	}
	d.out.Say("opened the accounts with %d each, %d in total", balance, d.bank.Total())
	return nil
}

// quiet runs the first part of the demo, which has no faults.
func (d *demo) quiet(ctx context.Context) error {
	d.out.Say("starting transfers, %d at a time; some exceed the balance, and the courier rejects some", workers)
	return d.during(ctx, func(context.Context) error { return nil })
}

// during calls event while at least chapter transfers run.
func (d *demo) during(ctx context.Context, event func(context.Context) error) error {
	traffic := bank.Traffic{Seed: d.cfg.Seed, AtLeast: chapter, Workers: workers, Pace: pace}
	return d.bank.RunDuring(ctx, traffic, func(e bank.Entry) {
		if complaint := e.Check(); complaint != "" && d.wrong.Add(1) <= maxComplaints {
			d.out.Say("WRONG: %s", complaint)
		}
		if d.answered.Add(1)%chapter == 0 {
			d.out.Say("%s", tally(d.bank.Ledger.Entries()))
		}
	}, event)
}

// killBetweenPrepareAndCommit kills the leader while both banks hold a transfer
// prepared and the courier has not voted yet.
func (d *demo) killBetweenPrepareAndCommit(ctx context.Context, gap time.Duration) error {
	return d.during(ctx, func(ctx context.Context) error {
		d.out.Say("submitting a transfer whose courier takes %s to vote", gap)
		txid, answer, err := d.submit(ctx, bank.SimBranch{Delay: gap}, client.WaitDelivery)
		if err != nil {
			return err
		}
		for _, o := range d.bank.Stores {
			err := localcluster.Await(ctx, o.Name()+" to hold the transfer prepared", func(ctx context.Context) (bool, error) {
				if len(answer) > 0 {
					return false, fmt.Errorf("%w: %s has already been answered", errTooLate, txid)
				}
				held, err := o.Prepared(ctx, d.bank.ClusterID())
				return slices.ContainsFunc(held, func(b bank.Branch) bool { return b.TxID == txid }), err
			})
			if err != nil {
				return err
			}
		}
		d.out.Say("both banks have prepared it and are waiting; there is no decision yet")
		err = d.killLeader(ctx, txid, func(t *decreev1.Transaction) bool { return t.GetDecided() != nil })
		if err != nil && !errors.Is(err, errTooLate) {
			return err
		}
		return cmp.Or(d.printOutcome(<-answer), err)
	})
}

// killBetweenDecisionAndDelivery kills the leader when a transfer is decided and
// the courier has not carried it out.
func (d *demo) killBetweenDecisionAndDelivery(ctx context.Context, gap time.Duration) error {
	return d.during(ctx, func(ctx context.Context) error {
		d.out.Say("submitting a transfer whose courier takes %s to commit", gap)
		txid, answer, err := d.submit(ctx, bank.SimBranch{CommitDelay: gap}, client.WaitDecision)
		if err != nil {
			return err
		}
		if err := d.printOutcome(<-answer); err != nil {
			return err
		}
		d.out.Say("it is decided, but the courier has not committed yet")
		return d.killLeader(ctx, txid, func(t *decreev1.Transaction) bool { return t.GetFinished() != nil })
	})
}

// alice and bob are accounts that the background transfers do not use.
var (
	alice = bank.Account{Bank: "bank-a", Name: "alice"}
	bob   = bank.Account{Bank: "bank-b", Name: "bob"}
)

// submit starts a transfer from alice to bob that no participant will reject. The channel receives
// its entry when the response arrives.
func (d *demo) submit(ctx context.Context, courier bank.SimBranch, wait client.Wait) (txid string, answer <-chan bank.Entry, err error) {
	if txid, err = client.NewTxID(); err != nil {
		return "", nil, err
	}
	courier.Participant = d.bank.Sim.Name()
	order := bank.Order{
		TxID:   txid,
		Moves:  []bank.Move{{Account: alice, Amount: -10}, {Account: bob, Amount: 10}},
		Sim:    &courier,
		Expect: bank.MustCommit,
		Wait:   wait,
	}
	answered := make(chan bank.Entry, 1)
	go func() {
		e, err := d.bank.Submit(ctx, order)
		e.Err = errors.Join(e.Err, err)
		answered <- e
	}()
	return txid, answered, nil
}

func (d *demo) printOutcome(e bank.Entry) error {
	if e.Err != nil {
		return e.Err
	}
	d.out.Say("its client receives: %s", e.Result.Outcome)
	return nil
}

// killLeader kills the leader, waits until clients are served again, and brings the node back.
// It returns errTooLate if the transaction had already passed the gap.
func (d *demo) killLeader(ctx context.Context, txid string, tooLate func(*decreev1.Transaction) bool) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	leader, _, err := d.cluster.AwaitLeader(ctx, 0, nil)
	if err != nil {
		return err
	}
	d.out.Say("kill -9 %d (the leader, %s)", leader.PID(), leader.Name())
	if err := leader.Kill(); err != nil {
		return err
	}
	death := time.Now()
	t, err := d.cluster.Admin.Get(ctx, txid)
	if err != nil && !errors.Is(err, client.ErrNotFound) { // a node that answers may lag behind
		return err
	}
	first, err := d.bank.AwaitAnswer(ctx, death.Add(lateAnswer))
	if err != nil {
		return err
	}
	d.failovers = append(d.failovers, first.Sub(death))
	d.out.Say("a new leader responded to a client %s after the kill", first.Sub(death).Round(time.Millisecond))
	d.out.Say("restarting %s", leader.Name())
	if err := leader.Start(); err != nil {
		return err
	}
	if tooLate(t) {
		return fmt.Errorf("%w: %s was already %s", errTooLate, txid, t.GetState())
	}
	return nil
}
