package sim

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/coordinator/node"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file has the clients and the faults of a world with batches (R18). Bursts of transfers move money between a
// few accounts in two ledgers. The balances are low, so a transfer's success depends on those before it.

const brokerName = "statements"

var ledgerNames = []string{"east", "west"}

// The events that Tally.Batches counts.
const (
	memberCommitted = "a member committed"
	memberWithKey   = "a member had a key"
	memberMessage   = "a member published a message"
	failedOnOthers  = "a member failed because of earlier members"
	blockedPass     = "a pass ended in a lock timeout"
	batchAborted    = "a prepared batch was aborted"
	batchInherited  = "a new leader finished a member"
	readBesideBatch = "a read succeeded while a batch was prepared"
	batchLost       = "a database lost a committed batch"
	batchReverted   = "a committed batch became prepared again"
	batchArbitrated = "an operator decided a batch after a restore"
)

// bank is guarded by World.mu.
type bank struct {
	rng       *rand.Rand
	ledgers   map[string]*ledger // the map is set once
	transfers []*bankTransfer
	published []int // transfers, in the order in which their messages first arrived
	snapshots []ledgerSnapshot
}

// bankTransfer is one request. If it has a message, the key is its account in the first ledger.
type bankTransfer struct {
	coordinator.Submission
	told *txn.Transaction // the final answer that a client received
}

func newBank(w *World) *bank {
	b := &bank{rng: rand.New(rand.NewPCG(w.plan.Seed, 3)), ledgers: map[string]*ledger{}}
	for _, name := range ledgerNames {
		b.ledgers[name] = newLedger(w, name)
	}
	return b
}

// openBank registers the bank's participants, and waits until the leader checks their commits.
func (w *World) openBank() {
	w.register(brokerName)
	for _, name := range ledgerNames {
		w.register(name)
		checked := w.await(finishTimeout, func() bool {
			p, _ := w.running()[0].node.Machine.Participant(name)
			return p.Lineage.Scope != 0
		})
		if !checked {
			w.violation("the leader did not begin to check the commits of %s", name)
		}
	}
}

func driverOf(participant string) string {
	switch {
	case participant == brokerName:
		return "broker"
	case slices.Contains(ledgerNames, participant):
		return "ledger"
	case slices.Contains(databaseNames, participant):
		return "database"
	}
	return driverName
}

func (w *World) countBatchEvent(event string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.Batches[event]++
}

// bankRound is the round of a world with batches.
func (w *World) bankRound() {
	w.startTransfers()
	for range 2 {
		w.startClient(w.shortDelay(), txn.TxID{}, (*client).readLedgers)
	}
	w.sleep(2 * w.shortDelay())
	switch l := w.bank.ledgers[ledgerNames[w.rng.IntN(len(ledgerNames))]]; w.rng.IntN(10) {
	case 0, 1:
		w.crashLedger(l)
	case 2:
		w.startClient(0, txn.TxID{}, func(c *client) { c.lockFromOutside(l) })
	}
	if !w.plan.Calm {
		w.injectFault()
	} else if leader := w.leader(); leader != nil && w.rounds%5 == 0 {
		w.transfer(leader) // This leader may have suspended batches.
	}
	w.sleep(between(w.rng, 0, 500*time.Millisecond))
	w.resolveDamage()
}

// startTransfers starts a burst of transfers. Some are submitted twice, and some are aborted by another client.
func (w *World) startTransfers() {
	var state txn.Cluster
	for _, proc := range w.running() {
		if c := proc.node.Machine.Cluster(); c.Now > state.Now {
			state = c
		}
	}
	if state.Now == 0 {
		return
	}
	for range 4 + w.rng.IntN(10) {
		t, in := w.newTransfer(state), w.shortDelay()/2
		w.startClient(in, t.ID, func(c *client) { c.submitTransfer(t) })
		switch in += w.shortDelay() / 2; w.rng.IntN(12) {
		case 0, 1:
			w.startClient(in, t.ID, func(c *client) { c.submitTransfer(t) })
		case 2:
			w.startClient(in, t.ID, func(c *client) { c.abortTransfer(t) })
		}
	}
}

func (w *World) newTransfer(state txn.Cluster) *bankTransfer {
	t := &bankTransfer{Submission: coordinator.Submission{ID: w.newID()}}
	at := max(state.Now, state.Restored.Until).Add(time.Millisecond + w.shortDelay())
	binary.BigEndian.PutUint64(t.ID[:], uint64(at)/uint64(time.Millisecond)<<16|0x7000)
	w.mu.Lock()
	defer w.mu.Unlock()
	n, amount := len(w.bank.transfers), w.rng.IntN(21)-10
	w.bank.transfers = append(w.bank.transfers, t)
	if w.rng.IntN(3) == 0 && !state.KeysLost() {
		t.ID, t.Key = txn.TxID{}, fmt.Sprint("transfer-", n)
	}
	for _, name := range ledgerNames {
		t.Branches = append(t.Branches, txn.NewBranch(name, posting{n, w.rng.IntN(accounts), amount}.payload()))
		amount = -amount
	}
	if w.rng.IntN(2) == 0 {
		t.Branches = append(t.Branches, txn.NewBranch(brokerName, t.Branches[0].Payload))
	}
	w.rng.Shuffle(len(t.Branches), func(i, j int) { t.Branches[i], t.Branches[j] = t.Branches[j], t.Branches[i] })
	return t
}

