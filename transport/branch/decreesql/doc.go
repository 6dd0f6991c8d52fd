// Package decreesql lets a service's own databases take part in decree transactions, using
// database/sql.
//
// # Transaction blocks
//
// [Transact] runs a function with an open transaction on each of several PostgreSQL or
// MySQL databases, and commits all of them or none:
//
//	dbs := decreesql.Databases{"orders": orders, "billing": billing}
//	id, _, err := decreesql.Transact(ctx, decree, dbs, decreesql.Options{Key: "order-4711"},
//		func(ctx context.Context, tx *decreesql.Tx) (id int64, err error) {
//			err = tx.DB("orders").QueryRowContext(ctx, "INSERT INTO orders (item) VALUES ('tea') RETURNING id").Scan(&id)
//			if err != nil {
//				return 0, err
//			}
//			_, err = tx.DB("billing").ExecContext(ctx, "INSERT INTO invoice (order_id) VALUES (?)", id)
//			return id, err
//		})
//
// [Join] does the same in a service that received another service's transaction in a
// header. decree supplies the statements that begin and prepare each branch, so the schema
// comes from the participant's registration. A wait for a lock ends after 2 seconds, unless
// the registration or [Options.LockTimeout] sets another limit. With [Options.Attempts], such
// a conflict runs the function again. Transact returns [ErrNested] inside another block.
//
// Blocks are tested with pgx's stdlib driver, lib/pq and go-sql-driver/mysql, and are rejected
// on MariaDB. Package decreegorm adapts them to GORM. docs/build/go-sdk.md describes the
// database setup, and docs/reference/blocks.md states the guarantees.
//
// The rest of this package is only for MariaDB 10.5 or MySQL 8.0.29 or later, with
// go-sql-driver/mysql. It has been tested with MariaDB 10.11 and MySQL 9.7.
//
// # Single branches
//
// Use [Run] when an application opens an interactive decree transaction itself and runs
// one branch in its own database:
//
//	tx, err := decree.Begin(ctx, 0)
//	...
//	payment, err := tx.Enlist(ctx, client.External("payments"))
//	...
//	vote, err := decreesql.Run(ctx, db, payment, func(ctx context.Context, tx *sql.Tx) error {
//		_, err := tx.ExecContext(ctx, "INSERT INTO payment (payer, amount) VALUES (?, ?)", payer, amount)
//		return err
//	})
//	...
//	result, err := tx.Commit(ctx, payment.Voted(vote))
//
// The function receives a real *sql.Tx on a connection with an open XA transaction that
// contains the marker row. It must not call Commit or Rollback, because decree ends the
// transaction.
//
// After a statement fails, MariaDB and MySQL normally continue the transaction and would
// prepare it without that statement's changes. To prevent this, any failed statement makes
// the branch vote no, even if the function ignores the error. Handle expected conflicts in
// SQL, with INSERT IGNORE or ON DUPLICATE KEY UPDATE.
//
// MySQL detaches a prepared branch from its session, so the connection returns to the pool
// unchanged. MariaDB keeps the branch attached, which prevents other sessions from
// finishing it, and so does MySQL with xa_detach_on_prepare = OFF. In those cases the
// package closes the connection and returns the vote after the session has ended, so each
// branch costs the pool one connection.
//
// The requirements are:
//
//   - Register the database with the driver "mysql", and enlist the branch under the
//     registered name. Use --catalogue '{}' if applications run all of its branches
//     themselves. Registration creates the tables. The application's user needs INSERT
//     and SELECT on decree_branch, and SELECT on decree_fence.
//   - If decree logs in as a different user than the application, decree's user needs
//     CONNECTION ADMIN (CONNECTION_ADMIN on MySQL). Without it, an application that
//     hangs during a branch keeps its locks until its session ends.
//   - A proxy in front of the database must map each connection to one session, with
//     no multiplexing or read/write splitting.
//   - The branch must not run statements that commit implicitly, such as CREATE TABLE,
//     or use temporary tables on MySQL. The server rejects these in an XA transaction.
//   - The branch must not write to non-transactional tables, such as MyISAM tables, which
//     keep the writes whatever the decision. Such a branch votes no, unless
//     [Config.AcceptNontransactional] is set. The write goes unnoticed if the branch
//     uses an Aria table, or creates or drops a temporary table.
//
// Use [Read] for a branch that only reads. It votes read-only and leaves nothing in the
// database.
//
// # Try, confirm, cancel
//
// [NewTCC] creates a server for a [branch.TCC], whose three methods each run in an
// ordinary transaction. It holds no locks or connections between try and confirm. Register
// the service with the driver "grpc". The three barrier tables, including decree_tcc, are
// created in the connection's database.
//
// The methods run at READ COMMITTED. A method that makes a decision based on a row must
// lock the row (SELECT ... FOR UPDATE) or put the condition in the statement (UPDATE ...
// WHERE balance >= ?).
package decreesql
