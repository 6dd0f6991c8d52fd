// Package sqlblock runs the database branches of a transaction block, for decreesql and decreepg.
// It decides the order of the steps, and imports no database driver.
package sqlblock

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/branch/internal/sqlbranch"
	"github.com/decree-tx/decree/transport/client"
)

// A Conn is a pooled connection that runs one branch. Its methods are called one at a time, but
// the application's function may still be running when Finish is called with a context that is done.
type Conn interface {
	Begin(ctx context.Context) error
	// Finish stops the function from using the connection, and returns the error of a failed
	// statement. It is idempotent, and can be called without Begin.
	Finish(ctx context.Context) error
	// Prepare prepares the branch, or commits a simulated one. If that succeeds, it releases the connection.
	Prepare(ctx context.Context) error
	// CheckDeferred returns the error of a deferred constraint in a simulated branch, which
	// a real one would get from Prepare.
	CheckDeferred(ctx context.Context) error
	// RollBack runs statements and a ROLLBACK, and releases the connection.
	RollBack(ctx context.Context, statements []string)
}

// ErrEndStatement is the error for a statement that [EndsTransaction].
var ErrEndStatement = errors.New("do not run COMMIT or ROLLBACK in a branch's transaction; decree ends it")

// CheckDeferredSQL makes PostgreSQL check the deferred constraints.
const CheckDeferredSQL = "SET CONSTRAINTS ALL IMMEDIATE"

// A Block implements [client.Sessions] and [client.LocalSessions] for one call to Transact or Join.
type Block[C Conn] struct {
	Connect func(ctx context.Context, participant string, sql *decreev1.BranchSQL) (C, error)
	// IsConflict reports whether an attempt's error can be retried. ignored has the errors of its
	// failed statements.
	IsConflict func(err error, ignored []error) bool

	branches []*branch[C] // of the latest attempt
}

type branch[C Conn] struct {
	client.ExternalBranch
	conn                    C
	failure                 error // from Finish
	mayBePrepared, released bool
	awaitsOutcome           bool // it is simulated, and EndLocal will end it
}

// Conns holds the connections of one attempt.
type Conns[C Conn] struct{ branches []*branch[C] }

// Conns returns the connections of the current attempt.
func (k *Block[C]) Conns() Conns[C] { return Conns[C]{k.branches} }

// Of returns a participant's connection, and panics if there is none.
func (c Conns[C]) Of(participant string) C {
	for _, b := range c.branches {
		if b.Participant == participant {
			return b.conn
		}
	}
	panic(fmt.Sprintf("decree: %q is not one of the databases of this transaction block", participant))
}

// Run returns the connections to their pools before the commit, because a prepared branch no
// longer needs its session.
func (k *Block[C]) Run(ctx context.Context, tx *client.Tx, work func(context.Context) error) error {
	k.branches = nil
	release := sync.OnceFunc(func() { k.release(ctx) })
	defer release()
	for _, external := range tx.External() {
		if external.SQL == nil {
			return fmt.Errorf("decree: the cluster supplied no SQL for branch %d (%q); register the participant with the postgres or mysql driver",
				external.Branch, external.Participant)
		}
		conn, err := k.Connect(ctx, external.Participant, external.SQL)
		if err != nil {
			return fmt.Errorf("decree: connect to %q: %w", external.Participant, err)
		}
		k.branches = append(k.branches, &branch[C]{ExternalBranch: external, conn: conn})
	}
	if err := k.begin(ctx); err != nil {
		return err
	}

	// Release the locks when ctx is done, even if work hangs. The deferred call waits for this one.
	stop := context.AfterFunc(ctx, release)
	defer stop()
	if err := work(ctx); err != nil {
		return err
	}
	if !stop() {
		return context.Cause(ctx)
	}
	for _, b := range k.branches {
		if err := b.conn.Finish(context.WithoutCancel(ctx)); err != nil {
			return fmt.Errorf("decree: the transaction on %q failed, but the function returned no error: %w", b.Participant, err)
		}
	}
	return inParallel(k.branches, func(b *branch[C]) error {
		if err := b.prepare(ctx); err != nil {
			return fmt.Errorf("decree: prepare the branch on %q: %w", b.Participant, err)
		}
		return nil
	})
}

