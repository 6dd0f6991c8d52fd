package node

import (
	"cmp"
	"context"
	"errors"
	"hash/fnv"
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

const (
	// secondLook is the delay before a missing commit is looked for again and reported. While MySQL loads a
	// dump, each table is briefly empty before it is locked.
	secondLook = 250 * time.Millisecond
	// checkWarnEvery is the number of consecutive failures per warning, which gives about one a minute.
	checkWarnEvery = 120
)

// errOutdated ends a full check that has to start again.
var errOutdated = errors.New("the participant changed during the check")

// fullCheck compares the history with one participant. It goes back to the horizon, because the order of txids
// is not the order in which the database committed. It repairs and reports only while the lineage says that a
// check is due, so that the next leader repeats a check that has found something and not finished.
type fullCheck struct {
	*databaseWatch
	participant fsm.Participant
	request     uint64 // the last request that this check answers
	startIndex  uint64 // later decisions can only have been delivered to the present server
	found       coordinator.Verification
	watching    bool // its newest intact commits have been passed to WatchCommits
	// owed are commits that have no receipt in the log yet. The old server may have acknowledged them, so they
	// are checked once the receipt is logged.
	owed []txn.TxID
}

func (c *fullCheck) due() bool { return c.participant.Lineage.Unchecked != 0 }

func (c *fullCheck) run(ctx context.Context) error {
	verifies := c.n.Machine.Level() >= fsm.LevelVerify
	if verifies && c.load().scoped != c.participant.Revision {
		if err := c.updateScope(ctx); err != nil {
			return err
		}
	}
	if err := c.eachPage(ctx, c.check); err != nil {
		return err
	}
	if c.due() {
		if err := c.finishDue(ctx); err != nil {
			return err
		}
	}
	c.n.logger.Info("checked a database's commits", "participant", c.name, "horizon", c.found.Horizon.Std().UTC(),
		"intact", c.found.Intact, "lost", c.found.Lost, "committed_again", c.found.Completed, "unknown", c.found.Unknown)
	c.change(func(s *watchState) {
		if s.full.note(nil); verifies {
			s.primed, s.checked, s.answered, s.result = c.participant.Revision, c.participant.Revision, c.request, c.found
		}
	})
	return nil
}

// finishDue checks the owed commits, and then records that the check is no longer due.
func (c *fullCheck) finishDue(ctx context.Context) error {
	for len(c.owed) > 0 {
		async.Sleep(ctx, checkRetryDelay)
		var txs []*txn.Transaction
		for _, id := range c.owed {
			if tx, ok := c.n.Machine.Transaction(id); ok {
				txs = append(txs, tx)
			}
		}
		c.owed = nil
		for page := range slices.Chunk(txs, participants.MaxCheckedCommits) {
			if err := c.ask(ctx, page, c.check); err != nil {
				return err
			}
		}
	}
	return c.n.lineages.update(ctx, c.participant, func(l *fsm.Lineage) {
		if l.Unchecked == c.participant.Lineage.Unchecked {
			l.Unchecked = 0
		}
	})
}

// scopeOf identifies the marker table of a registration. It is never 0.
func (n *Node) scopeOf(p fsm.Participant) uint64 {
	hash := fnv.New64a()
	hash.Write([]byte(n.cfg.Drivers.Scope(registration(p))))
	return hash.Sum64() | 1
}

// updateScope handles a registration with another marker table. That table may be a copy of the old one, as after
// a cut-over, or unrelated. So the checks begin at the oldest commit that it has.
func (c *fullCheck) updateScope(ctx context.Context) error {
	lineage, scope, elsewhere := &c.participant.Lineage, c.n.scopeOf(c.participant), 0
	// A failover from before the upgrade to fsm.LevelVerify is checked against the present table.
	if lineage.Scope != scope && (lineage.Scope != 0 || !c.due()) {
		since := c.startIndex
		if err := c.eachPage(ctx, func(_ context.Context, txs []*txn.Transaction, statuses []participants.Status) error {
			for i, tx := range txs {
				if elsewhere++; statuses[i] == participants.StatusCommitted {
					since, elsewhere = min(since, beganAt(tx)-1), 0
				}
			}
			return nil
		}); err != nil {
			return err
		}
		lineage.Since = since
	}
	if lineage.Scope != scope {
		if err := c.n.Coordinator.WatchCommits(ctx, c.name, nil, true); err != nil {
			return err
		}
		horizon := c.n.checkedHorizon(c.name)
		if err := c.n.lineages.update(ctx, c.participant, func(l *fsm.Lineage) { l.Scope, l.Since, l.Horizon = scope, lineage.Since, horizon }); err != nil {
			return err
		}
		c.startIndex, c.owed, c.found = c.n.Machine.AppliedIndex(), nil, coordinator.Verification{}
	}
	if elsewhere > 0 {
		c.n.logger.Warn("cannot check some earlier commits, because the marker table has none that old", "participant", c.name, "commits", elsewhere)
	}
	c.change(func(s *watchState) { s.scoped, s.elsewhere = c.participant.Revision, elsewhere })
	return nil
}

// beganAt returns the index of a decided transaction's first log entry.
func beganAt(tx *txn.Transaction) uint64 { return cmp.Or(tx.Staged.Index, tx.Decided.Index) }

// pageFunc receives some commits, and the participant's status for each.
type pageFunc func(context.Context, []*txn.Transaction, []participants.Status) error

// eachPage asks the participant about all of its commits, newest first.
func (c *fullCheck) eachPage(ctx context.Context, use pageFunc) error {
	query := fsm.Query{Participant: c.name, States: []txn.State{txn.Committing, txn.Committed}, Limit: participants.MaxCheckedCommits}
	for {
		c.found.Horizon = c.n.checkedHorizon(c.name)
		page, next, more := c.list(ctx, query)
		if err := c.ask(ctx, page, use); err != nil || !more || next.Time() < c.found.Horizon {
			return err
		}
		query.Before = next
	}
}

// list reads a page of the history. A new leader does this for all databases at once, so unless the check is
// urgent they share half a core, and slow down further once they have found their newest commits.
func (c *fullCheck) list(ctx context.Context, query fsm.Query) ([]*txn.Transaction, txn.TxID, bool) {
	switch s := c.load(); {
	case c.due(), s.waiting > 0:
	case s.primed == c.participant.Revision:
		select {
		case <-c.all.pace.C:
		case <-ctx.Done():
		}
	default:
		select {
		case c.all.reading <- struct{}{}:
			began := time.Now()
			defer func() {
				async.Sleep(ctx, time.Since(began))
				<-c.all.reading
			}()
		case <-ctx.Done():
		}
	}
	return c.n.Machine.List(query)
}

// ask gets the statuses of a page's acknowledged commits, and of those that are reported as lost.
func (c *fullCheck) ask(ctx context.Context, page []*txn.Transaction, use pageFunc) error {
	var txs []*txn.Transaction
	for _, tx := range page {
		switch b := c.branch(tx); {
		case tx.Decided.Index > c.startIndex, tx.ID.Time() < c.found.Horizon, b.Resolved != txn.Undecided:
		case beganAt(tx) <= c.participant.Lineage.Since:
			if b.Receipt == txn.Done {
				c.found.Unknown++
			}
		case b.Owed():
			c.owed = append(c.owed, tx.ID)
		case b.Receipt == txn.Done, b.Receipt == txn.HeuristicAbort:
			txs = append(txs, tx)
		}
	}
	if len(txs) == 0 {
		return c.outdated(ctx)
	}
	var statuses []participants.Status
	if err := c.retry(ctx, func() (err error) {
		statuses, err = c.n.Coordinator.CommitStatuses(ctx, c.name, c.ids(txs))
		return err
	}); err != nil {
		return err
	}
	return use(ctx, txs, statuses)
}

// check counts, repairs and reports one page.
func (c *fullCheck) check(ctx context.Context, txs []*txn.Transaction, statuses []participants.Status) error {
	var intact, missing []*txn.Transaction
	for i, tx := range txs {
		switch reported := c.branch(tx).Receipt != txn.Done; {
		case statuses[i] == participants.StatusCommitted:
			if intact = append(intact, tx); reported {
				if err := c.withdraw(ctx, tx); err != nil {
					return err
				}
			}
		case reported && statuses[i] != participants.StatusPrepared:
			c.found.Lost++
		case statuses[i] == participants.StatusUnknown:
			c.found.Unknown++
			continue
		default:
			missing = append(missing, tx)
		}
		c.found.Add(coordinator.Verification{Oldest: tx.ID.Time()})
	}
	if len(missing) > 0 && !c.due() {
		return cmp.Or(c.suspect(ctx), errOutdated)
	}
	if !c.watching && len(intact) > 0 && c.load().scoped == c.participant.Revision {
		slices.SortFunc(intact, func(a, b *txn.Transaction) int { return cmp.Compare(a.Decided.Index, b.Decided.Index) })
		if err := c.n.Coordinator.WatchCommits(ctx, c.name, c.ids(intact), false); err != nil {
			return err
		}
		c.watching = true
		c.change(func(s *watchState) { s.primed = c.participant.Revision })
	}
	if c.found.Intact += len(intact); len(missing) == 0 {
		return nil
	}
	async.Sleep(ctx, secondLook)
	return c.retry(ctx, func() error {
		found, err := c.n.Coordinator.CheckCommits(ctx, c.name, missing)
		if err == nil {
			c.found.Add(coordinator.Verification{CommitCheck: found, Intact: len(missing) - found.Lost - found.Completed - found.Unknown})
		}
		return err
	})
}

// retry repeats a step until it succeeds or the check is outdated.
func (c *fullCheck) retry(ctx context.Context, step func() error) error {
	for failures := 0; c.outdated(ctx) == nil; failures++ {
		err := step()
		if c.change(func(s *watchState) { s.full.note(err) }); err == nil {
			return c.outdated(ctx)
		}
		if failures%checkWarnEvery == 0 && !errors.Is(err, coordinator.ErrNotLeader) && ctx.Err() == nil {
			c.n.logger.Warn("cannot look for lost commits; will retry", "participant", c.name, "error", err)
		}
		async.Sleep(ctx, checkRetryDelay)
	}
	return errOutdated
}

// outdated returns errOutdated if the check has to start again. A request restarts only a background check, so
// that repeated requests cannot keep one from finishing.
func (c *fullCheck) outdated(ctx context.Context) error {
	p, _ := c.n.Machine.Participant(c.name)
	s := c.load()
	if ctx.Err() != nil || p.Revision != c.participant.Revision || p.Lineage.Unchecked != c.participant.Lineage.Unchecked ||
		!c.due() && c.request == s.answered && s.requested > c.request {
		return errOutdated
	}
	return nil
}
