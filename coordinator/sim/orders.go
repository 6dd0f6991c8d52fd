package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/coordinator/linearizability"
	"github.com/decree-tx/decree/coordinator/node"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// order is what clients ask for under a key (rule R11). For the history it is one register, as a
// txid is, which a run that may be followed by another leaves undecided.
type order struct {
	owner    txn.Owner
	key      string
	contents []content
	answer   txn.TxID // guarded by World.mu: the run that was told for good
	aborted  bool     // guarded by World.mu: an abort or inquiry by key reported it as aborted
}

func (o *order) String() string { return fmt.Sprintf("%s of %q", o.key, o.owner) }

// errAgain is an abort that says nothing for good of its order.
var errAgain = errors.New("the order can be retried")

// startOrder has something asked for under a key in a while: by one client or by several, at any
// nodes, now and then with another content or by two owners; and a client may meddle with a run,
// or give up on the order.
func (w *World) startOrder(in time.Duration) {
	w.nextOrder++
	o := &order{key: fmt.Sprint("order-", w.nextOrder), contents: []content{w.newContent(orderMark)}}
	orders := []*order{o}
	switch w.rng.IntN(10) {
	case 0:
		o.contents = append(o.contents, w.newContent(orderMark))
	case 1:
		o.owner = txn.OwnerOf("bob") // without an owner it would share the key with ann
		orders = append(orders, &order{owner: txn.OwnerOf("ann"), key: o.key, contents: []content{w.newContent(orderMark)}})
	case 2, 3:
		w.client(in+w.shortDelay(), txn.TxID{}, func(c *client) { c.meddle(o) })
	}
	if w.rng.IntN(3) == 0 { // before the order arrives, during a run, or between two runs
		w.client(max(0, in+between(w.rng, -20*time.Millisecond, 20*time.Millisecond)+w.shortDelay()), txn.TxID{}, func(c *client) { c.giveUp(o) })
	}
	w.mu.Lock()
	w.orders = append(w.orders, orders...)
	w.mu.Unlock()
	for _, o := range orders {
		for n := range len(o.contents) + w.rng.IntN(3) {
			what := o.contents[n%len(o.contents)]
			w.client(in+time.Duration(n)*w.shortDelay(), txn.TxID{}, func(c *client) { c.order(o, what) })
		}
	}
}

// order asks until there is an answer, or the client has had enough. Some ask again later.
func (c *client) order(o *order, what content) {
	s := coordinator.Submission{Key: o.key, Owner: o.owner, Branches: what.branches, Timeout: c.timeout(), Wait: coordinator.Wait(c.rng.IntN(2))}
	submit := func(ctx context.Context, n *node.Node) (coordinator.Result, error) {
		if !n.Machine.HoldsResults() {
			return coordinator.Result{}, coordinator.ErrNotLeader // the API refuses it
		}
		r, err := n.Coordinator.Submit(ctx, s)
		switch {
		case errors.Is(err, txn.ErrKeyHeld):
			err = coordinator.ErrOutcomeUnknown // in the API's words
		case err == nil && r.Transaction.NextRun(what.fingerprint()) == nil:
			err = errAgain
		case err == nil:
			c.checkAnswer(o, what, r.Transaction)
		}
		return r, err
	}
	for range 1 + c.rng.IntN(3) {
		c.countAnswer(c.run(o.String(), linearizability.Run, submit))
		time.Sleep(between(c.rng, 0, 400*time.Millisecond))
	}
}

// checkAnswer holds that whatever is told for good is told of one run, and with its results.
func (c *client) checkAnswer(o *order, what content, tx *txn.Transaction) {
	c.mu.Lock()
	before := o.answer
	o.answer = tx.ID
	c.mu.Unlock()
	if before != (txn.TxID{}) && before != tx.ID {
		c.violation("client %d received %s as %s by transaction %s, but an earlier response named %s", c.n, o, tx.Decision(), tx.ID, before)
	}
	if tx.Fingerprint != what.fingerprint() && !tx.AbortsKey() {
		c.violation("client %d submitted %s, but received the outcome of different content in %s", c.n, o, tx.ID)
	}
	c.checkResults(tx)
}

// checkResults holds that a commit has the results of its own branches.
func (w *World) checkResults(tx *txn.Transaction) {
	for i, b := range tx.Branches {
		if want := resultOf(b.Participant, w.branch(tx.ID, i+1)); tx.Decision() == txn.Commit && string(tx.Result(i+1)) != want {
			w.violation("%s returned %q in %s, but clients received %q", b.Participant, want, tx.ID, tx.Result(i+1))
		}
	}
}

