package sim

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/coordinator/linearizability"
	"github.com/decree-tx/decree/coordinator/node"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// content is the work that a client submits under a txid or key.
type content struct {
	branches    []txn.Branch
	interactive bool
}

func (c content) fingerprint() txn.Fingerprint {
	return txn.ContentFingerprint(c.interactive, c.branches)
}

// client is a simulated caller with its own goroutine. It makes one call at a time.
type client struct {
	*World
	n   int // its number in the history
	rng *rand.Rand
}

// refused marks a call that certainly did not commit anything; see refusedAsAborts.
const refused = "refused"

// startClients starts a transaction after a delay, from one client or from two that race. It draws all random
// values now, so that the seed determines them.
func (w *World) startClients(in time.Duration) {
	w.mu.Lock()
	count := w.clientCount
	w.mu.Unlock()
	if count >= maxClients {
		return
	}
	id, c, kind := w.newID(), w.newContent("x"), w.rng.IntN(25)
	c.interactive = kind >= 15
	if kind >= 20 {
		w.startBlock(in, id, c)
		return
	}
	w.script(id, c)
	switch kind {
	case 0: // the same request twice
		w.startClient(in, id, func(c1 *client) { c1.submit(id, c) })
		w.startClient(in+w.shortDelay(), id, func(c2 *client) { c2.submit(id, c) })
	case 1: // two contents under one txid
		other := w.newContent("y")
		w.script(id, other)
		w.startClient(in, id, func(c1 *client) { c1.submit(id, c) })
		w.startClient(in+w.shortDelay(), id, func(c2 *client) { c2.submit(id, other) })
	case 2, 3: // a second client aborts it
		w.startClient(in, id, func(c1 *client) { c1.submit(id, c) })
		w.startClient(in+w.shortDelay(), id, func(c2 *client) { c2.abort(id) })
	case 4, 5: // a second client inquires about it
		w.startClient(in, id, func(c1 *client) { c1.submit(id, c) })
		w.startClient(in+w.shortDelay()-5*time.Millisecond, id, func(c2 *client) { c2.inquire(id) })
	case 15, 16, 17, 18, 19:
		w.startClient(in, id, func(c1 *client) { c1.runInteractive(id, c) })
	default:
		w.startClient(in, id, func(c1 *client) { c1.submit(id, c) })
	}
}

// shortDelay returns a random delay of up to about the duration of a transaction.
func (w *World) shortDelay() time.Duration { return between(w.rng, 0, 40*time.Millisecond) }

// startClient runs a new client after a delay.
func (w *World) startClient(in time.Duration, id txn.TxID, run func(*client)) {
	w.nextClient++
	c := &client{World: w, n: w.nextClient, rng: rand.New(rand.NewPCG(w.rng.Uint64(), 0))}
	w.mu.Lock()
	w.clientCount++
	w.mu.Unlock()
	w.clients.Go(func() {
		time.Sleep(max(in, 0))
		c.count(id, 1)
		run(c)
		c.count(id, -1)
		w.mu.Lock()
		w.clientCount--
		w.mu.Unlock()
	})
}

func (c *client) count(id txn.TxID, n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.waitingClients[id] += n; c.waitingClients[id] == 0 {
		delete(c.waitingClients, id)
	}
}

// newID returns a UUIDv7 whose time is at most a minute ahead of cluster time. The cluster rejects a txid that
// is more than five minutes ahead (R11).
func (w *World) newID() txn.TxID {
	at := txn.Time(time.Now().UnixNano())
	for _, proc := range w.running() {
		if now := proc.node.Machine.Cluster().Now; now > 0 {
			at = min(at, now)
		}
	}
	at = at.Add(between(w.rng, -time.Minute, time.Minute)) // clients' clocks differ
	var id txn.TxID
	binary.BigEndian.PutUint64(id[:8], uint64(at)/uint64(time.Millisecond)<<16|0x7000|w.rng.Uint64N(1<<12))
	binary.BigEndian.PutUint64(id[8:], w.rng.Uint64()>>2|1<<63)
	return id
}

// newContent returns one to three random branches at different participants.
func (w *World) newContent(prefix string) content {
	var c content
	for _, n := range w.rng.Perm(len(participantNames))[:1+w.rng.IntN(3)] {
		c.branches = append(c.branches, txn.NewBranch(participantNames[n], []byte(fmt.Sprintf("%s%d", prefix, w.rng.Uint32()))))
	}
	return c
}

