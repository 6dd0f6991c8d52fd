// Package decreegorm runs GORM code in a decree transaction, on PostgreSQL and MySQL.
//
//	dbs := decreegorm.Databases{"orders": orders, "billing": billing}
//	id, _, err := decreegorm.Transact(ctx, decree, dbs, decreegorm.Options{Key: "order-4711"},
//		func(ctx context.Context, tx *decreegorm.Tx) (uint, error) {
//			order := Order{Item: "tea"}
//			if err := tx.DB("orders").Create(&order).Error; err != nil {
//				return 0, err
//			}
//			return order.ID, tx.DB("billing").Create(&Invoice{OrderID: order.ID}).Error
//		})
//
// It is a thin layer over package decreesql, which documents the behaviour and the
// requirements.
//
// GORM's PrepareStmt is accepted, and has no effect in a block. Do not turn it on inside
// the block for raw SQL in a hook, in gorm.G or in another session with NewDB, where it
// fails.
package decreegorm

import (
	"context"
	"fmt"
	"maps"

	"gorm.io/gorm"
	"gorm.io/gorm/clause"

	"github.com/decree-tx/decree/transport/branch/decreesql"
	"github.com/decree-tx/decree/transport/client"
)

// Databases maps the names of registered participants to the application's GORM handles for
// the same databases.
type Databases map[string]*gorm.DB

// Options configures a call to [Transact].
type Options = decreesql.Options

// JoinOptions configures a call to [JoinWith].
type JoinOptions = decreesql.JoinOptions

// A Tx is a [decreesql.Tx] whose databases are GORM handles.
type Tx struct {
	*decreesql.Tx
	handles Databases
}

// DB returns a GORM handle for the open transaction on a participant's database. Only
// statements on this handle are part of the transaction. GORM opens no transaction of its own
// for a write on it, and its Transaction method uses a savepoint. DB panics if the
// participant is not one of the block's [Databases].
func (t *Tx) DB(participant string) *gorm.DB {
	t.Tx.DB(participant) // This panics for an unknown name.
	return t.handles[participant]
}

// Transact is [decreesql.Transact] for GORM. It returns [decreesql.ErrNested] if one of the
// handles is already in a transaction.
func Transact[T any](ctx context.Context, c client.Cluster, dbs Databases, o Options, f func(context.Context, *Tx) (T, error)) (T, client.Result, error) {
	pools, err := dbs.pools()
	if err != nil {
		var none T
		return none, client.Result{}, err
	}
	return decreesql.Transact(ctx, c, pools, o, func(ctx context.Context, tx *decreesql.Tx) (T, error) {
		return f(ctx, dbs.bind(ctx, tx))
	})
}

// Join is [decreesql.Join] for GORM. It returns [decreesql.ErrNested] if one of the handles
// is already in a transaction.
func Join(ctx context.Context, c client.Cluster, dbs Databases, header string, f func(context.Context, *Tx) error) error {
	return JoinWith(ctx, c, dbs, header, JoinOptions{}, f)
}

// JoinWith is like [Join], but takes options.
func JoinWith(ctx context.Context, c client.Cluster, dbs Databases, header string, o JoinOptions, f func(context.Context, *Tx) error) error {
	pools, err := dbs.pools()
	if err != nil {
		return err
	}
	return decreesql.JoinWith(ctx, c, pools, header, o, func(ctx context.Context, tx *decreesql.Tx) error {
		return f(ctx, dbs.bind(ctx, tx))
	})
}

func (dbs Databases) pools() (decreesql.Databases, error) {
	pools := decreesql.Databases{}
	for name, db := range dbs {
		if _, open := db.Statement.ConnPool.(gorm.TxCommitter); open {
			return nil, fmt.Errorf("%w (%q)", decreesql.ErrNested, name)
		}
		pool, err := db.DB()
		if err != nil {
			return nil, fmt.Errorf("decree: get the connection pool of %q: %w", name, err)
		}
		pools[name] = pool
	}
	return pools, nil
}

// bind makes handles that send every statement to the block's transactions. GORM recognizes a
// *sql.Tx as an open transaction, and so never sends a BEGIN or COMMIT of its own, which on
// PostgreSQL would commit the branch ahead of the decision.
func (dbs Databases) bind(ctx context.Context, tx *decreesql.Tx) *Tx {
	handles := Databases{}
	for name, db := range dbs {
		// A session with a context has its own copies of the configuration and the statement.
		handle := db.WithContext(ctx)
		handle.ConnPool, handle.Statement.ConnPool = tx.DB(name), tx.DB(name)
		handles[name] = withoutStatementCache(handle)
	}
	return &Tx{Tx: tx, handles: handles}
}

// withoutStatementCache makes a session with PrepareStmt run its statements directly. GORM shares
// one cache among all sessions, but database/sql does not let a block's transaction and the pool
// use each other's statements.
//
// Registering a callback would race with the application's queries, and some libraries need the
// ConnPool to be a *sql.Tx. A scope covers raw SQL, and the clause builders cover sessions with
// NewDB, which drop the scopes.
func withoutStatementCache(db *gorm.DB) *gorm.DB {
	bypass := func(s *gorm.Statement) {
		for cached, ok := s.ConnPool.(*gorm.PreparedStmtTX); ok; cached, ok = s.ConnPool.(*gorm.PreparedStmtTX) {
			s.ConnPool = cached.Tx
		}
	}
	db.ClauseBuilders = maps.Clone(db.ClauseBuilders)
	for _, name := range []string{"SELECT", "INSERT", "UPDATE", "DELETE"} {
		build := db.ClauseBuilders[name]
		if build == nil {
			build = clause.Clause.Build
		}
		db.ClauseBuilders[name] = func(c clause.Clause, builder clause.Builder) {
			if s, ok := builder.(*gorm.Statement); ok {
				bypass(s)
			}
			build(c, builder)
		}
	}
	return db.Scopes(func(db *gorm.DB) *gorm.DB {
		bypass(db.Statement)
		return db
	}).Session(&gorm.Session{})
}
