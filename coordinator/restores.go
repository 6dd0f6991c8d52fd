package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/commitcheck"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file pauses a database whose marker tables a restore has replaced. Package commitcheck explains how that is recognized.

// seenPace is the least time between two log entries that only say that some database still has its tables.
const seenPace = 250 * time.Millisecond

// inspect asks the database about its marker tables, records the result, and pauses the participant if they have been
// replaced. It fills in the Tables, Scope and Index of known. The result is zero if the tables are not tracked.
func (w *databaseWatch) inspect(ctx context.Context, known commitcheck.Inspection) (participants.Tables, error) {
	select {
	case w.inspecting <- struct{}{}:
		defer func() { <-w.inspecting }()
	case <-ctx.Done():
		return participants.Tables{}, context.Cause(ctx)
	}
	db, cluster := w.state.Database(w.name), w.state.Cluster()
	if known.Scope, known.Index = w.scopeOf(db.Registration), cluster.Index; !cluster.PausesRestores {
		return participants.Tables{}, nil
	}
	err := w.t.pool.AskDatabase(ctx, w.name, func(ctx context.Context, p participants.Participant) (err error) {
		if inspector, ok := p.(participants.TableInspector); ok {
			known.Tables, err = inspector.InspectTables(ctx)
		}
		return err
	})
	if err == nil && known.Storage != 0 {
		err = w.updateLineage(ctx, w.name, db.Revision, func(c commitcheck.Cluster, l *txn.Lineage) {
			w.t.mu.Lock()
			defer w.t.mu.Unlock()
			w.core.Record(known, db.Paused, c, l)
		})
	}
	return known.Tables, errors.Join(err, w.pauseIfReplaced(ctx))
}

// pauseIfReplaced is a step of its own, so that the next leader takes it if this one has logged only the replacement.
func (w *databaseWatch) pauseIfReplaced(ctx context.Context) error {
	db := w.state.Database(w.name)
	if !db.Lineage.Tables.Replaced || db.Paused {
		return nil
	}
	w.t.Logger.Error("a restore has replaced the marker tables; pausing the participant until decree participant resume", "participant", w.name)
	err := w.state.Pause(ctx, w.name, "a restore has replaced its marker tables")
	for _, name := range w.otherNames(w.name) {
		if err == nil {
			err = w.updateLineage(ctx, name, w.state.Database(name).Revision, func(c commitcheck.Cluster, l *txn.Lineage) {
				w.t.mu.Lock()
				defer w.t.mu.Unlock()
				w.coreOf(name).ShareReplacement(c, l)
			})
		}
	}
	return err
}

// confirmWithTables inspects the tables, and then confirms the recent commits.
func (w *databaseWatch) confirmWithTables(ctx context.Context) (horizon txn.Time, err error) {
	now := time.Now()
	w.t.mu.Lock()
	hasCommits := w.core.SeenDue(now, w.t.queue(w.name).commits.Latest())
	logSeen := hasCommits && now.Sub(w.seenLogged) >= seenPace
	if logSeen {
		w.seenLogged = now
	}
	w.t.mu.Unlock()

	found, failed := w.inspect(ctx, commitcheck.Inspection{LogSeen: logSeen})
	if db := w.state.Database(w.name); failed == nil && logSeen && db.Lineage.Tables.Replaced {
		// The transactions that were in progress at the pause are hazards too.
		failed = w.updateLineage(ctx, w.name, db.Revision, commitcheck.RequireCheck)
	}
	if horizon, err = w.t.ConfirmCommits(ctx, w.name, w.suspect); err != nil || failed != nil {
		return 0, cmp.Or(err, failed)
	}

	db := w.state.Database(w.name)
	w.t.mu.Lock()
	complete := w.core.UpToDate(db)
	if logSeen {
		w.core.SeenLogged(now)
	}
	w.t.mu.Unlock()
	if complete && found.Storage != 0 && found.Storage != db.Lineage.Tables.Storage {
		_, err = w.inspect(ctx, commitcheck.Inspection{Complete: found.Storage})
	}
	return horizon, err
}

// checkOnRequest runs a full check. It inspects the tables before and after that, because the marker rows prove nothing
// if a restore has begun meanwhile. The second result is logged, so that the next leader does not take the checked commits for hazards.
func (w *databaseWatch) checkOnRequest(ctx context.Context) (found Verification, uncheckable int, err error) {
	for {
		before, err := w.inspect(ctx, commitcheck.Inspection{})
		db := w.state.Database(w.name)
		if err = cmp.Or(err, w.updateLineage(ctx, w.name, db.Revision, commitcheck.IncludeSuspected)); err != nil {
			return found, 0, err
		}
		w.t.mu.Lock()
		err = w.await(ctx, w.core.Request())
		found, uncheckable = w.core.Result()
		w.t.mu.Unlock()
		if err != nil {
			return found, uncheckable, err
		}
		after, err := w.inspect(ctx, commitcheck.Inspection{Complete: before.Storage, LogSeen: true})
		if err != nil || after == before && w.state.Database(w.name).Lineage.Tables.Replaced == db.Lineage.Tables.Replaced {
			return found, uncheckable, err
		}
	}
}

