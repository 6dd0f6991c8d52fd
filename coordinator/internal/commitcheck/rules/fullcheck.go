package rules

import (
	"cmp"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// warnEvery is the number of consecutive failures per warning, which gives about one a minute.
const warnEvery = 120

// fullCheck compares the history with one participant. It goes back to the horizon, because the order of txids is
// not the order in which the database committed.
//
// Each method returns the next step, and leaves the code that takes its result in Watch.resume. The phases are:
//
//	begin -> [findOldestCommit -> saveScope] -> checkAll -> [checkOwed] -> finish
//
// A check that is outdated after a step is dropped, and the watch starts another.
type fullCheck struct {
	w *Watch
	// These are from the start of the check.
	db         Database
	request    uint64 // the last request that this check answers
	startIndex uint64 // later decisions can only have been delivered to the present server

	found    Verification
	earlier  txn.BranchID // see Watch.Earlier
	primed   uint64       // the last decision that prime has passed to Remember
	failures int          // consecutive ones
	// owed are commits that have no receipt in the log yet. The old server may have acknowledged them, so they
	// are checked once the receipt is logged.
	owed []txn.TxID
}

// pageFunc handles some commits and the database's status for each, and then continues with next.
type pageFunc func(txs []*txn.Transaction, statuses []participants.Status, next func() Step) Step

func newFullCheck(w *Watch) *fullCheck {
	return &fullCheck{w: w, db: w.db, request: w.requested, startIndex: w.cluster.Index}
}

// begin first finds out whether the registration still uses the marker table that the lineage describes.
func (c *fullCheck) begin() Step {
	if c.w.CanConfirm(c.db) {
		return c.checkAll()
	}
	return c.read(Identify{c.db.Registration}, func(r Result) Step {
		if c.db.Lineage.Scope == r.Scope {
			return c.scopeKnown(0)
		}
		// A failover from before the log held scopes is checked against the present table.
		if c.db.Lineage.Scope == 0 && c.db.due() {
			return c.saveScope(r.Scope, 0)
		}
		return c.findOldestCommit(r.Scope)
	})
}

// findOldestCommit handles another marker table. That table may be a copy of the old one, as after a cut-over, or
// unrelated. The checks therefore begin at the oldest commit that it has.
func (c *fullCheck) findOldestCommit(scope uint64) Step {
	since, older := c.startIndex, 0
	search := func(txs []*txn.Transaction, statuses []participants.Status, next func() Step) Step {
		for i, tx := range txs {
			if statuses[i] == participants.StatusCommitted {
				since, older = min(since, beganAt(tx)-1), 0
			} else if c.db.branch(tx).Receipt == txn.Done {
				older++
			}
		}
		return next()
	}
	return c.eachPage(txn.TxID{}, search, func() Step {
		// A copy that lacks only commits which were already lost keeps the whole history, because a restore can bring them back.
		if older > 0 || since == c.startIndex {
			c.db.Lineage.Since = since
		}
		return c.saveScope(scope, older)
	})
}

func (c *fullCheck) saveScope(scope uint64, uncheckable int) Step {
	return c.w.write(Remember{Replace: true}, func() Step {
		since, horizon := c.db.Lineage.Since, c.horizon()
		save := func(_ Cluster, l *txn.Lineage) { l.Scope, l.Since, l.Horizon = scope, since, horizon }
		return c.w.write(Update{c.db.Revision, save}, func() Step {
			c.startIndex, c.owed, c.found, c.earlier = c.w.cluster.Index, nil, Verification{}, txn.BranchID{}
			return c.scopeKnown(uncheckable)
		})
	})
}

func (c *fullCheck) scopeKnown(uncheckable int) Step {
	c.w.scoped, c.w.uncheckable = c.db.Revision, uncheckable
	if uncheckable > 0 {
		return c.w.write(Uncheckable(uncheckable), c.checkAll)
	}
	return c.checkAll()
}

func (c *fullCheck) checkAll() Step {
	if c.db.due() {
		return c.eachPage(txn.TxID{}, c.checkPage, c.checkOwed)
	}
	return c.eachPage(txn.TxID{}, c.checkPage, c.finish)
}

// checkOwed waits for the receipts of the owed commits and checks them. It then records that no check is due.
func (c *fullCheck) checkOwed() Step {
	if len(c.owed) > 0 {
		owed := c.owed
		c.owed = nil
		return c.read(Sleep{For: RetryDelay}, func(Result) Step { return c.reload(owed) })
	}
	due := c.db.Lineage.Unchecked
	return c.w.write(Update{c.db.Revision, func(_ Cluster, l *txn.Lineage) {
		if l.Unchecked == due {
			l.Unchecked = 0
		}
	}}, c.finish)
}

func (c *fullCheck) reload(ids []txn.TxID) Step {
	if len(ids) == 0 {
		return c.checkOwed()
	}
	n := min(len(ids), participants.MaxCheckedCommits)
	return c.read(Load(ids[:n]), func(r Result) Step {
		return c.ask(r.Page, c.checkPage, func() Step { return c.reload(ids[n:]) })
	})
}

func (c *fullCheck) finish() Step {
	w := c.w
	w.full.note(w.now, nil)
	w.primed, w.checked, w.answered, w.result = c.db.Revision, c.db.Revision, c.request, c.found
	w.earlier = c.earlier
	return Finished(c.found)
}

// eachPage asks the database about all commits before a cursor, newest first.
func (c *fullCheck) eachPage(before txn.TxID, use pageFunc, done func() Step) Step {
	c.found.Horizon = c.horizon()
	return c.read(List{before, c.priority()}, func(r Result) Step {
		if r.Next == (txn.TxID{}) || r.Next.Time() < c.found.Horizon {
			return c.ask(r.Page, use, done)
		}
		return c.ask(r.Page, use, func() Step { return c.eachPage(r.Next, use, done) })
	})
}

func (c *fullCheck) horizon() txn.Time { return c.w.db.Horizon(c.w.cluster.Cluster) }

func (c *fullCheck) priority() Priority {
	switch {
	case c.db.due(), c.w.waiters > 0:
		return Urgent
	case c.w.primed == c.db.Revision:
		return Background
	}
	return Priming
}

// ask gets the statuses of a page's acknowledged commits, and of those that are reported as lost.
func (c *fullCheck) ask(page []*txn.Transaction, use pageFunc, next func() Step) Step {
	var txs []*txn.Transaction
	for _, tx := range page {
		switch b := c.db.branch(tx); {
		case tx.Decided.Index > c.startIndex, tx.ID.Time() < c.found.Horizon, b.Resolved != txn.Undecided:
		case beganAt(tx) <= c.db.Lineage.Since:
			if b.Receipt == txn.Done && beganAt(tx) > c.db.Lineage.Refreshed {
				c.found.Unknown++
				c.earlier = cmp.Or(c.earlier, txn.BranchID{ID: tx.ID, Branch: tx.Branch(c.db.Name)})
			}
		case b.Owed():
			c.owed = append(c.owed, tx.ID)
		case b.Receipt == txn.Done, b.Receipt == txn.HeuristicAbort:
			txs = append(txs, tx)
		case b.Receipt == txn.HeuristicHazard:
			c.found.PossiblyLost++
		}
	}
	if len(txs) == 0 {
		return next()
	}
	return c.query(txs, func(statuses []participants.Status) Step {
		c.succeeded()
		return use(txs, statuses, next)
	})
}

// beganAt returns the index of a decided transaction's first log entry.
func beganAt(tx *txn.Transaction) uint64 { return cmp.Or(tx.Staged.Index, tx.Decided.Index) }

// checkPage withdraws the damage of the commits that are back, and then repairs those that are missing.
func (c *fullCheck) checkPage(txs []*txn.Transaction, statuses []participants.Status, next func() Step) Step {
	c.db.markHazards(txs, statuses)
	intact, missing := c.count(txs, statuses)
	repair := func() Step {
		if len(missing) == 0 {
			return c.prime(intact, next)
		}
		if !c.db.due() {
			return c.w.write(Suspect{}, c.w.start)
		}
		return c.prime(intact, func() Step {
			return c.read(Sleep{For: SecondLook}, func(Result) Step { return c.repair(missing, next) })
		})
	}
	if back := c.db.Withdrawals(txs, statuses); len(back) > 0 {
		return c.w.write(back, repair)
	}
	return repair()
}

// count adds a page to the result, except for the missing commits, which need a second look.
func (c *fullCheck) count(txs []*txn.Transaction, statuses []participants.Status) (intact, missing []*txn.Transaction) {
	for i, tx := range txs {
		switch reported := c.db.branch(tx).Receipt != txn.Done; {
		case statuses[i] == participants.StatusCommitted:
			intact = append(intact, tx)
			c.found.Intact++
		case reported && statuses[i] != participants.StatusPrepared:
			c.found.Lost++
		case statuses[i] == participants.StatusUnknown:
			c.found.Unknown++
			continue
		default:
			missing = append(missing, tx)
		}
		c.found.Add(Verification{Oldest: tx.ID.Time()})
	}
	return intact, missing
}

// prime gives the confirmations a page's intact commits, unless they have newer ones. The pages are in the order of
// txids, so the last decision is usually on the first, but can be on any.
func (c *fullCheck) prime(intact []*txn.Transaction, next func() Step) Step {
	commits := c.db.commitsOf(intact...)
	if len(commits) == 0 || commits[len(commits)-1].Decided <= c.primed || !c.w.CanConfirm(c.db) {
		return next()
	}
	return c.w.write(Remember{Commits: commits}, func() Step {
		c.primed, c.w.primed = commits[len(commits)-1].Decided, c.db.Revision
		return next()
	})
}

// repair takes the second look at missing commits and acts on it. After a failure it looks again.
func (c *fullCheck) repair(missing []*txn.Transaction, next func() Step) Step {
	return c.query(missing, func(statuses []participants.Status) Step {
		c.db.markHazards(missing, statuses)
		repair := RepairFor(missing, statuses)
		return c.read(repair, func(r Result) Step {
			if r.Err != nil {
				return c.retry(r.Err, func() Step { return c.repair(missing, next) })
			}
			c.succeeded()
			c.found.Add(Verification{CommitCheck: r.Repaired, Intact: len(repair.intact)})
			if len(repair.intact) > 0 { // The confirmations dropped them, and they may be the newest.
				return c.w.write(Remember{Commits: c.db.commitsOf(repair.intact...)}, next)
			}
			return next()
		})
	})
}

// query asks the database until it answers.
func (c *fullCheck) query(txs []*txn.Transaction, use func([]participants.Status) Step) Step {
	return c.read(Query(BranchesAt(c.db.Name, txs...)), func(r Result) Step {
		if r.Err != nil {
			return c.retry(r.Err, func() Step { return c.query(txs, use) })
		}
		return use(r.Statuses)
	})
}

func (c *fullCheck) retry(err error, again func() Step) Step {
	c.w.full.note(c.w.now, err)
	pause := Sleep{For: RetryDelay}
	if c.failures%warnEvery == 0 {
		pause.Warning = err
	}
	c.failures++
	return c.read(pause, func(Result) Step { return again() })
}

func (c *fullCheck) succeeded() {
	c.failures = 0
	c.w.full.note(c.w.now, nil)
}

// read returns a step whose result is used only if the check is not outdated by then.
func (c *fullCheck) read(step Step, use func(Result) Step) Step {
	c.w.resume = func(r Result) Step {
		if c.outdated() {
			return c.w.start()
		}
		return use(r)
	}
	return step
}

// outdated reports whether the check has to start again. A request restarts only a background check, so that
// repeated requests cannot keep one from finishing.
func (c *fullCheck) outdated() bool {
	w := c.w
	background := !c.db.due() && c.request == w.answered
	return w.db.Revision != c.db.Revision || w.db.Lineage.Unchecked != c.db.Lineage.Unchecked ||
		background && w.requested > c.request || w.suspended()
}