// script records a content for the audit, and chooses the participants' responses to it.
func (w *World) script(id txn.TxID, c content) {
	w.mu.Lock()
	w.contents[id] = append(w.contents[id], c)
	w.mu.Unlock()
	for _, b := range c.branches {
		f := w.fakes[b.Participant]
		f.Script(participanttest.Prepare, id, answerToPrepare(w.rng))
		for _, op := range []participanttest.Op{participanttest.Commit, participanttest.Abort} {
			for range w.rng.IntN(3) {
				f.Script(op, id, w.answerToDecision())
			}
		}
	}
}

// errLost is returned by a call that may have taken effect.
var errLost = errors.New("the response was lost")

func answerToPrepare(rng *rand.Rand) (a participanttest.Answer) {
	a.Delay = between(rng, 0, 6*time.Millisecond)
	switch rng.IntN(40) {
	case 0, 1:
		a.Vote = participants.No("out of stock")
	case 2, 3, 4:
		a.Vote = participants.ReadOnly()
	case 5, 6:
		a.Err = errLost
	case 7:
		a.Fate = participanttest.Dropped
	case 8, 9: // the call fails at once, but the prepare arrives later, perhaps after the abort
		a.Fate, a.Err, a.Delay = participanttest.Belated, errLost, between(rng, 0, 500*time.Millisecond)
	case 10: // likewise, but the call blocks until it times out
		a.Fate, a.Delay = participanttest.Belated, between(rng, 0, 700*time.Millisecond)
	case 11, 12, 13:
		a.Delay = between(rng, 20*time.Millisecond, 300*time.Millisecond)
	}
	return a
}

func (w *World) answerToDecision() (a participanttest.Answer) {
	a.Delay = between(w.rng, 0, 6*time.Millisecond)
	switch w.rng.IntN(12) {
	case 0:
		a.Err = errLost
	case 1:
		a.Fate = participanttest.Dropped
	case 2:
		a.Fate, a.Err, a.Delay = participanttest.Belated, errLost, between(w.rng, 0, 300*time.Millisecond)
	case 3:
		a.Delay = between(w.rng, 20*time.Millisecond, 150*time.Millisecond)
	}
	return a
}

// context limits the client's total wait. It usually outlasts a failover, but is sometimes too short for a
// decision.
func (c *client) context() (context.Context, context.CancelFunc) {
	if c.plan.calmAndHot() {
		return context.WithTimeout(context.Background(), calmTimeout)
	}
	d := between(c.rng, time.Second, 4*time.Second)
	if c.rng.IntN(8) == 0 {
		d = between(c.rng, time.Millisecond, 30*time.Millisecond)
	}
	return context.WithTimeout(context.Background(), d)
}

func (c *client) timeout() time.Duration {
	if c.plan.calmAndHot() {
		return calmTimeout
	}
	if c.rng.IntN(5) == 0 {
		return between(c.rng, 5*time.Millisecond, 100*time.Millisecond)
	}
	return between(c.rng, 500*time.Millisecond, 3*time.Second)
}

// submit runs a one-shot transaction as the SDK does: it retries with the same txid until it knows the outcome
// or gives up. Some clients submit it again later.
func (c *client) submit(id txn.TxID, what content) {
	s := coordinator.Submission{ID: id, Branches: what.branches, Timeout: c.timeout(), Wait: coordinator.Wait(c.rng.IntN(2))}
	submit := func(ctx context.Context, n *node.Node) (coordinator.Result, error) {
		return n.Coordinator.Submit(ctx, s)
	}
	c.countAnswer(c.run(id.String(), linearizability.Run, submit))
	if c.rng.IntN(4) == 0 {
		time.Sleep(between(c.rng, 0, 400*time.Millisecond))
		c.run(id.String(), linearizability.Run, submit)
	}
}

// nodeCall is a call to one node's coordinator.
type nodeCall func(context.Context, *node.Node) (coordinator.Result, error)

