// Package decreepg lets a service's own PostgreSQL database take part in decree
// transactions, using pgx. It supports transaction blocks, single prepared transactions and
// the try-confirm-cancel pattern.
//
// # Blocks
//
// [Transact] runs a function with a pgx.Tx on each of several pools, and commits all of them or
// none. Most applications need nothing else.
//
// # Prepared transactions
//
// Use [Run] when an application opens an interactive decree transaction and runs one
// branch itself, with its own code in its own database. The application enlists the
// branch, does the work, and passes the vote to Commit:
//
//	tx, err := decree.Begin(ctx, 0)
//	...
//	orders, err := tx.Enlist(ctx, client.External("orders"))
//	...
//	vote, err := decreepg.Run(ctx, pool, orders, func(ctx context.Context, tx pgx.Tx) error {
//		_, err := tx.Exec(ctx, "INSERT INTO purchase (item, buyer) VALUES ($1, $2)", item, buyer)
//		return err
//	})
//	...
//	result, err := tx.Commit(ctx, orders.Voted(vote))
//
// Run inserts a marker row, which later proves how the branch ended, calls the function,
// and executes PREPARE TRANSACTION. The database then keeps the transaction and its locks
// until decree decides and its postgres driver finishes it. The connection is released
// immediately, and the branch no longer depends on the application. If the application
// crashes before Commit, decree aborts the transaction when it times out and rolls back
// the prepared branch. [Begin] does the same in separate steps.
//
// The requirements are:
//
//   - Register the database with the driver "postgres", and enlist the branch under
//     the registered name. Use --catalogue '{}' if applications run all of its branches
//     themselves. Registration creates the tables. The application's role needs INSERT
//     and SELECT on decree_branch, and SELECT on decree_fence.
//   - decree's driver must log in with the application's role or as a superuser,
//     because PostgreSQL lets no other role finish a prepared transaction. Otherwise
//     the branch stays prepared, and decree reports error 42501 until you fix the role.
//   - The branch must not use temporary objects, LISTEN, NOTIFY or WITH HOLD cursors.
//     PREPARE TRANSACTION rejects these, and the branch votes no.
//
// Use [Read] for a branch that only reads. It votes read-only and leaves nothing in the
// database.
//
// # Try, confirm, cancel
//
// [NewTCC] creates a server for a [branch.TCC], whose three methods each run in their own
// transaction. It does not use prepared transactions, so max_prepared_transactions can be
// 0. It holds no locks between try and confirm, which suits long-running or highly
// contended work. Register the service with the driver "grpc". The three barrier tables,
// including decree_tcc, are created in the default schema of the connection's search_path.
//
// The methods run at READ COMMITTED, where each statement sees the data committed before
// it began. The barrier relies on this to read the fence after locking the branch's row. A
// method that makes a decision based on a row must therefore lock the row (SELECT ... FOR
// UPDATE) or put the condition in the statement (UPDATE ... WHERE balance >= $1).
package decreepg
