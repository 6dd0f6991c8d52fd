package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/coordinator/internal/recovery"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// Limits on the size of an operator's requests (R14).
const (
	// MaxUnresolved limits the result of one Unresolved call. The rest appear as others are decided.
	MaxUnresolved = 10_000
	// MaxArbitrated limits the transactions in one Arbitrate call. Each takes a log write of a few
	// milliseconds.
	MaxArbitrated = 1000
)

// Unresolved is a transaction that only an operator may decide. Either its decision may have been lost in a
// restore (R15), or it is older than the horizon and still has a prepared branch. An adopted commit counts too
// while one of its branches waits for the end of a possible rehearsal.
type Unresolved struct {
	ID          txn.TxID
	Transaction *txn.Transaction // nil if it is not in the log
	Evidence    []Evidence       // sorted by participant, then by branch
}

// Evidence is a participant's report of a branch's status.
type Evidence struct {
	Participant string
	Branch      int
	Status      participants.Status
	Err         error // why there is no report; Status is then StatusUnknown
}

// Decided infers the original decision from the evidence. It returns Commit if a branch has committed, Abort
// if a branch has proof of an abort, and Undecided if neither or both are true.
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

// resolver collects evidence about unresolved transactions, and ends their branches once an operator has
// decided them. It has no state of its own.
type resolver struct{ t *term }

// Unresolved lists the transactions that an operator has to decide: those that were undecided when the
// cluster was restored, and those with prepared branches whose abort must not be presumed. Their Evidence has
// only the prepared branches. unreachable has the error of each participant that could not be asked, and
// whose branches are therefore missing. more reports that the list was cut off at MaxUnresolved.
func (c *Coordinator) Unresolved(ctx context.Context) (list []Unresolved, unreachable map[string]error, more bool, err error) {
	t, ctx, done, err := leader.Enter(ctx, c.current())
	if err != nil {
		return nil, nil, false, err
	}
	defer done()
	if t.Halted {
		return nil, nil, false, t.HaltedError()
	}
	t.markers.awaitFirstPass(ctx) // An early list is only longer.
	if t.recoveryState().Scan.Shared {
		t.services.awaitAnswers(ctx)
	}
	prepared, unreachable := resolver{t}.preparedAt(ctx, t.PreparingNames())
	t.markers.addWithheld(prepared)
	if err := t.log.Barrier(ctx); err != nil {
		return nil, nil, false, err
	}
	found := make(map[txn.TxID]*Unresolved)
	for tx := range t.View.Open {
		if t.View.Cluster().Held(tx) {
			found[tx.ID] = &Unresolved{ID: tx.ID, Transaction: withContent(tx)}
		}
	}
	resolver{t}.addUnresolved(found, prepared)
	for _, u := range found {
		slices.SortFunc(u.Evidence, compareEvidence)
		list = append(list, *u)
	}
	slices.SortFunc(list, compareUnresolved)
	if len(list) > MaxUnresolved {
		return list[:MaxUnresolved], unreachable, true, nil
	}
	return list, unreachable, false, nil
}

// addUnresolved adds the prepared branches that need an operator to found.
func (r resolver) addUnresolved(found map[txn.TxID]*Unresolved, prepared map[string][]participants.Branch) {
	for name, branches := range prepared {
		for _, b := range branches {
			u := found[b.TxID]
			if u == nil {
				tx, known := r.t.View.Transaction(b.TxID)
				if known && !tx.Placeholder() && !r.t.markers.withholds(tx, name) || !neverPresumed(r.t.View.Cluster(), b.TxID) {
					continue // it needs no operator
				}
				u = &Unresolved{ID: b.TxID}
				found[b.TxID] = u
			}
			u.Evidence = append(u.Evidence, Evidence{Participant: name, Branch: b.Number, Status: participants.StatusPrepared})
		}
	}
}

// withContent returns nil for a transaction of which the log has only the txid.
func withContent(tx *txn.Transaction) *txn.Transaction {
	if tx != nil && tx.Placeholder() {
		return nil
	}
	return tx
}

// neverPresumed reports whether it is unsafe to presume the abort of a txid that is not in the log.
func neverPresumed(cluster txn.Cluster, id txn.TxID) bool {
	return cluster.CheckGroup(id) == nil && (cluster.Lost(id) || id.Time() < cluster.Horizon)
}

func compareEvidence(a, b Evidence) int {
	return cmp.Or(cmp.Compare(a.Participant, b.Participant), cmp.Compare(a.Branch, b.Branch))
}