// editLineages applies an edit to those of some participants that are databases. c may be nil.
func (c *commitChecks) editLineages(ctx context.Context, names []string, edit commitcheck.Edit) error {
	for _, name := range names {
		if c == nil || !c.state.Database(name).HasServer() {
			continue
		}
		if err := c.updateLineage(ctx, name, c.state.Database(name).Revision, edit); err != nil {
			return err
		}
	}
	return nil
}

// endWatching records that some drained databases still have their tables, so that a restore during the pause causes no
// hazards. It then leaves them to the operator. c may be nil.
func (c *commitChecks) endWatching(ctx context.Context, names []string) error {
	for _, name := range names {
		if c == nil {
			return nil
		}
		if w := c.watch(c.state.Database(name)); w != nil {
			// Without the tables, the maintenance may have begun. The last commits then count as hazards.
			if err := w.logSeen(ctx); err != nil {
				c.t.Logger.Warn("cannot inspect the marker tables of a paused database", "participant", name, "error", err)
			}
		}
	}
	return c.editLineages(ctx, names, func(_ commitcheck.Cluster, l *txn.Lineage) { l.Tables.Watched = false })
}

// logSeen records that the commits of a drained database came before any restore. An inspection alone does not show
// that just after a failover or a rebuild, so a full check then follows.
func (w *databaseWatch) logSeen(ctx context.Context) error {
	_, err := w.inspect(ctx, commitcheck.Inspection{LogSeen: true})
	if newest, _ := w.state.Commits(w.name, false, txn.TxID{}); err == nil && w.state.Database(w.name).HasUnseen(newest) {
		_, _, err = w.checkOnRequest(ctx)
	}
	return err
}

// keepsChecking reports whether the leader keeps checking a paused database. c may be nil.
func (c *commitChecks) keepsChecking(name string) bool {
	return c != nil && c.state.Database(name).Lineage.Tables.Watched
}

// ForgetTables prepares the end of a pause without a check: the next inspection accepts whatever tables it finds. It returns
// ErrInvalid if a restore has left commits that must be checked, and otherwise the errors of a Log.
func (c *Coordinator) ForgetTables(ctx context.Context, names []string) error {
	checks := c.currentChecks()
	for _, name := range names {
		if checks != nil && checks.state.Database(name).Lineage.Tables.Replaced {
			return fmt.Errorf("%w: a restore of %s may have erased commits, so the check cannot be skipped: "+
				"run decree participant resume %[2]s, or give those commits up with --accept-contents", ErrInvalid, name)
		}
	}
	return checks.editLineages(ctx, names, func(_ commitcheck.Cluster, l *txn.Lineage) { l.Tables = txn.Tables{} })
}

// GiveUpCommits ends the checks of the commits that some databases have acknowledged so far. The next [Coordinator.Reconnect]
// resolves their damage. It returns ErrInvalid for another kind of participant, and the errors of a Log.
func (c *Coordinator) GiveUpCommits(ctx context.Context, names []string) error {
	checks := c.currentChecks()
	if checks == nil {
		return ErrNotLeader
	}
	for _, name := range names {
		if !checks.t.HasMarkers(name) {
			return fmt.Errorf("%w: %q is not a PostgreSQL, MySQL or MariaDB database, so it has no contents to accept", ErrInvalid, name)
		}
	}
	err := checks.editLineages(ctx, names, commitcheck.AcceptContents)
	for _, name := range names {
		err = cmp.Or(err, c.rememberCommits(ctx, name, commitcheck.Remember{Replace: true}))
	}
	return err
}

// resolveGivenUp resolves the damage of the commits that an operator has given up.
func (c *commitChecks) resolveGivenUp(ctx context.Context, name string) error {
	db := c.state.Database(name)
	for cursor, more := (txn.TxID{}), db.Lineage.Refreshed != 0; more; more = cursor != (txn.TxID{}) {
		var page []*txn.Transaction
		page, cursor = c.state.Commits(name, true, cursor)
		failures, err := c.t.eachBranch(ctx, db.GivenUp(page), func(ctx context.Context, t *term, tx *txn.Transaction, branch int) error {
			_, err := t.propose(ctx, txn.Resolve{ID: tx.ID, Branch: branch, As: txn.Commit})
			return err
		})
		if err = cmp.Or(err, cmp.Or(failures...)); err != nil {
			return err
		}
	}
	return nil
}
