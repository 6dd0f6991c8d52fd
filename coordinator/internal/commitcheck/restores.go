package commitcheck

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/commitcheck/rules"
	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file pauses a database whose marker tables a restore has replaced. Package rules explains how that is recognized.

// seenPace is the least time between two log entries that only say that some database still has its tables.
const seenPace = 250 * time.Millisecond

// inspect asks the database about its marker tables, records the result, and pauses the participant if they have been
// replaced. It fills in the Tables, Scope and Index of known. The result is zero if the tables are not tracked.
func (w *databaseWatch) inspect(ctx context.Context, known rules.Inspection) (participants.Tables, error) {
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
	err := w.pool.AskDatabase(ctx, w.name, func(ctx context.Context, p participants.Participant) (err error) {
		if inspector, ok := p.(participants.TableInspector); ok {
			known.Tables, err = inspector.InspectTables(ctx)
		}
		return err
	})
	if err == nil && known.Storage != 0 {
		err = w.updateLineage(ctx, w.name, db.Revision, func(c rules.Cluster, l *txn.Lineage) {
			w.mu.Lock()
			defer w.mu.Unlock()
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
	w.Logger.Error("a restore has replaced the marker tables; pausing the participant until decree participant resume", "participant", w.name)
	err := w.state.Pause(ctx, w.name, "a restore has replaced its marker tables")
	for _, name := range w.OtherNames(w.name) {
		if err == nil {
			err = w.updateLineage(ctx, name, w.state.Database(name).Revision, func(c rules.Cluster, l *txn.Lineage) {
				w.mu.Lock()
				defer w.mu.Unlock()
				w.coreOf(name).ShareReplacement(c, l)
			})
		}
	}
	return err
}

// confirmWithTables inspects the tables, and then confirms the recent commits.
func (w *databaseWatch) confirmWithTables(ctx context.Context) (horizon txn.Time, err error) {
	now := time.Now()
	w.mu.Lock()
	hasCommits := w.core.SeenDue(now, w.recentAt(w.name).Latest())
	logSeen := hasCommits && now.Sub(w.seenLogged) >= seenPace
	if logSeen {
		w.seenLogged = now
	}
	w.mu.Unlock()

	found, failed := w.inspect(ctx, rules.Inspection{LogSeen: logSeen})
	if db := w.state.Database(w.name); failed == nil && logSeen && db.Lineage.Tables.Replaced {
		// The transactions that were in progress at the pause are hazards too.
		failed = w.updateLineage(ctx, w.name, db.Revision, rules.RequireCheck)
	}
	if horizon, err = w.confirmRecent(ctx, w.name, w.suspect); err != nil || failed != nil {
		return 0, cmp.Or(err, failed)
	}

	db := w.state.Database(w.name)
	w.mu.Lock()
	complete := w.core.UpToDate(db)
	if logSeen {
		w.core.SeenLogged(now)
	}
	w.mu.Unlock()
	if complete && found.Storage != 0 && found.Storage != db.Lineage.Tables.Storage {
		_, err = w.inspect(ctx, rules.Inspection{Complete: found.Storage})
	}
	return horizon, err
}

// checkOnRequest runs a full check. It inspects the tables before and after that, because the marker rows prove nothing
// if a restore has begun meanwhile. The second result is logged, so that the next leader does not take the checked commits for hazards.
func (w *databaseWatch) checkOnRequest(ctx context.Context) (found rules.Verification, uncheckable int, err error) {
	for {
		before, err := w.inspect(ctx, rules.Inspection{})
		db := w.state.Database(w.name)
		if err = cmp.Or(err, w.updateLineage(ctx, w.name, db.Revision, rules.IncludeSuspected)); err != nil {
			return found, 0, err
		}
		w.mu.Lock()
		err = w.await(ctx, w.core.Request())
		found, uncheckable = w.core.Result()
		w.mu.Unlock()
		if err != nil {
			return found, uncheckable, err
		}
		after, err := w.inspect(ctx, rules.Inspection{Complete: before.Storage, LogSeen: true})
		if err != nil || after == before && w.state.Database(w.name).Lineage.Tables.Replaced == db.Lineage.Tables.Replaced {
			return found, uncheckable, err
		}
	}
}

// editLineages applies an edit to those of some participants that are databases.
func (j *Job) editLineages(ctx context.Context, names []string, edit rules.Edit) error {
	for _, name := range names {
		if !j.Enabled() || !j.state.Database(name).HasServer() {
			continue
		}
		if err := j.updateLineage(ctx, name, j.state.Database(name).Revision, edit); err != nil {
			return err
		}
	}
	return nil
}

// EndWatching records that some drained databases still have their tables, so that a restore during the pause causes no
// hazards. It then leaves them to the operator.
func (j *Job) EndWatching(ctx context.Context, names []string) error {
	for _, name := range names {
		if !j.Enabled() {
			return nil
		}
		if w := j.watch(j.state.Database(name)); w != nil {
			// Without the tables, the maintenance may have begun. The last commits then count as hazards.
			if err := w.logSeen(ctx); err != nil {
				j.Logger.Warn("cannot inspect the marker tables of a paused database", "participant", name, "error", err)
			}
		}
	}
	return j.editLineages(ctx, names, func(_ rules.Cluster, l *txn.Lineage) { l.Tables.Watched = false })
}

// logSeen records that the commits of a drained database came before any restore. An inspection alone does not show
// that just after a failover or a rebuild, so a full check then follows.
func (w *databaseWatch) logSeen(ctx context.Context) error {
	_, err := w.inspect(ctx, rules.Inspection{LogSeen: true})
	if newest, _ := w.state.Commits(w.name, false, txn.TxID{}); err == nil && w.state.Database(w.name).HasUnseen(newest) {
		_, _, err = w.checkOnRequest(ctx)
	}
	return err
}

// EndRestore follows the check that ends a pause.
func (j *Job) EndRestore(ctx context.Context, names []string) error {
	return j.editLineages(ctx, names, rules.EndRestore)
}

// KeepsChecking reports whether the leader keeps checking a paused database.
func (j *Job) KeepsChecking(name string) bool {
	return j.Enabled() && j.state.Database(name).Lineage.Tables.Watched
}

// ForgetTables prepares the end of a pause without a check: the next inspection accepts whatever tables it finds. It returns
// ErrInvalid if a restore has left commits that must be checked, and otherwise the errors of a Log.
func (a API) ForgetTables(ctx context.Context, names []string) error {
	j := a()
	if j == nil || !j.Enabled() {
		return nil
	}
	for _, name := range names {
		if j.state.Database(name).Lineage.Tables.Replaced {
			return fmt.Errorf("%w: a restore of %s may have erased commits, so the check cannot be skipped: "+
				"run decree participant resume %[2]s, or give those commits up with --accept-contents", leader.ErrInvalid, name)
		}
	}
	return j.editLineages(ctx, names, func(_ rules.Cluster, l *txn.Lineage) { l.Tables = txn.Tables{} })
}

// GiveUpCommits ends the checks of the commits that some databases have acknowledged so far. The next Reconnect
// resolves their damage. It returns ErrInvalid for another kind of participant, and the errors of a Log.
func (a API) GiveUpCommits(ctx context.Context, names []string) error {
	j := a()
	if j == nil || !j.Enabled() {
		return leader.ErrNotLeader
	}
	for _, name := range names {
		if !j.HasMarkers(name) {
			return fmt.Errorf("%w: %q is not a PostgreSQL, MySQL or MariaDB database, so it has no contents to accept", leader.ErrInvalid, name)
		}
	}
	err := j.editLineages(ctx, names, rules.AcceptContents)
	for _, name := range names {
		err = cmp.Or(err, j.rememberCommits(ctx, name, rules.Remember{Replace: true}))
	}
	return err
}

// ResolveGivenUp resolves the damage of the commits that an operator has given up.
func (j *Job) ResolveGivenUp(ctx context.Context, name string) error {
	db := j.state.Database(name)
	for cursor, more := (txn.TxID{}), db.Lineage.Refreshed != 0; more; more = cursor != (txn.TxID{}) {
		var page []*txn.Transaction
		page, cursor = j.state.Commits(name, true, cursor)
		failures, err := j.EachBranch(ctx, db.GivenUp(page), func(ctx context.Context, tx *txn.Transaction, branch int) error {
			_, err := j.term.Propose(ctx, txn.Resolve{ID: tx.ID, Branch: branch, As: txn.Commit})
			return err
		})
		if err = cmp.Or(err, cmp.Or(failures...)); err != nil {
			return err
		}
	}
	return nil
}