// preparedAt asks participants for their prepared branches.
func (r resolver) preparedAt(ctx context.Context, names []string) (prepared map[string][]participants.Branch, unreachable map[string]error) {
	prepared, unreachable = make(map[string][]participants.Branch), make(map[string]error)
	var mu sync.Mutex
	leader.ForEach(ctx, names, func(name string) {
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

// Evidence asks the participants for the outcome of a transaction that is unresolved, or that an operator
// decided without knowing its branches. It returns txn.ErrNotLost for any other transaction. If the branches
// are known, it asks only about those. Otherwise it asks every participant about the first sixteen branch
// numbers.
func (c *Coordinator) Evidence(ctx context.Context, id txn.TxID) (Unresolved, error) {
	t, ctx, done, err := leader.Enter(ctx, c.current())
	if err != nil {
		return Unresolved{}, err
	}
	defer done()
	if err := t.log.Barrier(ctx); err != nil {
		return Unresolved{}, err
	}
	tx, known := t.View.Transaction(id)
	cluster := t.View.Cluster()
	if known && !cluster.Held(tx) && !tx.Tombstone() && !tx.Recovered || !known && !neverPresumed(cluster, id) {
		if err := cluster.CheckGroup(id); err != nil {
			return Unresolved{ID: id}, err
		}
		return Unresolved{ID: id, Transaction: tx}, txn.ErrNotLost
	}
	u := Unresolved{ID: id, Transaction: withContent(tx)}
	names := t.PreparingNames()
	if known && tx.State == txn.Preparing { // its branches are all known
		names = participantsOf(tx, func(int) bool { return true })
	}
	var mu sync.Mutex
	leader.ForEach(ctx, names, func(name string) {
		found := resolver{t}.evidenceAt(ctx, name, id, tx)
		mu.Lock()
		defer mu.Unlock()
		u.Evidence = append(u.Evidence, found...)
	})
	slices.SortFunc(u.Evidence, compareEvidence)
	return u, ctx.Err()
}

// Examine asks a participant for the status of its branch, as evidence for Resolve. The participant's
// response or error is in the Evidence. The returned error is ErrNotLeader, txn.ErrUnknown,
// txn.ErrNoSuchBranch or the barrier's.
func (c *Coordinator) Examine(ctx context.Context, id txn.TxID, branch int) (*txn.Transaction, Evidence, error) {
	t, ctx, done, err := leader.Enter(ctx, c.current())
	if err != nil {
		return nil, Evidence{}, err
	}
	defer done()
	if err := t.log.Barrier(ctx); err != nil {
		return nil, Evidence{}, err
	}
	tx, known := t.View.Transaction(id)
	switch {
	case !known:
		return nil, Evidence{}, t.UnknownError(id)
	case branch < 1 || branch > len(tx.Branches):
		return nil, Evidence{}, txn.ErrNoSuchBranch
	}
	name := tx.Branches[branch-1].Participant
	found := resolver{t}.evidenceAt(ctx, name, id, tx)
	i := slices.IndexFunc(found, func(e Evidence) bool { return e.Branch == branch })
	if i < 0 { // the participant has reported nothing about this branch
		return tx, Evidence{Participant: name, Branch: branch}, nil
	}
	return tx, found[i], nil
}

// errNoEvidence is the result from a participant that can list only prepared branches, and lists none that
// match.
var errNoEvidence = errors.New("the branch is not prepared at this participant, which keeps no record of finished branches")

// evidenceAt asks one participant about its branch of a transaction. If the branch number is not known, it
// asks about every branch that the participant may have.
func (r resolver) evidenceAt(ctx context.Context, name string, id txn.TxID, tx *txn.Transaction) (found []Evidence) {
	ctx, cancel := context.WithTimeout(ctx, r.t.DeliveryTimeout)
	defer cancel()
	q := r.t.queueFor(name)
	number := 0
	if tx != nil {
		number = tx.Branch(name)
	}
	err := q.driver.Call(ctx, func(p participants.Participant) (err error) {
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

// askStatus asks for the status of one branch, or of the first few if number is 0. found is nil
// only if the participant has not answered.
func (q *participantQueue) askStatus(ctx context.Context, p participants.StatusReporter, id txn.TxID, number int) (found []Evidence, err error) {
	first, last := number, number
	if number == 0 {
		first, last = 1, recovery.ProbedBranches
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

// findPrepared looks for a transaction among a participant's prepared branches.
func (q *participantQueue) findPrepared(ctx context.Context, p participants.Participant, id txn.TxID) (found []Evidence, err error) {
	var prepared []participants.Branch
	if q.t.IsXA(q.name) {
		prepared, err = q.t.xa.Prepared(ctx, q.name)
	} else {
		prepared, err = p.Recover(ctx, q.t.View.ClusterID())
	}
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

// Resolve logs an operator's statement of a branch's outcome, and returns the new state. The command is a
// txn.Resolve or wraps one. Delivery to that branch then stops (R10), and clients no longer wait for a call
// in flight. Errors are txn.ErrUndecided, txn.ErrResolved, txn.ErrSettled, [ErrChanged], [ErrBatchFirst] and those of [Log].
func (c *Coordinator) Resolve(ctx context.Context, command txn.Command) (*txn.Transaction, error) {
	t, ctx, done, err := leader.Enter(ctx, c.current())
	if err != nil {
		return nil, err
	}
	defer done()
	return t.resolve(ctx, command)
}

// Arbitrate logs an operator's decisions about unresolved transactions, and ends their branches at the
// reachable participants. Each command is a txn.Arbitrate or wraps one. The scans later find the other
// branches. Unless the decision follows a restore, the operator must repeat it for a participant that cannot list them.
//
// It returns the new states in the order of the commands. A transaction that was already decided keeps its
// decision (R1). If a transaction needs no operator, the call fails with txn.ErrNotLost, and the commands
// before it remain in effect. Unless force is set, it decides nothing and returns txn.ErrLost if it is unknown whether
// a database has committed a transaction that it would abort.
func (c *Coordinator) Arbitrate(ctx context.Context, commands []txn.Command, force bool) ([]*txn.Transaction, error) {
	if n := len(commands); n == 0 || n > MaxArbitrated {
		return nil, fmt.Errorf("%w: got %d transactions, expected 1 to %d", ErrInvalid, n, MaxArbitrated)
	}
	t, ctx, done, err := leader.Enter(ctx, c.current())
	if err != nil {
		return nil, err
	}
	defer done()
	if err := t.markers.beforeDecisions(ctx, commands, force); err != nil {
		return nil, err
	}
	if err := (resolver{t}).checkBatchesDecided(ctx, commands); err != nil {
		return nil, err
	}
	var decided []*txn.Transaction
	var unknown []txn.TxID // transactions whose branches are not known
	for _, command := range commands {
		id := command.Transaction()
		tx, err := t.propose(ctx, command)
		if err != nil {
			return decided, fmt.Errorf("transaction %s: %w", id, err)
		}
		t.Logger.Warn("an operator decided a transaction", "txid", id, "decision", tx.Decision())
		if _, _, err := t.findFor(ctx, id); err != nil { // the lookup starts a drive for it
			return decided, err
		}
		if tx.Tombstone() {
			unknown = append(unknown, id)
		}
		decided = append(decided, tx)
	}
	if len(unknown) > 0 {
		resolver{t}.endFound(ctx, unknown)
	}
	return decided, nil
}

// endFound looks for the branches of transactions that an operator has decided without knowing them, and waits until those
// at reachable participants have ended.
func (r resolver) endFound(ctx context.Context, ids []txn.TxID) {
	t := r.t
	t.orphans.scanNow(ctx)
	leader.ForEach(ctx, t.PreparingNames(), func(name string) {
		if q := t.queueFor(name); !q.driver.Recovers() {
			if _, err := t.services.askAbout(ctx, q, r.statesOf(ids), txn.MaxBranches); err != nil {
				t.Logger.Warn("cannot look for the branches of a recovered transaction", "participant", name, "error", err)
			}
		}
	})
	for _, tx := range r.statesOf(ids) {
		t.mu.Lock()
		for _, w := range txn.Pending(tx) { // It may have been withheld.
			q := t.queue(tx.Branches[w.Branch-1].Participant)
			q.deliveries.RetryNow(tx.ID, time.Now())
			q.dispatchDeliveries()
		}
		t.mu.Unlock()
	}
	for _, tx := range r.statesOf(ids) {
		_, _ = t.awaitRun(ctx, tx, WaitDelivery) // The deliveries continue after an error.
	}
}

// statesOf returns the applied states of those transactions that are decided.
func (r resolver) statesOf(ids []txn.TxID) (txs []*txn.Transaction) {
	for _, id := range ids {
		if tx := r.t.DecidedState(id); tx != nil {
			txs = append(txs, tx)
		}
	}
	return txs
}
