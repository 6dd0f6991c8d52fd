package coordinator

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// Bounds of what an operator is shown and decides at once (rule R14).
const (
	// MaxUnresolved bounds one list. The rest is listed once some of it is decided.
	MaxUnresolved = 10_000
	// MaxArbitrated bounds the transactions that are decided by one call, which takes some
	// milliseconds of the log.
	MaxArbitrated = 1000
	// probedBranches is how many branch numbers of an unknown transaction a participant is
	// asked about. Few transactions have more participants.
	probedBranches = 16
)

// Unresolved is a transaction that the cluster may not decide, because its decision may
// have been made and lost (rule R15), or that is older than the horizon and still
// prepared somewhere.
type Unresolved struct {
	ID          txn.TxID
	Transaction *txn.Transaction // nil where the log does not know it
	Evidence    []Evidence       // by participant, then by branch
}

// Evidence is what a participant says of a branch.
type Evidence struct {
	Participant string
	Branch      int
	Status      participants.Status
	Err         error // why there is none; Status is StatusUnknown then
}

// Decided is what evidence says of the decision that was made: commit where some branch
// has committed, abort where one has proof of an abort, and Undecided where neither is
// known, or both are.
func (u Unresolved) Decided() txn.Decision {
	var committed, aborted bool
	for _, e := range u.Evidence {
		committed = committed || e.Status == participants.StatusCommitted
		aborted = aborted || e.Status == participants.StatusAborted
	}
	switch {
	case committed && !aborted:
		return txn.Commit
	case aborted && !committed:
		return txn.Abort
	default:
		return txn.Undecided
	}
}

// resolver finds out what became of transactions that the cluster may not decide itself, and
// ends them as an operator says. It is made for one call of an operator's and has no state of
// its own. From the term it needs the participants' queues and the log.
type resolver struct{ t *term }

// Unresolved lists what an operator has to decide: transactions that were undecided when the
// cluster was restored, and what participants hold prepared although nobody may presume its
// abort. The Evidence is what they hold prepared. unreachable are the participants that could
// not be asked, with the reason: what they hold is missing. The list ends at MaxUnresolved;
// more says whether it did.
func (c *Coordinator) Unresolved(ctx context.Context) (list []Unresolved, unreachable map[string]error, more bool, err error) {
	t, ctx, done, err := c.enterTerm(ctx)
	if err != nil {
		return nil, nil, false, err
	}
	defer done()
	prepared, unreachable := resolver{t}.allPrepared(ctx)
	if err := t.log.Barrier(ctx); err != nil {
		return nil, nil, false, err
	}
	found := make(map[txn.TxID]*Unresolved)
	for tx := range t.view.Open {
		if t.view.Cluster().Held(tx) {
			found[tx.ID] = &Unresolved{ID: tx.ID, Transaction: tx}
		}
	}
	for name, branches := range prepared {
		for _, b := range branches {
			u := found[b.TxID]
			if u == nil {
				if _, known := t.view.Transaction(b.TxID); known || !neverPresumed(t.view.Cluster(), b.TxID) {
					continue // the cluster decides it
				}
				u = &Unresolved{ID: b.TxID}
				found[b.TxID] = u
			}
			u.Evidence = append(u.Evidence, Evidence{Participant: name, Branch: b.Number, Status: participants.StatusPrepared})
		}
	}
	for _, u := range found {
		slices.SortFunc(u.Evidence, compareEvidence)
		list = append(list, *u)
	}
	slices.SortFunc(list, func(a, b Unresolved) int { return bytes.Compare(a.ID[:], b.ID[:]) })
	if len(list) > MaxUnresolved {
		return list[:MaxUnresolved], unreachable, true, nil
	}
	return list, unreachable, false, nil
}

// neverPresumed reports whether the abort of a txid that the log does not know may not be
// presumed.
func neverPresumed(cluster txn.Cluster, id txn.TxID) bool {
	return cluster.CheckGroup(id) == nil && (cluster.Lost(id) || id.Time() < cluster.Horizon)
}

func compareEvidence(a, b Evidence) int {
	return cmp.Or(cmp.Compare(a.Participant, b.Participant), cmp.Compare(a.Branch, b.Branch))
}

// allPrepared asks every participant for what it holds prepared.
func (r resolver) allPrepared(ctx context.Context) (prepared map[string][]participants.Branch, unreachable map[string]error) {
	prepared, unreachable = make(map[string][]participants.Branch), make(map[string]error)
	var mu sync.Mutex
	forEachParticipant(ctx, participantNames(r.t.view), func(name string) {
		found, err := r.t.queueFor(name).listPrepared(ctx)
		mu.Lock()
		defer mu.Unlock()
		if err != nil {
			unreachable[name] = err
			return
		}
		prepared[name] = found
	})
	return prepared, unreachable
}

