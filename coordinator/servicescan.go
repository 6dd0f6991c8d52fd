package coordinator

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
	t *term // set once by newServiceScan

	// guarded by term.mu
	progress    map[string]*serviceProgress
	lastDecided uint64 // takes the place of txn.Scan.LastDecided during an upgrade
}

// serviceProgress is how far one participant has been asked.
type serviceProgress struct {
	// guarded by term.mu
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

func newServiceScan(t *term) *serviceScan {
	s := &serviceScan{t: t, progress: map[string]*serviceProgress{}}
	for _, asked := range t.recoveryState().Scan.Asked {
		s.progress[asked.Participant] = &serviceProgress{done: asked}
	}
	return s
}

// due returns the participants that have yet to be asked about some transaction, and what they will have answered once
// they have been. mu is held.
func (s *serviceScan) due() (names []string, goal txn.Asked) {
	t, scan := s.t, s.t.recoveryState().Scan
	last := max(scan.LastDecided, s.lastDecided)
	if scan.Adopted > 0 || len(scan.Unfinished) > 0 { // An earlier release has left no index.
		last = max(last, 1)
	}
	if last == 0 || t.Halted || !scan.Active(t.View.Cluster()) {
		return nil, goal
	}
	goal.Index = max(last, t.View.AppliedIndex())
	registered := t.View.Participants()
	for _, r := range registered {
		goal.Revision = max(goal.Revision, r.Revision)
	}
	for _, r := range registered {
		if traits := t.Drivers.Traits(r.Driver); r.Mode == txn.Deferred || traits.Markers || traits.XA {
			continue
		}
		if s.progress[r.Name] == nil {
			s.progress[r.Name] = new(serviceProgress)
		}
		if done := s.progress[r.Name].done; done.Index < last || done.Revision < goal.Revision {
			names = append(names, r.Name)
		}
	}
	return names, goal
}

// run starts an attempt at each participant that is due, and logs the results so far, so that the next leader need not
// ask again. It reports whether it must be called again.
func (s *serviceScan) run() (more bool) {
	t := s.t
	t.mu.Lock()
	s.start()
	var asked []txn.Asked
	for _, r := range t.View.Participants() {
		if p := s.progress[r.Name]; p != nil && p.done.Participant != "" {
			asked = append(asked, p.done)
		}
	}
	t.mu.Unlock()
	scan := t.recoveryState().Scan
	if !slices.Equal(asked, scan.Asked) && t.allowsEvidence() {
		_ = t.cfg.Recovery.Record(t.Ctx, t.Epoch, txn.RecordAsked{Asked: asked}) // After an error, the next run tries again.
	}
	return scan.Active(t.View.Cluster())
}

// start begins an attempt at each participant that is due and has none. It does not wait for them, because one can take
// many minutes. mu is held.
func (s *serviceScan) start() {
	t := s.t
	names, goal := s.due()
	for _, name := range names {
		p, q, goal := s.progress[name], t.queue(name), goal
		if p.running || t.ended {
			continue
		}
		p.running, goal.Participant = true, name
		done, adopting := p.done, t.markers.reading
		t.Go(func() {
			reached, err := s.attempt(q, p, done, goal, adopting)
			t.mu.Lock()
			defer t.mu.Unlock()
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

// attempt asks a participant as far as it can, and returns how far that is. adopting means that a pass is still adding
// transactions.
func (s *serviceScan) attempt(q *participantQueue, p *serviceProgress, done, goal txn.Asked, adopting bool) (txn.Asked, error) {
	t := s.t
	prepared, err := q.listPrepared(t.Ctx)
	switch {
	case err == nil && q.driver.Recovers():
		return goal, s.endListed(q, prepared)
	case err != nil && !errors.Is(err, errors.ErrUnsupported):
		return done, err
	case p.walk == nil && adopting && done.Index != 0: // Each walk reads the whole history.
		return done, nil
	case p.walk == nil || p.walk.until.Revision != goal.Revision || p.walk.until.Index <= done.Index:
		p.walk = &historyWalk{until: goal, next: txn.BatchID(t.View.Cluster().Restored.Until.Add(txn.MaxSkew), 0)}
		if done.Revision == goal.Revision {
			p.walk.from = done.Index
		}
	}
	switch err := s.walk(q, p); {
	case !errors.Is(err, errors.ErrUnsupported) && err != nil:
		return done, err
	case err != nil:
		if r, _ := t.View.Participant(q.name); r.Mode == txn.Prepared { // Operators reconcile the others in any case.
			return done, errCannotAsk
		}
	}
	goal, p.walk = p.walk.until, nil
	return goal, nil
}

func (s *serviceScan) endListed(q *participantQueue, prepared []participants.Branch) error {
	for _, b := range prepared {
		if tx, known := s.t.View.Transaction(b.TxID); known && tx.MayHaveMoreBranches() {
			if err := s.act(s.t.Ctx, q, tx, Evidence{Branch: b.Number, Status: participants.StatusPrepared}); err != nil {
				return err
			}
		}
	}
	return nil
}

// walk continues a participant's walk until it ends or a question fails.
func (s *serviceScan) walk(q *participantQueue, p *serviceProgress) error {
	t, w := s.t, p.walk
	for len(w.pending) > 0 || w.next != (txn.TxID{}) {
		if len(w.pending) == 0 {
			w.pending, w.next = t.cfg.Recovery.DecidedWithoutBranches(w.next)
			w.pending = slices.DeleteFunc(w.pending, func(tx *txn.Transaction) bool {
				return tx.Decided.Index <= w.from || tx.Decided.Index > w.until.Index
			})
		}
		var err error
		if w.pending, err = s.askAbout(t.Ctx, q, w.pending, len(t.View.Participants())); err != nil {
			return err
		}
		t.mu.Lock()
		p.obstacle = ""
		t.mu.Unlock()
	}
	return nil
}

// askAbout asks a participant for its branch of each transaction, which has at most the given number of branches. It
// gives up after several failures, and returns the unanswered transactions in a random order, so that those that keep
// failing cannot starve the others.
func (s *serviceScan) askAbout(ctx context.Context, q *participantQueue, txs []*txn.Transaction, branches int) (unanswered []*txn.Transaction, failed error) {
	asking, stop := context.WithCancel(ctx)
	defer stop()
	var mu sync.Mutex // guards answered, failures and failed
	answered, failures := make(map[txn.TxID]bool, len(txs)), 0
	leader.ForEach(asking, txs, func(tx *txn.Transaction) {
		err := s.askOne(ctx, q, tx, branches)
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

func (s *serviceScan) askOne(ctx context.Context, q *participantQueue, tx *txn.Transaction, branches int) error {
	ctx, cancel := context.WithTimeout(ctx, s.t.DeliveryTimeout)
	defer cancel()
	var found []Evidence
	err := q.driver.Call(ctx, func(p participants.Participant) (err error) {
		reporter, ok := p.(participants.StatusReporter)
		if !ok {
			return errors.ErrUnsupported
		}
		for _, n := range recovery.PossibleNumbers(tx, q.name, branches) {
			if found, err = q.askStatus(ctx, reporter, tx.ID, n); err != nil || found[0].Status != participants.StatusUnknown {
				break
			}
		}
		return err
	})
	if err != nil || len(found) == 0 {
		return err
	}
	return s.act(ctx, q, tx, found[0])
}

// act makes a prepared branch owed, and one that has ended against the decision damaged. It does not log a branch that
// has followed the decision, because that would store nearly every adopted commit a second time.
func (s *serviceScan) act(ctx context.Context, q *participantQueue, tx *txn.Transaction, e Evidence) error {
	found, ok := recovery.Found(q.name, e.Branch, e.Status)
	switch {
	case !ok, found.Ended == tx.Decision(), tx.Branch(q.name) == e.Branch && tx.Branches[e.Branch-1].Owed():
		return nil
	case found.Ended == txn.Undecided:
		return s.t.orphans.end(ctx, q, orphan{branchKey: branchKey{tx.ID, e.Branch}}, new(leftBranches))
	}
	_, err := s.t.markers.addFound(tx, found)
	return err
}

// servicePatience limits how long a participant that hangs can delay a list of the unresolved transactions.
const servicePatience = time.Second

// awaitAnswers gives the participants a moment to answer. The caller must have entered the term. It takes mu.
func (s *serviceScan) awaitAnswers(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, servicePatience)
	defer cancel()
	for waiting := true; waiting; waiting = waiting && async.Sleep(ctx, leader.PollInterval) {
		s.t.mu.Lock()
		names, _ := s.due()
		if waiting = slices.ContainsFunc(names, func(name string) bool { return s.progress[name].obstacle == "" }); waiting {
			s.start()
		}
		s.t.mu.Unlock()
	}
}

// UnaskedServices returns the participants that have yet to say whether they have a prepared branch of a transaction that
// was recovered after a restore. Each has the reason, which is empty while it is answering. It returns nil on a follower.
func (c *Coordinator) UnaskedServices() (reasons map[string]string) {
	t := c.current()
	if t == nil {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	names, _ := t.services.due()
	reasons = make(map[string]string, len(names))
	for _, name := range names {
		reasons[name] = t.services.progress[name].obstacle
	}
	return reasons
}

// DismissUnaskedServices stops asking the participants that do not answer, because an operator has dealt with them.
func (c *Coordinator) DismissUnaskedServices() {
	t := c.current()
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	names, goal := t.services.due()
	for _, name := range names {
		if p := t.services.progress[name]; p.obstacle != "" {
			goal.Participant = name
			p.done, p.obstacle = goal, ""
		}
	}
	t.scans.hurry(recovery.Job{Kind: recovery.Unlisted})
}
