package decreesql

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/branch/internal/sqlbranch"
	"github.com/decree-tx/decree/transport/client"
)

// A block implements [client.Sessions] for one call to Transact or Join.
type block struct {
	dbs Databases
	tx  *Tx // the transaction of the latest attempt
}

// Run returns the connections to their pools before the commit, because a prepared branch no
// longer needs its session.
func (k *block) Run(ctx context.Context, global *client.Tx, work func(context.Context) error) error {
	tx := &Tx{global: global}
	k.tx = tx
	defer tx.closed.Store(true)
	release := sync.OnceFunc(func() { tx.release(ctx) })
	defer release()
	for _, external := range global.External() {
		if external.SQL == nil {
			return fmt.Errorf("decree: the cluster supplied no SQL for branch %d (%q); register the participant with the postgres or mysql driver, and upgrade all nodes",
				external.Branch, external.Participant)
		}
		conn, err := k.dbs[external.Participant].Conn(ctx)
		if err != nil {
			return fmt.Errorf("decree: connect to %q: %w", external.Participant, err)
		}
		tx.branches = append(tx.branches, &blockBranch{participant: external.Participant, sql: external.SQL, conn: conn})
	}
	if err := inParallel(tx.branches, func(b *blockBranch) error { return b.begin(ctx) }); err != nil {
		return err
	}

	// Release the locks when ctx is done, even if work hangs. The deferred call waits for this one.
	stop := context.AfterFunc(ctx, release)
	defer stop()
	if err := work(context.WithValue(ctx, blockKey{}, tx)); err != nil {
		return err
	}
	if !stop() {
		return context.Cause(ctx)
	}
	for _, b := range tx.branches {
		if err := b.session.finish(); err != nil {
			return fmt.Errorf("decree: the transaction on %q failed, but the function returned no error: %w", b.participant, err)
		}
	}
	return inParallel(tx.branches, func(b *blockBranch) error { return b.prepare(ctx) })
}

// Discard takes new connections, because any session can end a prepared branch. decree's
// orphan scan rolls back what it misses.
func (k *block) Discard(ctx context.Context) {
	ctx, cancel := sqlbranch.RollbackContext(ctx)
	defer cancel()
	_ = inParallel(k.tx.branches, func(b *blockBranch) error {
		if !b.mayBePrepared {
			return nil
		}
		conn, err := k.dbs[b.participant].Conn(ctx)
		if err == nil {
			rollBack(ctx, conn, b.sql.GetDiscard())
		}
		return err
	})
}

// Conflict also recognizes an ignored conflict that made the next statement fail.
func (k *block) Conflict(err error) bool {
	return isConflict(err) || (sqlState(err) == inFailedTransaction || is(err, savepointGone)) &&
		slices.ContainsFunc(k.tx.branches, func(b *blockBranch) bool { return b.session != nil && isConflict(b.session.finish()) })
}

// release rolls back the branches that still have their connections, even if ctx is done.
func (t *Tx) release(ctx context.Context) {
	open := slices.DeleteFunc(slices.Clone(t.branches), func(b *blockBranch) bool { return b.conn == nil })
	_ = inParallel(open, func(b *blockBranch) error {
		if b.session != nil {
			_ = b.session.finish()
		}
		ctx, cancel := sqlbranch.RollbackContext(ctx)
		defer cancel()
		rollBack(ctx, b.conn, b.sql.GetRollback())
		return nil
	})
}

// inParallel calls f for every branch, and waits for all calls.
func inParallel(branches []*blockBranch, f func(*blockBranch) error) error {
	if len(branches) == 0 {
		return nil
	}
	errs := make([]error, len(branches))
	var others sync.WaitGroup
	for i := 1; i < len(branches); i++ {
		others.Go(func() { errs[i] = f(branches[i]) })
	}
	errs[0] = f(branches[0])
	others.Wait()
	return errors.Join(errs...)
}

// A blockBranch runs the statements that decree supplied for one branch.
type blockBranch struct {
	participant   string
	sql           *decreev1.BranchSQL
	conn          *sql.Conn // nil once prepare has succeeded
	session       *session  // nil until begin has succeeded
	mayBePrepared bool
}

func (b *blockBranch) postgres() bool { return b.sql.GetDialect() == "postgres" }

func (b *blockBranch) begin(ctx context.Context) error {
	err := b.exec(ctx, append([]string{"BEGIN"}, b.sql.GetBegin()...))
	switch {
	case sqlState(err) == uniqueViolation || is(err, duplicateEntry):
		// An older node's statements report the marker row in this way. An application must not
		// mistake it for its own row.
		err = errors.New("decree has aborted this branch, or it was already started")
	case err == nil:
		b.session, err = openSession(context.WithoutCancel(ctx), b.conn, mysqlerr.EndsTransaction)
	}
	if err != nil {
		return fmt.Errorf("decree: begin the branch on %q: %w", b.participant, err)
	}
	b.session.savepoints, b.session.postgres = true, b.postgres()
	return nil
}

// prepare prepares the branch and returns its connection to the pool.
func (b *blockBranch) prepare(ctx context.Context) error {
	b.mayBePrepared = true
	if err := b.exec(ctx, leavingIdle(b.sql.GetPrepare())); err != nil {
		return fmt.Errorf("decree: prepare the branch on %q: %w", b.participant, err)
	}
	_ = b.conn.Close()
	b.conn = nil
	return nil
}

// leavingIdle changes statements that end in an empty read-only transaction so that they end
// in none. That transaction stops late writes, which the session already refuses.
func leavingIdle(statements []string) []string {
	last := len(statements) - 1
	if last > 0 && (statements[last] == "BEGIN READ ONLY" || statements[last] == "START TRANSACTION READ ONLY") {
		return statements[:last]
	}
	return append(slices.Clip(statements), "ROLLBACK")
}

// exec runs statements until one fails. PostgreSQL accepts all of them in one round trip.
func (b *blockBranch) exec(ctx context.Context, statements []string) error {
	if b.postgres() {
		statements = []string{strings.Join(statements, ";\n")}
	}
	for _, statement := range statements {
		if _, err := b.conn.ExecContext(ctx, statement); err != nil {
			return err
		}
	}
	return nil
}

// rollBack runs decree's rollback or discard statements and a ROLLBACK, and releases conn.
// Which statements apply depends on how far the branch got. After any other error the
// session may have kept a lock or a setting, so it is closed.
func rollBack(ctx context.Context, conn *sql.Conn, statements []string) {
	clean := true
	for _, statement := range statements {
		_, err := conn.ExecContext(ctx, statement)
		clean = clean && (err == nil || sqlState(err) == undefinedObject ||
			is(err, xaUnknown, xaWrongState, xaOutside, mysqlerr.XARolledBack, xaTimeout, xaDeadlock))
	}
	if _, err := conn.ExecContext(ctx, "ROLLBACK"); err != nil || !clean {
		discard(conn)
	}
	_ = conn.Close()
}