// Evidence asks the participants what became of a transaction that is unresolved, or that an
// operator decided with its branches unknown. It answers txn.ErrNotLost for any other. Where
// the branches are known it asks about those, and else every participant about the first
// sixteen.
func (c *Coordinator) Evidence(ctx context.Context, id txn.TxID) (Unresolved, error) {
	t, ctx, done, err := c.enterTerm(ctx)
	if err != nil {
		return Unresolved{}, err
	}
	defer done()
	if err := t.log.Barrier(ctx); err != nil {
		return Unresolved{}, err
	}
	tx, known := t.view.Transaction(id)
	cluster := t.view.Cluster()
	if known && !cluster.Held(tx) && !tx.Tombstone() || !known && !neverPresumed(cluster, id) {
		if err := cluster.CheckGroup(id); err != nil {
			return Unresolved{ID: id}, err
		}
		return Unresolved{ID: id, Transaction: tx}, txn.ErrNotLost
	}
	u := Unresolved{ID: id, Transaction: tx}
	names := participantNames(t.view)
	if known && tx.State == txn.Preparing { // its branches are all known
		names = participantsOf(tx, func(int) bool { return true })
	}
	var mu sync.Mutex
	forEachParticipant(ctx, names, func(name string) {
		found := resolver{t}.evidenceAt(ctx, name, id, tx)
		mu.Lock()
		defer mu.Unlock()
		u.Evidence = append(u.Evidence, found...)
	})
	slices.SortFunc(u.Evidence, compareEvidence)
	return u, ctx.Err()
}

// Examine asks the participant of a branch what became of it: the evidence for Resolve.
// What the participant says is in the Evidence, its error too; the error is ErrNotLeader,
// txn.ErrUnknown, txn.ErrNoSuchBranch, or the barrier's.
func (c *Coordinator) Examine(ctx context.Context, id txn.TxID, branch int) (*txn.Transaction, Evidence, error) {
	t, ctx, done, err := c.enterTerm(ctx)
	if err != nil {
		return nil, Evidence{}, err
	}
	defer done()
	if err := t.log.Barrier(ctx); err != nil {
		return nil, Evidence{}, err
	}
	tx, known := t.view.Transaction(id)
	switch {
	case !known:
		return nil, Evidence{}, t.unknownTxError(id)
	case branch < 1 || branch > len(tx.Branches):
		return nil, Evidence{}, txn.ErrNoSuchBranch
	}
	name := tx.Branches[branch-1].Participant
	found := resolver{t}.evidenceAt(ctx, name, id, tx)
	i := slices.IndexFunc(found, func(e Evidence) bool { return e.Branch == branch })
	if i < 0 { // the participant keeps a record of how branches ended, and has none of this one
		return tx, Evidence{Participant: name, Branch: branch}, nil
	}
	return tx, found[i], nil
}

// errNoEvidence is the answer of a participant that can only list what it holds prepared.
var errNoEvidence = errors.New("the branch is not prepared at this participant, which keeps no record of finished branches")

// evidenceAt asks one participant about its branch of a transaction, or, where the branch is
// not known, about all that it may have.
func (r resolver) evidenceAt(ctx context.Context, name string, id txn.TxID, tx *txn.Transaction) (found []Evidence) {
	ctx, cancel := context.WithTimeout(ctx, r.t.cfg.DeliveryTimeout)
	defer cancel()
	q := r.t.queueFor(name)
	number := 0
	if tx != nil {
		number = tx.Branch(name)
	}
	err := q.driver.call(ctx, func(p participants.Participant) (err error) {
		if reporter, ok := p.(participants.StatusReporter); ok {
			found, err = q.askStatus(ctx, reporter, id, number)
		}
		if found == nil && (err == nil || errors.Is(err, errors.ErrUnsupported)) {
			found, err = q.findPrepared(ctx, p, id)
		}
		return err
	})
	if err != nil {
		found = append(found, Evidence{Participant: name, Branch: number, Err: err})
	}
	return found
}

