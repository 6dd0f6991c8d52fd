// Package bank is a workload whose result can be checked exactly. It transfers money between
// accounts at several participants of a test cluster, records every response in a ledger, and
// audits the nodes and participants against that ledger.
//
// An [AccountStore] represents a participant that holds accounts. It builds the payloads for that
// participant and reads its data directly, bypassing decree. The package reaches the cluster only
// through transport/client, as a user would.
package bank

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/coordinator/linearizability"
)

// Bank holds accounts at several participants of a cluster and runs transfers between them.
type Bank struct {
	Cluster  *localcluster.Cluster
	Stores   []AccountStore            // at least two
	Accounts int                       // in each store
	Hot      float64                   // the share of transfers, from 0 to 1, that use the first account of each SQL database
	Balance  int64                     // the initial balance of each account
	Reserved []Account                 // further accounts, which Transfer does not touch
	Sim      *localcluster.Participant // a simulated service that takes part in some transfers; nil for none
	Timeout  time.Duration             // of a call: how long a client waits for its outcome
	Ledger   *Ledger
	History  *linearizability.Recorder // records every call and response; may be nil

	id   string // the cluster ID; set by Open
	next int    // the next transfer's number; owned by Run, which is not called concurrently
}

// store returns the account store with the given name, or nil.
func (b *Bank) store(name string) AccountStore {
	for _, o := range b.Stores {
		if o.Name() == name {
			return o
		}
	}
	return nil
}

// Account returns the n-th account of a store.
func (b *Bank) Account(store string, n int) Account {
	return Account{store, fmt.Sprintf("account-%02d", n)}
}

// Total returns the sum of all balances, which transfers must preserve.
func (b *Bank) Total() int64 {
	return int64(len(b.Stores)*b.Accounts+len(b.Reserved)) * b.Balance
}

// openAtOnce is the number of accounts that one transaction opens in each store. It bounds a
// branch's work and locks.
const openAtOnce = 100

// Open registers all participants and waits until the cluster reaches them. It then funds the
// accounts, using transactions that span all stores.
func (b *Bank) Open(ctx context.Context) (err error) {
	if err := b.register(ctx); err != nil {
		return err
	}
	if b.id, err = b.Cluster.ID(ctx); err != nil {
		return err
	}
	for first := 0; first < b.Accounts; first += openAtOnce {
		o := Order{Expect: MustCommit, Opening: true}
		for _, store := range b.Stores {
			for n := first; n < min(first+openAtOnce, b.Accounts); n++ {
				o.Moves = append(o.Moves, Move{b.Account(store.Name(), n), b.Balance})
			}
		}
		if first == 0 {
			for _, account := range b.Reserved {
				o.Moves = append(o.Moves, Move{account, b.Balance})
			}
		}
		e, err := b.Submit(ctx, o)
		if err == nil {
			err = e.Err
		}
		if err == nil {
			err = e.Result.Err()
		}
		if err != nil {
			return fmt.Errorf("open the accounts: %w", err)
		}
	}
	return nil
}

func (b *Bank) register(ctx context.Context) error {
	for _, o := range b.Stores {
		if err := b.Cluster.Register(ctx, o.Registration()); err != nil {
			return err
		}
	}
	if b.Sim == nil {
		return nil
	}
	return b.Cluster.Register(ctx, b.Sim.Registration())
}

// ClusterID returns the ID by which participants know the cluster.
func (b *Bank) ClusterID() string { return b.id }

// Unsettled describes one piece of unfinished work. It returns "" if every node has finished all
// transactions and no participant has a prepared branch.
func (b *Bank) Unsettled(ctx context.Context) string {
	if open := b.Cluster.Unsettled(ctx); open != "" {
		return open
	}
	type participant interface {
		Name() string
		Prepared(ctx context.Context, cluster string) ([]Branch, error)
	}
	var all []participant
	for _, o := range b.Stores {
		all = append(all, o)
	}
	if b.Sim != nil {
		all = append(all, &service{Participant: b.Sim})
	}
	for _, p := range all {
		switch held, err := p.Prepared(ctx, b.id); {
		case err != nil:
			return fmt.Sprintf("cannot list the prepared branches of %s: %v", p.Name(), err)
		case len(held) > 0:
			return fmt.Sprintf("%s holds %d prepared branches, such as %s", p.Name(), len(held), held[0])
		}
	}
	return ""
}

// AwaitSettled waits until all work is finished and returns "". If ctx ends first, it describes
// what is unfinished. If waiting is not nil, it receives that description after each poll.
func (b *Bank) AwaitSettled(ctx context.Context, waiting func(open string)) (open string) {
	err := localcluster.Await(ctx, "everything to be delivered", func(call context.Context) (bool, error) {
		// A poll that timed out says nothing about the remaining work. A node may report the
		// deadline slightly before it expires here.
		now := b.Unsettled(call)
		if cut := localcluster.Ended(call) || strings.Contains(now, context.DeadlineExceeded.Error()); now == "" || !cut {
			open = now
		}
		if open != "" && waiting != nil {
			waiting(open)
		}
		return now == "" && call.Err() == nil, nil
	})
	if err != nil && open == "" {
		return err.Error()
	}
	return open
}

// AwaitAnswer waits for the first response after the given time, and returns when it arrived.
func (b *Bank) AwaitAnswer(ctx context.Context, after time.Time) (first time.Time, err error) {
	err = localcluster.Await(ctx, "an answer after the kill", func(context.Context) (found bool, err error) {
		first, found = b.Ledger.FirstAnswer(after)
		return found, nil
	})
	return first, err
}

// Evidence is the state of an idle bank: the responses to clients, each node's transactions, and
// each participant's data.
type Evidence struct {
	Entries  []Entry
	Nodes    []NodeView
	Contents []Contents
	Prepared Findings // what participants still hold prepared
	Total    int64    // the expected sum of all balances
}

// NodeNames returns the names of the nodes that were read, for display.
func (e Evidence) NodeNames() string {
	var names []string
	for _, view := range e.Nodes {
		names = append(names, view.Node)
	}
	return strings.Join(names, ", ")
}

// Collect reads every node, and reads every participant directly, bypassing decree.
func (b *Bank) Collect(ctx context.Context) (Evidence, error) {
	e := Evidence{Entries: b.Ledger.Entries(), Total: b.Total()}
	for _, n := range b.Cluster.Nodes {
		view, err := readNode(ctx, b.Cluster, n)
		if err != nil {
			return e, fmt.Errorf("read %s: %w", n.Name(), err)
		}
		e.Nodes = append(e.Nodes, view)
	}
	for _, o := range b.Stores {
		held, err := o.Prepared(ctx, b.id)
		e.Prepared.Add(auditPrepared(o.Name(), held, err))
		contents, err := o.Read(ctx, b.id)
		if err != nil {
			return e, fmt.Errorf("read %s: %w", o.Name(), err)
		}
		e.Contents = append(e.Contents, contents)
	}
	if b.Sim != nil {
		contents, err := b.readSim(ctx, e.Entries)
		if err != nil {
			return e, err
		}
		e.Contents = append(e.Contents, contents)
	}
	return e, nil
}
