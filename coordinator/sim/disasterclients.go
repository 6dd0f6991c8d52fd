package sim

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/coordinator/node"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file has the clients and the audit of a world with disasters. The audit never reads the log: it compares the
// ledgers' data with what the clients received.

// clientSkew is how far the clients' clocks are off.
const clientSkew = 200 * time.Millisecond

// payment is a deposit at one or both ledgers. No balance can make it fail, so a second run would take effect.
type payment struct {
	*bankTransfer
	n         int                 // its index in bank.transfers
	block     coordinator.Opening // has External if the application runs the branches itself
	committed bool                // guarded by World.mu: a client received a commit
}

func (p *payment) String() string {
	return fmt.Sprintf("payment %d (key %q, block: %t)", p.n, p.Key, p.block.External != nil)
}

func (w *World) newPayment(keyed bool, ledgers ...string) *payment {
	p := &payment{bankTransfer: new(bankTransfer), n: len(w.payments)}
	if keyed {
		p.Key, p.Owner = fmt.Sprint("payment-", p.n), []txn.Owner{{}, txn.OwnerOf("ann")}[w.rng.IntN(2)]
	} else {
		p.ID = w.newID()
		binary.BigEndian.PutUint64(p.ID[:], uint64(time.Now().Add(between(w.rng, -clientSkew, clientSkew)).UnixMilli())<<16|0x7000)
	}
	account := w.rng.IntN(accounts)
	for _, name := range ledgers {
		p.Branches = append(p.Branches, txn.NewBranch(name, posting{p.n, account, 1}.payload()))
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.payments, w.bank.transfers = append(w.payments, p), append(w.bank.transfers, p.bankTransfer)
	return p
}

// startPayments starts a burst of payments. In half of the bursts, some are blocks or use only one ledger.
func (w *World) startPayments() {
	mixed := w.rng.IntN(2) == 0
	for range 3 + w.rng.IntN(8) {
		ledgers := ledgerNames
		if mixed && w.rng.IntN(3) == 0 {
			ledgers = []string{w.anyLedger()}
		}
		p := w.newPayment(w.rng.IntN(3) > 0, ledgers...)
		if leader := w.leader(); leader != nil && mixed && w.rng.IntN(2) == 0 {
			p.block = coordinator.Opening{ID: p.ID, Key: p.Key, Secret: blockSecret, External: ledgers, Timeout: time.Second}
			if template, err := leader.node.Coordinator.Template(ledgers, participants.BranchOptions{}); err == nil && p.Key == "" {
				p.block.StartedFrom = template.ID
			}
		}
		w.startClient(w.shortDelay()/2, p.ID, func(c *client) { c.pay(p) })
	}
}

func (w *World) anyLedger() string { return ledgerNames[w.rng.IntN(len(ledgerNames))] }

// pay sends a payment until it gets an answer or a refusal, or gives up.
func (c *client) pay(p *payment) {
	c.askAbout(p, func(ctx context.Context, n *node.Node) (coordinator.Result, error) {
		if p.block.External != nil {
			return c.payInBlock(coordinator.As(ctx, coordinator.Caller{Owner: p.Owner}), n.Coordinator, p)
		}
		s := p.Submission
		s.Branches, s.Timeout, s.Wait = slices.Clone(s.Branches), time.Second, coordinator.Wait(c.rng.IntN(2))
		return n.Coordinator.Submit(ctx, s)
	})
}

func (c *client) payInBlock(ctx context.Context, at *coordinator.Coordinator, p *payment) (coordinator.Result, error) {
	o, seal := p.block, txn.Prepare{ID: p.ID}
	if o.Key != "" {
		o.Secret = fmt.Sprint(blockSecret, c.rng.Uint32())
	}
	if o.StartedFrom == "" {
		r, err := at.Open(ctx, o)
		if err != nil || r.Transaction.State.Decided() {
			return r, err
		}
		seal.ID = r.Transaction.ID
	}
	for i, b := range p.Branches {
		time.Sleep(between(c.rng, 0, 2*time.Millisecond))
		// Each attempt may touch another row, so the locks of a forgotten attempt do not stop it.
		branch := participants.Branch{TxID: seal.ID, Number: i + 1, Payload: posting{p.n, c.rng.IntN(accounts), 1}.payload()}
		if !c.bank.ledgers[b.Participant].prepareBlock(ctx, branch) {
			return at.Abort(ctx, seal.ID, "a row is locked", coordinator.WaitDecision)
		}
		seal.Votes = append(seal.Votes, txn.BranchVote{Branch: i + 1, Vote: txn.VoteCommit})
	}
	if o.StartedFrom != "" {
		if err := at.Start(ctx, o); err != nil {
			return coordinator.Result{}, err
		}
	}
	return at.Seal(ctx, seal, coordinator.WaitDecision)
}

// ask retries a call until it gets an outcome or a refusal, or gives up. id is zero for a call with a key.
func (c *client) ask(id txn.TxID, call nodeCall) (outcome txn.Decision) {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	for ; ctx.Err() == nil; c.pause(ctx) {
		r, _, err := c.callLeader(ctx, call)
		var forgotten txn.ForgottenRunError
		var busy *coordinator.BusyError
		is := func(target error) bool { return errors.Is(err, target) }
		switch {
		case err == nil:
			if batch, ok := r.Transaction.Batch(); ok {
				c.noteOutcome(batch, r.Decision())
			}
			return c.noteOutcome(r.Transaction.ID, r.Decision())
		case is(coordinator.ErrAborted):
			return c.noteOutcome(id, txn.Abort)
		case is(coordinator.ErrCommitted):
			return c.noteOutcome(id, txn.Commit)
		case errors.As(err, &forgotten) && forgotten.Committed:
			c.countDisasterEvent(keyAdopted)
			return c.noteOutcome(forgotten.ID, txn.Commit)
		case errors.As(err, &forgotten):
			c.countDisasterEvent(keyHeld)
			return txn.Undecided
		case is(txn.ErrLost), is(txn.ErrKeysLost), is(txn.ErrKeyOutcomeLost), is(txn.ErrExpired):
			return txn.Undecided
		case is(coordinator.ErrOutcomeUnknown), is(coordinator.ErrNotLeader), is(coordinator.ErrKeyInProgress), is(txn.ErrKeyHeld), errors.As(err, &busy):
		default:
			c.violation("client %d received an unexpected error for %s: %v", c.n, id, err)
			return txn.Undecided
		}
	}
	return txn.Undecided
}

// askAbout is ask for a payment. Once that has committed, not even another run of its key may be reported as aborted.
func (c *client) askAbout(p *payment, call nodeCall) {
	c.mu.Lock()
	committed := p.committed || len(c.allRunsOf(p)) > 0
	c.mu.Unlock()
	switch outcome := c.ask(p.ID, call); {
	case outcome == txn.Abort && committed && !c.mayBeAborted(p):
		c.violation("%s has committed, but was reported as aborted", p)
	case outcome == txn.Commit:
		c.mu.Lock()
		defer c.mu.Unlock()
		if !p.committed {
			c.logLocked("payment %d is reported as committed", p.n)
		}
		p.committed = true
	}
}

// noteOutcome records what a client received about a txid, and returns it.
func (w *World) noteOutcome(id txn.TxID, d txn.Decision) txn.Decision {
	if d == txn.Undecided || id == (txn.TxID{}) {
		return d
	}
	w.mu.Lock()
	before := w.outcomes[id]
	w.outcomes[id] = d
	w.mu.Unlock()
	if before != txn.Undecided && before != d && !w.isForced(id) {
		w.violation("the outcome of %s was reported as %s, and then as %s", id, before, d)
	}
	return d
}

// runsOf returns the txids under which a payment has taken effect at a ledger. mu is held.
func (w *World) runsOf(p *payment, ledger string) (ids []txn.TxID) {
	for _, r := range w.bank.ledgers[ledger].wal {
		for _, u := range r.updates {
			if u.transfer == p.n && r.status == participants.StatusCommitted {
				ids = append(ids, u.txid)
			}
		}
	}
	return ids
}

// allRunsOf is runsOf for all of a payment's ledgers. mu is held.
func (w *World) allRunsOf(p *payment) (ids []txn.TxID) {
	for _, b := range p.Branches {
		ids = append(ids, w.runsOf(p, b.Participant)...)
	}
	return ids
}

// isAbandoned reports whether an operator has accepted that a payment may be forgotten.
func (w *World) isAbandoned(p *payment) bool {
	return w.abandoned.Load() && int64(p.n) >= w.settled.Load()
}

// mayBeAborted reports whether an operator has abandoned a payment, or has forced the abort of its commit.
func (w *World) mayBeAborted(p *payment) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.isAbandoned(p) || slices.ContainsFunc(w.allRunsOf(p), func(id txn.TxID) bool { return w.forced[id] })
}

