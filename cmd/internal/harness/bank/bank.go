// Package bank is traffic whose result can be checked to the last coin: it moves money
// between accounts at several participants of a test cluster, keeps a ledger of what
// clients were told, and audits nodes and participants against that ledger.
//
// It owns the transfers, the ledger, the offices and the audit. An [Office] is a
// participant that keeps accounts: it knows what to ask decree for, and how to read the
// resource itself, behind decree's back. The cluster is reached only through
// transport/client, as a user would.
package bank

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/coordinator/linearizability"
)

// Bank is accounts at several participants of a cluster, and those who move money between
// them.
type Bank struct {
	Cluster  *testcluster.Cluster
	Offices  []Office                 // at least two
	Accounts int                      // in each office
	Hot      float64                  // the share of transfers, from 0 to 1, that use the first account of each SQL database
	Balance  int64                    // of each account at first
	Reserved []Account                // further accounts, which Transfer does not touch
	Sim      *testcluster.Participant // a simulated service that takes part in some transfers; nil for none
	Timeout  time.Duration            // of a call: how long a client waits for its outcome
	Ledger   *Ledger
	History  *linearizability.Recorder // of every call and its answer; nil keeps none

	id   string // the cluster's, under which participants know it; set by Open
	next int    // number of the next transfer; Run's, of which there is one at a time
}

// office finds one by its name; nil where it has none.
func (b *Bank) office(name string) Office {
	for _, o := range b.Offices {
		if o.Name() == name {
			return o
		}
	}
	return nil
}

// Account is the n-th of an office.
func (b *Bank) Account(office string, n int) Account {
	return Account{office, fmt.Sprintf("account-%02d", n)}
}

// Total is the money that there is.
func (b *Bank) Total() int64 {
	return int64(len(b.Offices)*b.Accounts+len(b.Reserved)) * b.Balance
}

// openAtOnce is how many accounts of each office one transaction opens: it bounds
// the work of a branch, and the locks that it holds.
const openAtOnce = 100

// Open registers all participants, waits until the cluster reaches them, and gives every
// account its first balance, by transactions over all offices.
func (b *Bank) Open(ctx context.Context) (err error) {
	if err := b.register(ctx); err != nil {
		return err
	}
	if b.id, err = b.Cluster.ID(ctx); err != nil {
		return err
	}
	for first := 0; first < b.Accounts; first += openAtOnce {
		o := Order{Expect: MustCommit, Opening: true}
		for _, office := range b.Offices {
			for n := first; n < min(first+openAtOnce, b.Accounts); n++ {
				o.Moves = append(o.Moves, Move{b.Account(office.Name(), n), b.Balance})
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
	for _, o := range b.Offices {
		if err := b.Cluster.Register(ctx, o.Registration()); err != nil {
			return err
		}
	}
	if b.Sim == nil {
		return nil
	}
	return b.Cluster.Register(ctx, b.Sim.Registration())
}

// ClusterID is the cluster's, under which participants know it.
func (b *Bank) ClusterID() string { return b.id }

// Unsettled names one thing that is still under way; it is empty where every node has
// finished everything and no participant holds anything prepared.
func (b *Bank) Unsettled(ctx context.Context) string {
	if open := b.Cluster.Unsettled(ctx); open != "" {
		return open
	}
	type participant interface {
		Name() string
		Prepared(ctx context.Context, cluster string) ([]Branch, error)
	}
	var all []participant
	for _, o := range b.Offices {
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

// AwaitSettled waits until nothing is under way, or ctx ends, and names what is then;
// nothing where all is settled. It tells waiting of what it waits for, each time it looks;
// nil is nobody.
func (b *Bank) AwaitSettled(ctx context.Context, waiting func(open string)) (open string) {
	err := testcluster.Await(ctx, "everything to be delivered", func(call context.Context) (bool, error) {
		// What a look finds that time cuts short says nothing of what is under way. A node
		// may tell that the time is over a moment before that is so here.
		now := b.Unsettled(call)
		if cut := testcluster.Ended(call) || strings.Contains(now, context.DeadlineExceeded.Error()); now == "" || !cut {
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

// AwaitAnswer waits until a client is answered after a moment, and tells when that was.
func (b *Bank) AwaitAnswer(ctx context.Context, after time.Time) (first time.Time, err error) {
	err = testcluster.Await(ctx, "an answer after the kill", func(context.Context) (found bool, err error) {
		first, found = b.Ledger.FirstAnswer(after)
		return found, nil
	})
	return first, err
}

// Evidence is what is known of a bank at rest: what clients were told, what every node
// tells, and what every participant holds.
type Evidence struct {
	Entries  []Entry
	Nodes    []NodeView
	Contents []Contents
	Prepared Findings // what participants still hold prepared
	Total    int64    // the money that there has to be
}

// NodeNames are those of the nodes that were read, for people.
func (e Evidence) NodeNames() string {
	var names []string
	for _, view := range e.Nodes {
		names = append(names, view.Node)
	}
	return strings.Join(names, ", ")
}

// Collect reads everything: every node, and every resource behind decree's back.
func (b *Bank) Collect(ctx context.Context) (Evidence, error) {
	e := Evidence{Entries: b.Ledger.Entries(), Total: b.Total()}
	for _, n := range b.Cluster.Nodes {
		view, err := readNode(ctx, b.Cluster, n)
		if err != nil {
			return e, fmt.Errorf("read %s: %w", n.Name(), err)
		}
		e.Nodes = append(e.Nodes, view)
	}
	for _, o := range b.Offices {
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