// resultOf is what a branch of an order answers, whoever has it prepared.
func resultOf(participant string, b participants.Branch) string {
	return participant + " has run " + b.Name()
}

// isOrder tells a branch of an order by its payload.
func isOrder(b participants.Branch) bool { return strings.HasPrefix(string(b.Payload), orderMark) }

const orderMark = "order"

// meddle aborts a run, or asks for its outcome, by its txid.
func (c *client) meddle(o *order) {
	ctx, cancel := c.context()
	defer cancel()
	c.ask(ctx, func(ctx context.Context, n *node.Node) (coordinator.Result, error) {
		tx, known := n.Machine.LastRun(o.owner, o.key)
		switch {
		case !known:
			return coordinator.Result{}, coordinator.ErrNotLeader // and looks again
		case c.rng.IntN(2) == 0:
			return n.Coordinator.Inquire(ctx, tx.ID)
		default:
			return n.Coordinator.Abort(ctx, tx.ID, "changed my mind", coordinator.WaitDecision)
		}
	})
}

// giveUp aborts an order, or asks for its outcome, by its key.
func (c *client) giveUp(o *order) {
	kind, wait := linearizability.Abort, coordinator.Wait(c.rng.IntN(2))
	if c.rng.IntN(3) == 0 {
		kind = linearizability.Inquire
	}
	told := c.run(o.String(), kind, func(ctx context.Context, n *node.Node) (coordinator.Result, error) {
		switch {
		case !n.Machine.HoldsAbortedKeys():
			return coordinator.Result{}, coordinator.ErrNotLeader // the API rejects it
		case kind == linearizability.Inquire:
			return n.Coordinator.InquireKey(ctx, o.owner, o.key)
		default:
			return n.Coordinator.AbortKey(ctx, o.owner, o.key, "gave up", wait)
		}
	})
	c.mu.Lock()
	defer c.mu.Unlock()
	o.aborted = told == linearizability.Aborted
}

// scriptRun draws a participant's answer to a run when it first hears of it: nobody knows the
// txid before.
func (w *World) scriptRun(participant string, b participants.Branch) {
	k := effect{participant, b.TxID, b.Number}
	w.mu.Lock()
	known := w.scripted[k]
	w.scripted[k] = true
	w.mu.Unlock()
	if known {
		return
	}
	rng := rand.New(rand.NewPCG(w.plan.Seed, uint64(b.TxID.Time())+uint64(b.Number)))
	a := answerToPrepare(rng)
	if a.Vote.Kind == txn.VoteAbort && rng.IntN(4) > 0 {
		a.Vote = participants.Conflict("a row is locked")
	}
	w.fakes[participant].Script(participanttest.Prepare, b.TxID, a)
}

// auditOrder holds that of all runs of an order one committed at most, that it has the effects
// of one, and that all nodes say the same of them.
func (w *World) auditOrder(o *order, procs []*process) {
	runs, _, _ := procs[0].node.Machine.List(fsm.Query{Key: o.key, Limit: 1000})
	var committed *txn.Transaction
	for _, run := range runs {
		if run.Owner != o.owner {
			continue
		}
		w.Runs++
		w.auditTransaction(run.ID, o.contents, w.compareNodes(run.ID, procs))
		if run.Decision() != txn.Commit {
			continue
		}
		if committed != nil {
			w.violation("%s is committed twice, by %s and by %s", o, committed.ID, run.ID)
		}
		committed = run
		w.checkResults(run)
	}
	for _, c := range o.contents {
		for i, b := range c.branches {
			want := 0
			if committed != nil && !o.aborted && committed.Fingerprint == c.fingerprint() && committed.Branches[i].Vote != txn.VoteReadOnly {
				want = 1
			}
			if n := w.effectsOf(b); n != want {
				w.violation("%s took effect %d times at %s, expected %d: %v", o, n, b.Participant, want, describe(committed))
			}
		}
	}
}

// effectsOf counts the effects of a payload, which no other transaction has, whatever the txid.
func (w *World) effectsOf(b txn.Branch) (n int) {
	for k, payload := range w.effects {
		if k.participant == b.Participant && payload == string(b.Payload) {
			n++
		}
	}
	return n
}