// startRetries sends some payments again within a period, inquires about their keys and txids, and tries to abort some.
func (w *World) startRetries(payments []*payment, within time.Duration) {
	for _, p := range payments {
		w.startClient(between(w.rng, 0, within), p.ID, func(c *client) { c.pay(p) })
		w.startClient(between(w.rng, 0, within), p.ID, func(c *client) {
			c.askAbout(p, func(ctx context.Context, n *node.Node) (coordinator.Result, error) {
				if p.Key != "" {
					return n.Coordinator.InquireKey(ctx, p.Owner, p.Key)
				}
				return n.Coordinator.Inquire(ctx, p.ID)
			})
		})
		if w.rng.IntN(4) == 0 {
			w.startClient(between(w.rng, 0, within), p.ID, func(c *client) { c.cancelCommit(p) })
		}
	}
}

// cancelCommit asks for the abort of a payment that has taken effect somewhere.
func (c *client) cancelCommit(p *payment) {
	c.mu.Lock()
	proven := len(c.allRunsOf(p)) > 0
	c.mu.Unlock()
	if !proven {
		return
	}
	c.askAbout(p, func(ctx context.Context, n *node.Node) (coordinator.Result, error) {
		if p.Key != "" {
			return n.Coordinator.AbortKey(ctx, p.Owner, p.Key, "gave up", coordinator.WaitDecision)
		}
		return n.Coordinator.Abort(ctx, p.ID, "gave up", coordinator.WaitDecision)
	})
}