func (b *branch[C]) prepare(ctx context.Context) error {
	if b.SQL.GetDialect() == client.SimulatedDialect {
		b.awaitsOutcome = true
		return b.conn.CheckDeferred(ctx)
	}
	b.mayBePrepared = true
	err := b.conn.Prepare(ctx)
	b.released = err == nil
	return err
}

// EndLocal implements [client.LocalSessions]. After a commit fails, it rolls the other branches back.
func (k *Block[C]) EndLocal(ctx context.Context, commit bool) (err error) {
	for _, b := range k.branches {
		if !b.awaitsOutcome {
			continue
		}
		b.awaitsOutcome = false
		if commit && err == nil {
			if err = b.conn.Prepare(context.WithoutCancel(ctx)); err == nil {
				continue
			}
			err = fmt.Errorf("decree: commit the simulated branch on %q: %v", b.Participant, err) // Not %w: the block must not run again.
		}
		ctx, cancel := sqlbranch.RollbackContext(ctx)
		b.conn.RollBack(ctx, nil)
		cancel()
	}
	return err
}

// begin starts the PostgreSQL branches one after another, because a pooler assigns its server
// connection at BEGIN. A MySQL branch needs a session of its own, and already has it.
func (k *Block[C]) begin(ctx context.Context) error {
	sequences := [][]*branch[C]{nil}
	for _, b := range k.branches {
		if b.SQL.GetDialect() == "postgres" {
			sequences[0] = append(sequences[0], b)
		} else {
			sequences = append(sequences, []*branch[C]{b})
		}
	}
	return inParallel(sequences, func(sequence []*branch[C]) error {
		for _, b := range sequence {
			if err := b.conn.Begin(ctx); err != nil {
				return fmt.Errorf("decree: begin the branch on %q: %w", b.Participant, err)
			}
		}
		return nil
	})
}

// release rolls back the branches that still have their connections, even if ctx is done.
func (k *Block[C]) release(ctx context.Context) {
	open := slices.DeleteFunc(slices.Clone(k.branches), func(b *branch[C]) bool { return b.released || b.awaitsOutcome })
	_ = inParallel(open, func(b *branch[C]) error {
		b.failure = b.conn.Finish(ctx)
		ctx, cancel := sqlbranch.RollbackContext(ctx)
		defer cancel()
		b.conn.RollBack(ctx, b.SQL.GetRollback())
		return nil
	})
}

// Discard takes new connections, because any session can end a prepared branch. decree's
// orphan scan rolls back what it misses.
func (k *Block[C]) Discard(ctx context.Context) {
	ctx, cancel := sqlbranch.RollbackContext(ctx)
	defer cancel()
	_ = inParallel(k.branches, func(b *branch[C]) error {
		if !b.mayBePrepared {
			return nil
		}
		conn, err := k.Connect(ctx, b.Participant, b.SQL)
		if err == nil {
			conn.RollBack(ctx, b.SQL.GetDiscard())
		}
		return err
	})
}

// Conflict implements [client.Sessions].
func (k *Block[C]) Conflict(err error) bool {
	var ignored []error
	for _, b := range k.branches {
		ignored = append(ignored, b.failure)
	}
	return k.IsConflict(err, ignored)
}

// inParallel calls f for every item, and waits for all calls.
func inParallel[T any](items []T, f func(T) error) error {
	if len(items) == 0 {
		return nil
	}
	errs := make([]error, len(items))
	var others sync.WaitGroup
	for i := 1; i < len(items); i++ {
		others.Go(func() { errs[i] = f(items[i]) })
	}
	errs[0] = f(items[0])
	others.Wait()
	return errors.Join(errs...)
}

// PrepareSQL returns the statements that prepare a branch. It leaves out the empty read-only
// transaction at their end, because a finished [Conn] already refuses late writes. closedAll means
// that the application has closed all cursors, including the one that the first statement names.
func PrepareSQL(sql *decreev1.BranchSQL, closedAll bool) []string {
	if sql.GetDialect() == client.SimulatedDialect {
		return []string{"COMMIT"}
	}
	statements := slices.Clone(sql.GetPrepare())
	if closedAll && len(statements) > 0 && strings.HasPrefix(statements[0], "CLOSE ") {
		statements[0] = "CLOSE ALL"
	}
	last := len(statements) - 1
	if last > 0 && (statements[last] == "BEGIN READ ONLY" || statements[last] == "START TRANSACTION READ ONLY") {
		return statements[:last]
	}
	return append(statements, "ROLLBACK")
}
