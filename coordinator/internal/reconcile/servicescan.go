package reconcile

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/coordinator/internal/recovery"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// serviceScan asks the participants that have no marker rows for their branches of the transactions that were decided
// without a list of branches after a restore (R19). One that can list its prepared branches answers for all at once. The
// others are asked about each transaction, newest first, and only a page of those is in memory at a time.
type serviceScan struct {
	progress map[string]*serviceProgress // guarded by Job.mu
}

// serviceProgress is how far one participant has been asked.
type serviceProgress struct {
	// guarded by Job.mu
	done     txn.Asked
	running  bool
	obstacle string // why the last attempt has failed

	walk *historyWalk // owned by the running attempt; nil between two walks
}

// historyWalk is one round of questions about the transactions that were decided after from, and up to until.
type historyWalk struct {
	from    uint64
	until   txn.Asked
	pending []*txn.Transaction // the unanswered part of the current page
	next    txn.TxID           // zero after the last page
}

func (j *Job) newServiceScan() serviceScan {
	s := serviceScan{progress: map[string]*serviceProgress{}}
	for _, asked := range j.recoveryState().Scan.Asked {
		s.progress[asked.Participant] = &serviceProgress{done: asked}
	}
	return s
}

// dueServices returns the participants that have yet to be asked about some transaction, and what they will have answered once
// they have been. mu is held.
func (j *Job) dueServices() (names []string, goal txn.Asked) {
	scan := j.recoveryState().Scan
	last := scan.LastDecided
	if scan.Adopted > 0 { // An earlier release has left no index.
		last = max(last, 1)
	}
	if last == 0 || j.Halted || !scan.Active(j.View.Cluster()) {
		return nil, goal
	}
	goal.Index = max(last, j.View.AppliedIndex())
	registered := j.View.Participants()
	for _, r := range registered {
		goal.Revision = max(goal.Revision, r.Revision)
	}
	for _, r := range registered {
		if traits := j.Drivers.Traits(r.Driver); r.Mode == txn.Deferred || traits.Markers || traits.XA {
			continue
		}
		if j.services.progress[r.Name] == nil {
			j.services.progress[r.Name] = new(serviceProgress)
		}
		if done := j.services.progress[r.Name].done; done.Index < last || done.Revision < goal.Revision {
			names = append(names, r.Name)
		}
	}
	return names, goal
}

// scanServices starts an attempt at each participant that is due, and logs the results so far, so that the next leader need not
// ask again. It reports whether it must be called again.
func (j *Job) scanServices() (more bool) {
	j.mu.Lock()
	j.startAttempts()
	var asked []txn.Asked
	for _, r := range j.View.Participants() {
		if p := j.services.progress[r.Name]; p != nil && p.done.Participant != "" {
			asked = append(asked, p.done)
		}
	}
	j.mu.Unlock()
	scan := j.recoveryState().Scan
	if !slices.Equal(asked, scan.Asked) {
		_ = j.state.Record(j.Ctx, j.Epoch, txn.RecordAsked{Asked: asked}) // After an error, the next run tries again.
	}
	return scan.Active(j.View.Cluster())
}

// startAttempts begins an attempt at each participant that is due and has none. It does not wait for them, because one can take
// many minutes. mu is held.
func (j *Job) startAttempts() {
	names, goal := j.dueServices()
	for _, name := range names {
		p, q, goal := j.services.progress[name], j.participant(name), goal
		if p.running || j.HasEnded() {
			continue
		}
		p.running, goal.Participant = true, name
		done, adopting := p.done, j.markers.reading
		j.Go(func() {
			reached, err := j.askService(q, p, done, goal, adopting)
			j.mu.Lock()
			defer j.mu.Unlock()
			if p.running, p.obstacle = false, ""; err != nil {
				p.obstacle = leader.TruncateDetail(participants.Redact(err.Error()))
			} else if p.done == done { // Otherwise an operator has dismissed the participant meanwhile.
				p.done = reached
			}
		})
	}
}

// errCannotAsk describes a participant that has neither of the two optional calls.
var errCannotAsk = errors.New("it can neither list its prepared branches nor report their status")

// askService asks a participant as far as it can, and returns how far that is. adopting means that a pass is still adding
// transactions.
func (j *Job) askService(q *participant, p *serviceProgress, done, goal txn.Asked, adopting bool) (txn.Asked, error) {
	prepared, err := j.ListPrepared(j.Ctx, q.name)
	switch {
	case err == nil && j.pool.Get(q.name).Recovers():
		return goal, j.endListed(q, prepared)
	case err != nil && !errors.Is(err, errors.ErrUnsupported):
		return done, err
	case p.walk == nil && adopting && done.Index != 0: // Each walk reads the whole history.
		return done, nil
	case p.walk == nil || p.walk.until.Revision != goal.Revision || p.walk.until.Index <= done.Index:
		p.walk = &historyWalk{until: goal, next: txn.BatchID(j.View.Cluster().Restored.Until.Add(txn.MaxSkew), 0)}
		if done.Revision == goal.Revision {
			p.walk.from = done.Index
		}
	}
	switch err := j.walkHistory(q, p); {
	case !errors.Is(err, errors.ErrUnsupported) && err != nil:
		return done, err
	case err != nil:
		if r, _ := j.View.Participant(q.name); r.Mode == txn.Prepared { // Operators reconcile the others in any case.
			return done, errCannotAsk
		}
	}
	goal, p.walk = p.walk.until, nil
	return goal, nil
}