// submitTransfer retries a transfer until it has a final answer or gives up.
func (c *client) submitTransfer(t *bankTransfer) {
	ctx, cancel := c.context()
	defer cancel()
	s := t.Submission
	s.Timeout, s.Wait = c.timeout(), coordinator.Wait(c.rng.IntN(2))
	for ; ctx.Err() == nil; c.pause(ctx) {
		r, _, err := c.callLeader(ctx, func(ctx context.Context, n *node.Node) (coordinator.Result, error) {
			s.Branches = slices.Clone(t.Branches)
			return n.Coordinator.Submit(ctx, s)
		})
		switch busy, _ := errors.AsType[*coordinator.BusyError](err); {
		case busy != nil && busy.Participant != "": // Admission may refuse work for a database that has just been down.
		case err == nil && (t.Key == "" || r.Transaction.NextRun(r.Transaction.Fingerprint) != nil):
			c.checkTransferAnswer(t, r)
			return
		case err == nil, errors.Is(err, coordinator.ErrOutcomeUnknown), errors.Is(err, coordinator.ErrNotLeader), errors.Is(err, txn.ErrKeyHeld):
		default:
			c.violation("client %d received an unexpected error for a transfer: %v", c.n, err)
			return
		}
	}
}

func (c *client) abortTransfer(t *bankTransfer) {
	ctx, cancel := c.context()
	defer cancel()
	r, _, err := c.callLeader(ctx, func(ctx context.Context, n *node.Node) (coordinator.Result, error) {
		if t.Key != "" {
			return n.Coordinator.AbortKey(ctx, txn.Owner{}, t.Key, "gave up", coordinator.WaitDecision)
		}
		return n.Coordinator.Abort(ctx, t.ID, "gave up", coordinator.WaitDecision)
	})
	if err == nil {
		c.checkTransferAnswer(t, r)
	}
}

// lockFromOutside holds a row's lock for a while, as another application would.
func (c *client) lockFromOutside(l *ledger) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := &session{crashes: l.crashes}
	if l.lock(context.Background(), s, c.rng.IntN(accounts), lockTimeout) == nil {
		l.unlocked(func() { time.Sleep(between(c.rng, 0, 2*lockTimeout)) })
		l.release(s)
	}
}

// crashLedger makes a database lose the end of its log, with or without a failover, and then starts a read.
func (w *World) crashLedger(l *ledger) {
	w.sleep(between(w.rng, 0, 100*time.Millisecond))
	w.mu.Lock()
	keep := max(0, len(l.wal)-w.rng.IntN(16))
	for i := keep; i < len(l.wal); i++ { // The hardest case keeps the prepare of a batch, but not its commit.
		if r := l.wal[i]; r.txid.IsBatch() && r.status == participants.StatusCommitted && w.rng.IntN(2) == 0 {
			keep = i
		}
	}
	gone := l.wal[keep:]
	l.server += w.rng.IntN(2)
	l.crash(keep)
	var lost []string
	for _, r := range gone {
		lost = append(lost, fmt.Sprint(r.txid, " ", r.status))
		switch {
		case !r.txid.IsBatch() || r.status != participants.StatusCommitted:
		case l.prepared[r.marker] != nil:
			w.Batches[batchReverted]++
		default:
			w.Batches[batchLost]++
		}
	}
	server := l.server
	w.mu.Unlock()
	w.log("a ledger restarts as server %d without the records %q", server, lost)
	w.startClient(10*w.shortDelay(), txn.TxID{}, (*client).readLedgers)
}

// resolveDamage is an operator who releases the messages that wait for a damaged branch.
func (w *World) resolveDamage() {
	leader := w.leader()
	if leader == nil {
		return
	}
	for tx := range leader.node.Machine.Open {
		for i, b := range tx.Branches {
			if b.Receipt.Heuristic() && b.Resolved == txn.Undecided {
				w.runAdminCall(func(ctx context.Context) {
					if id, ok := tx.Batch(); ok { // The batch must be resolved first.
						leader.node.Coordinator.Resolve(ctx, txn.Resolve{ID: id, Branch: slices.Index(ledgerNames, b.Participant) + 1, As: txn.Commit})
					}
					leader.node.Coordinator.Resolve(ctx, txn.Resolve{ID: tx.ID, Branch: i + 1, As: txn.Commit})
				})
			}
		}
	}
}

// settleBank waits until all transfers have finished, nothing is prepared, and every loss is reported.
func (w *World) settleBank() {
	var problem string
	if !w.await(finishTimeout/4, func() bool {
		w.resolveDamage()
		w.sleep(shortWait)
		problem = w.unsettledBank()
		return problem == ""
	}) {
		w.violation("the bank does not settle: %s", problem)
	}
	w.clients.Wait()
}

func (w *World) unsettledBank() string {
	leader := w.leader()
	if leader == nil {
		return "there is no leader"
	}
	for tx := range leader.node.Machine.Open {
		return fmt.Sprintf("%s is %s: %+v", tx.ID, tx.State, leader.node.Coordinator.Deliveries(tx.ID))
	}
	for _, name := range ledgerNames {
		if ids := w.unreportedLosses(leader, name); len(ids) > 0 {
			return fmt.Sprintf("%s lacks the commits %v, which are not reported", name, ids)
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for name, l := range w.bank.ledgers {
		for m := range l.prepared {
			return fmt.Sprintf("%s is prepared at %s", m.txid, name)
		}
	}
	return ""
}