// askStatus asks for the status of one branch, or where number is 0, of the first
// probedBranches. found is nil only where the participant has not answered.
func (q *participantQueue) askStatus(ctx context.Context, p participants.StatusReporter, id txn.TxID, number int) (found []Evidence, err error) {
	first, last := number, number
	if number == 0 {
		first, last = 1, probedBranches
	}
	for n := first; n <= last; n++ {
		q.t.mu.Lock()
		b := q.branch(id, n, txn.Branch{})
		q.t.mu.Unlock()
		s, err := p.Status(ctx, b)
		if err != nil {
			return found, err
		}
		if s != participants.StatusUnknown || number != 0 {
			found = append(found, Evidence{Participant: q.name, Branch: n, Status: s})
		}
	}
	if found == nil {
		found = []Evidence{}
	}
	return found, nil
}

// findPrepared looks for a transaction among what a participant holds prepared.
func (q *participantQueue) findPrepared(ctx context.Context, p participants.Participant, id txn.TxID) (found []Evidence, err error) {
	prepared, err := p.Recover(ctx, q.t.view.ClusterID())
	if err != nil {
		return nil, err
	}
	for _, b := range prepared {
		if b.TxID == id {
			found = append(found, Evidence{Participant: q.name, Branch: b.Number, Status: participants.StatusPrepared})
		}
	}
	if found == nil {
		err = errNoEvidence
	}
	return found, err
}

// Resolve writes what an operator says became of a branch, as a command that makes
// txn.Resolve happen, and returns the state after it. Delivery to that branch ends with it
// (rule R10); a call that is under way is waited for no more. Errors are txn.ErrUndecided,
// txn.ErrResolved, txn.ErrSettled and those of [Log].
func (c *Coordinator) Resolve(ctx context.Context, command txn.Command) (*txn.Transaction, error) {
	t, ctx, done, err := c.enterTerm(ctx)
	if err != nil {
		return nil, err
	}
	defer done()
	return t.propose(ctx, command)
}

// Arbitrate writes an operator's decisions about unresolved transactions, each a
// txn.Arbitrate or a record of one, and ends their branches where it can reach them. Where it
// can't, the orphan scan goes on; for a participant that has no list for the scan, the same
// command must be given again. Arbitrate returns the states by then, in the order of the
// commands: what was decided before keeps its decision (rule R1). A transaction that the
// cluster decides itself fails the call with txn.ErrNotLost; those before it are decided.
func (c *Coordinator) Arbitrate(ctx context.Context, commands []txn.Command) ([]*txn.Transaction, error) {
	if n := len(commands); n == 0 || n > MaxArbitrated {
		return nil, fmt.Errorf("%w: got %d transactions, expected 1 to %d", ErrInvalid, n, MaxArbitrated)
	}
	t, ctx, done, err := c.enterTerm(ctx)
	if err != nil {
		return nil, err
	}
	defer done()
	var decided []*txn.Transaction
	var unknown []txn.TxID // transactions whose branches are not known
	for _, command := range commands {
		id := command.Transaction()
		tx, err := t.propose(ctx, command)
		if err != nil {
			return decided, fmt.Errorf("transaction %s: %w", id, err)
		}
		t.logger.Warn("an operator decided a transaction", "txid", id, "decision", tx.Decision())
		if _, _, err := t.findFor(ctx, id); err != nil { // which has the term drive it from here on
			return decided, err
		}
		if tx.Tombstone() {
			unknown = append(unknown, id)
		}
		decided = append(decided, tx)
	}
	if len(unknown) > 0 {
		t.orphans.scanNow(ctx)
		resolver{t}.endUnlisted(ctx, unknown)
	}
	return decided, nil
}

// endUnlisted ends the branches of transactions at participants that can't list what they hold
// prepared: no scan finds those. Where that fails, the operator must decide again.
func (r resolver) endUnlisted(ctx context.Context, ids []txn.TxID) {
	forEachParticipant(ctx, participantNames(r.t.view), func(name string) {
		q := r.t.queueFor(name)
		if q.driver.recovers() {
			return
		}
		for _, id := range ids {
			if err := r.endReported(ctx, q, id); err != nil {
				r.t.logger.Warn("cannot finish the branches of a transaction that an operator decided", "txid", id, "participant", name, "error", err)
				return
			}
		}
	})
}

// endReported ends what a participant says that it holds prepared of a transaction.
func (r resolver) endReported(ctx context.Context, q *participantQueue, id txn.TxID) error {
	for _, e := range r.evidenceAt(ctx, q.name, id, nil) {
		switch {
		case e.Err != nil:
			return e.Err
		case e.Status != participants.StatusPrepared:
			continue
		}
		if err := r.t.orphans.end(ctx, q, orphan{branchKey: branchKey{id, e.Branch}}); err != nil {
			return err
		}
	}
	return nil
}