func (j *Job) endListed(q *participant, prepared []participants.Branch) error {
	for _, b := range prepared {
		if tx, known := j.View.Transaction(b.TxID); known && tx.MayHaveMoreBranches() {
			if err := j.actOnBranch(j.Ctx, q, tx, Evidence{Branch: b.Number, Status: participants.StatusPrepared}); err != nil {
				return err
			}
		}
	}
	return nil
}

// walkHistory continues a participant's walk until it ends or a question fails.
func (j *Job) walkHistory(q *participant, p *serviceProgress) error {
	w := p.walk
	for len(w.pending) > 0 || w.next != (txn.TxID{}) {
		if len(w.pending) == 0 {
			w.pending, w.next = j.state.DecidedWithoutBranches(w.next)
			w.pending = slices.DeleteFunc(w.pending, func(tx *txn.Transaction) bool {
				return tx.Decided.Index <= w.from || tx.Decided.Index > w.until.Index
			})
		}
		var err error
		if w.pending, err = j.askAbout(j.Ctx, q, w.pending, len(j.View.Participants())); err != nil {
			return err
		}
		j.mu.Lock()
		p.obstacle = ""
		j.mu.Unlock()
	}
	return nil
}

// askAbout asks a participant for its branch of each transaction, which has at most the given number of branches. It
// gives up after several failures, and returns the unanswered transactions in a random order, so that those that keep
// failing cannot starve the others.
func (j *Job) askAbout(ctx context.Context, q *participant, txs []*txn.Transaction, branches int) (unanswered []*txn.Transaction, failed error) {
	asking, stop := context.WithCancel(ctx)
	defer stop()
	var mu sync.Mutex // guards answered, failures and failed
	answered, failures := make(map[txn.TxID]bool, len(txs)), 0
	leader.ForEach(asking, txs, func(tx *txn.Transaction) {
		err := j.askOne(ctx, q, tx, branches)
		mu.Lock()
		defer mu.Unlock()
		if answered[tx.ID] = err == nil; err != nil {
			if failed, failures = cmp.Or(failed, err), failures+1; failures == leader.MaxParallel {
				stop()
			}
		}
	})
	unanswered = slices.DeleteFunc(slices.Clone(txs), func(tx *txn.Transaction) bool { return answered[tx.ID] })
	rand.Shuffle(len(unanswered), func(i, j int) { unanswered[i], unanswered[j] = unanswered[j], unanswered[i] })
	return unanswered, cmp.Or(failed, ctx.Err())
}

func (j *Job) askOne(ctx context.Context, q *participant, tx *txn.Transaction, branches int) error {
	ctx, cancel := context.WithTimeout(ctx, j.DeliveryTimeout)
	defer cancel()
	var found []Evidence
	err := j.pool.Get(q.name).Call(ctx, func(p participants.Participant) (err error) {
		reporter, ok := p.(participants.StatusReporter)
		if !ok {
			return errors.ErrUnsupported
		}
		for _, n := range recovery.PossibleNumbers(tx, q.name, branches) {
			if found, err = j.askStatus(ctx, q, reporter, tx.ID, n); err != nil || found[0].Status != participants.StatusUnknown {
				break
			}
		}
		return err
	})
	if err != nil || len(found) == 0 {
		return err
	}
	return j.actOnBranch(ctx, q, tx, found[0])
}

// actOnBranch makes a prepared branch owed, and one that has ended against the decision damaged. It does not log a branch that
// has followed the decision, because that would store nearly every adopted commit a second time.
func (j *Job) actOnBranch(ctx context.Context, q *participant, tx *txn.Transaction, e Evidence) error {
	found, ok := recovery.Found(q.name, e.Branch, e.Status)
	switch {
	case !ok, found.Ended == tx.Decision(), tx.Branch(q.name) == e.Branch && tx.Branches[e.Branch-1].Owed():
		return nil
	case found.Ended == txn.Undecided:
		return j.endOrphan(ctx, q, orphan{branchKey: branchKey{tx.ID, e.Branch}}, new(leftBranches))
	}
	_, err := j.addFound(tx, found)
	return err
}

// servicePatience limits how long a participant that hangs can delay a list of the unresolved transactions.
const servicePatience = time.Second

// awaitAnswers gives the participants a moment to answer. The caller must have entered the term. It takes mu.
func (j *Job) awaitAnswers(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, servicePatience)
	defer cancel()
	for waiting := true; waiting; waiting = waiting && async.Sleep(ctx, leader.PollInterval) {
		j.mu.Lock()
		names, _ := j.dueServices()
		if waiting = slices.ContainsFunc(names, func(name string) bool { return j.services.progress[name].obstacle == "" }); waiting {
			j.startAttempts()
		}
		j.mu.Unlock()
	}
}

// UnaskedServices returns the participants that have yet to say whether they have a prepared branch of a transaction that
// was recovered after a restore. Each has the reason, which is empty while it is answering. It returns nil on a follower.
func (a API) UnaskedServices() (reasons map[string]string) {
	j := a()
	if j == nil {
		return nil
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	names, _ := j.dueServices()
	reasons = make(map[string]string, len(names))
	for _, name := range names {
		reasons[name] = j.services.progress[name].obstacle
	}
	return reasons
}

// DismissUnaskedServices stops asking the participants that do not answer, because an operator has dealt with them.
func (a API) DismissUnaskedServices() {
	j := a()
	if j == nil {
		return
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	names, goal := j.dueServices()
	for _, name := range names {
		if p := j.services.progress[name]; p.obstacle != "" {
			goal.Participant = name
			p.done, p.obstacle = goal, ""
		}
	}
	j.hurry(recovery.Job{Kind: recovery.Unlisted})
}