// inquireAboutRows inquires about every txid that has a marker row. A settled cluster must know each commit.
func (w *World) inquireAboutRows() {
	committed := map[txn.TxID]bool{}
	w.mu.Lock()
	for _, l := range w.bank.ledgers {
		for m := range l.markers {
			if !m.txid.IsBatch() {
				committed[m.txid] = committed[m.txid] || l.status(m) == participants.StatusCommitted
			}
		}
	}
	w.mu.Unlock()
	for id, want := range committed {
		w.startClient(0, id, func(c *client) {
			got := c.ask(id, func(ctx context.Context, n *node.Node) (coordinator.Result, error) {
				return n.Coordinator.Inquire(ctx, id)
			})
			if want && got != txn.Commit && !c.isForced(id) {
				c.violation("%s has a committed row, but an inquiry returned %s", id, got)
			}
		})
	}
	w.clients.Wait()
}

// auditPayments checks that each payment took effect once at all its ledgers or at none, in line with its clients' responses.
func (w *World) auditPayments() {
	var problems []string
	w.mu.Lock()
	for _, p := range w.payments {
		first, last := w.runsOf(p, p.Branches[0].Participant), w.runsOf(p, p.Branches[len(p.Branches)-1].Participant)
		switch {
		case w.isAbandoned(p):
		case len(first) > 1 || len(last) > 1 || len(first) == 1 && len(last) == 1 && first[0] != last[0]:
			problems = append(problems, fmt.Sprintf("%s was repeated: %v", p, w.allRunsOf(p)))
		case slices.ContainsFunc(w.allRunsOf(p), func(id txn.TxID) bool { return w.forced[id] }):
		case !slices.Equal(first, last):
			problems = append(problems, fmt.Sprintf("%s took effect as %v at one ledger, and as %v at the other", p, first, last))
		case len(first) == 0 && p.committed:
			problems = append(problems, fmt.Sprintf("%s was reported as committed, but was undone", p))
		case len(first) == 1 && w.outcomes[first[0]] == txn.Abort:
			problems = append(problems, fmt.Sprintf("%s took effect as %s, which was reported as aborted", p, first[0]))
		}
	}
	w.mu.Unlock()
	for _, problem := range problems {
		w.violation("%s", problem)
	}
}