// run retries a call until it returns an outcome or the client gives up. It records each attempt in the history
// under register, which is a txid or the name of a keyed request.
func (c *client) run(register string, kind linearizability.Kind, call nodeCall) linearizability.Answer {
	ctx, cancel := c.context()
	defer cancel()
	mayCommit := kind == linearizability.Run
	for {
		end := c.recorder.Begin(c.n, kind, register)
		r, where, err := c.callLeader(ctx, call)
		switch {
		case err == nil:
			a := answer(r.Decision())
			end(a, where, "")
			if a == linearizability.Committed {
				c.noteReported(r.Transaction.ID)
			}
			if mayCommit {
				c.checkDelivered(r)
			}
			return a
		case errors.Is(err, errRetryable):
			end(linearizability.Undecided, where, err.Error())
			return linearizability.Undecided
		case mayCommit && errors.Is(err, coordinator.ErrAborted):
			end(linearizability.Aborted, where, err.Error())
			return linearizability.Aborted
		case !mayCommit && errors.Is(err, coordinator.ErrCommitted):
			end(linearizability.Committed, where, "")
			return linearizability.Committed
		case errors.Is(err, coordinator.ErrOutcomeUnknown):
			end(linearizability.Unknown, where, err.Error())
			if ctx.Err() != nil || mayCommit && c.rng.IntN(10) == 0 {
				return linearizability.Unknown
			}
		case errors.Is(err, coordinator.ErrNotLeader),
			mayCommit && (errors.Is(err, txn.ErrContentMismatch) || errors.Is(err, txn.ErrKeyReused) || errors.Is(err, txn.ErrSealed)):
			end(linearizability.Unknown, where, refused)
			return refused
		default:
			end(linearizability.Unknown, where, err.Error())
			c.violation("client %d, %s of %s at %s: %v", c.n, kind, register, where, err)
			return linearizability.Unknown
		}
		c.pause(ctx)
	}
}

// callLeader tries nodes, usually the leader, until one accepts the call. ErrNotLeader means that the call had
// no effect. Some clients stop when a leader that was just deposed returns it, so the transaction may never
// run.
func (c *client) callLeader(ctx context.Context, call nodeCall) (coordinator.Result, string, error) {
	for {
		n, where := c.pick()
		err := coordinator.ErrNotLeader
		var r coordinator.Result
		if n != nil {
			led := n.Coordinator.Leads()
			if r, err = call(ctx, n); awaitsDatabase(err) {
				err = fmt.Errorf("%w: %v", coordinator.ErrNotLeader, err) // Either means that nothing was written.
			}
			if led && errors.Is(err, coordinator.ErrNotLeader) && c.rng.IntN(2) == 0 {
				return r, where, err
			}
		}
		if !errors.Is(err, coordinator.ErrNotLeader) || ctx.Err() != nil {
			return r, where, err
		}
		c.pause(ctx)
	}
}

// awaitsDatabase reports whether a request was refused because a database has been unread since a full restart.
func awaitsDatabase(err error) bool {
	busy, ok := errors.AsType[*coordinator.BusyError](err)
	return ok && strings.Contains(busy.What, "has not been read since the cluster restarted")
}

func (c *client) pick() (*node.Node, string) {
	procs := c.running()
	if len(procs) == 0 {
		return nil, ""
	}
	proc := procs[c.rng.IntN(len(procs))]
	if leader := c.leader(); leader != nil && c.rng.IntN(8) > 0 {
		proc = leader
	}
	return proc.node, proc.member.id
}

func (c *client) pause(ctx context.Context) {
	async.Sleep(ctx, between(c.rng, 5*time.Millisecond, 40*time.Millisecond))
}

func answer(d txn.Decision) linearizability.Answer {
	switch d {
	case txn.Commit:
		return linearizability.Committed
	case txn.Abort:
		return linearizability.Aborted
	default:
		return linearizability.Undecided
	}
}

// checkDelivered checks that a result marked as delivered is true: every branch has carried out the decision.
func (c *client) checkDelivered(r coordinator.Result) {
	if !r.Delivered {
		return
	}
	for i, b := range r.Transaction.Branches {
		if b.Vote == txn.VoteReadOnly {
			continue
		}
		s := c.stateOf(b.Participant, r.Transaction.ID, i+1)
		if s == participants.StatusPrepared || r.Decision() == txn.Commit && s != participants.StatusCommitted {
			c.violation("client %d received %s as delivered (%s), but %s has it as %s", c.n, r.Transaction.ID, r.Decision(), b.Participant, s)
		}
	}
}

// stateOf returns a participant's status for a branch.
func (w *World) stateOf(participant string, id txn.TxID, number int) participants.Status {
	if w.fakes[participant] == nil {
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.plan.Batches {
			return w.bank.ledgers[participant].status(marker{id, number})
		}
		return w.xa[id][participant].state
	}
	return w.fakes[participant].State(w.branch(id, number))
}

func (w *World) branch(id txn.TxID, number int) participants.Branch {
	return participants.Branch{Cluster: w.cluster, TxID: id, Number: number}
}

// runInteractive runs an interactive transaction, sometimes with an external branch. It may abort the
// transaction or abandon it instead of committing.
func (c *client) runInteractive(id txn.TxID, what content) {
	ctx, cancel := c.context()
	defer cancel()
	external := c.rng.IntN(2) == 0
	abandons, aborts := c.rng.IntN(8) == 0, c.rng.IntN(10) == 0
	timeout := c.timeout()

	end := c.recorder.Begin(c.n, linearizability.Run, id.String())
	step := func(call func(*node.Node) error) bool {
		for {
			_, where, err := c.callLeader(ctx, func(_ context.Context, n *node.Node) (coordinator.Result, error) {
				return coordinator.Result{}, call(n)
			})
			switch {
			case err == nil:
				return true
			case errors.Is(err, coordinator.ErrOutcomeUnknown) && ctx.Err() == nil:
				c.pause(ctx)
			case errors.Is(err, coordinator.ErrOutcomeUnknown), errors.Is(err, coordinator.ErrNotLeader),
				errors.Is(err, coordinator.ErrAborted), errors.Is(err, txn.ErrSealed):
				return false
			default:
				c.violation("client %d received an unexpected error for %s at %s: %v", c.n, id, where, err)
				return false
			}
		}
	}
	quit := func() {
		c.mu.Lock()
		c.neverSealed[id] = true
		c.mu.Unlock()
		end(linearizability.Unknown, "", refused)
	}
	if !step(func(n *node.Node) error { _, err := n.Coordinator.Begin(ctx, id, timeout); return err }) {
		quit()
		return
	}
	var votes []txn.BranchVote
	for i, b := range what.branches {
		b.External = external && i == 0
		enlist := (*coordinator.Coordinator).Enlist
		if !b.External && (c.n+i)%3 == 0 {
			enlist = (*coordinator.Coordinator).EnlistPrepared
		}
		if !step(func(n *node.Node) error { _, err := enlist(n.Coordinator, ctx, id, b); return err }) {
			quit()
			return
		}
		if b.External {
			votes = append(votes, txn.BranchVote{Branch: i + 1, Vote: c.prepareExternal(id, i+1, b)})
		}
		time.Sleep(between(c.rng, 0, 5*time.Millisecond))
	}
	switch {
	case abandons:
		quit()
		return
	case aborts:
		quit()
		c.abort(id)
		return
	}
	end(linearizability.Unknown, "", refused) // no commit has been requested yet
	c.countAnswer(c.run(id.String(), linearizability.Run, func(ctx context.Context, n *node.Node) (coordinator.Result, error) {
		return n.Coordinator.Commit(ctx, id, votes, coordinator.Wait(c.n%2))
	}))
}

// prepareExternal prepares a branch as an application would, and returns its vote.
func (c *client) prepareExternal(id txn.TxID, number int, b txn.Branch) txn.Vote {
	if c.rng.IntN(8) == 0 {
		return txn.VoteAbort
	}
	branch := c.branch(id, number)
	branch.Digest, branch.Payload = b.Digest, b.Payload
	if !c.fakes[b.Participant].StageNew(branch) {
		return txn.VoteAbort // the abort arrived first
	}
	return txn.VoteCommit
}

// abort requests an abort, and retries until it knows the outcome or gives up.
func (c *client) abort(id txn.TxID) {
	outcome := c.run(id.String(), linearizability.Abort, func(ctx context.Context, n *node.Node) (coordinator.Result, error) {
		return n.Coordinator.Abort(ctx, id, "changed my mind", coordinator.WaitDecision)
	})
	if outcome == linearizability.Committed {
		c.noteReported(id)
	}
}

// inquire requests a final outcome.
func (c *client) inquire(id txn.TxID) {
	c.run(id.String(), linearizability.Inquire, func(ctx context.Context, n *node.Node) (coordinator.Result, error) {
		return n.Coordinator.Inquire(ctx, id)
	})
}

// refusedAsAborts prepares a history for the linearizability check. A refused run cannot commit, but it may
// leave prepared branches that later cause an abort (R4, R6), so it becomes an abort with an unknown outcome.
func refusedAsAborts(ops []linearizability.Op) []linearizability.Op {
	for i := range ops {
		if ops[i].Kind == linearizability.Run && ops[i].Note == refused {
			ops[i].Kind, ops[i].Return = linearizability.Abort, 0
		}
	}
	return ops
}
