// Package mysql implements the participant driver for MariaDB and MySQL. Each
// branch is an XA transaction. Its first write is a marker row, which later
// proves the branch's outcome.
//
// The driver finishes a branch that another node prepared only after the server
// shows that no session holds it, and reports success only when the marker row
// is visible. DESIGN.md in this directory explains why.
//
// The driver requires MariaDB 10.5 or later, or MySQL 8.0.29 or later. Older
// servers are rejected at registration.
//
// # Statements
//
// Statements behave as they do for other clients. They run with the sql_mode,
// time zone and role of a new connection, and see no session state from earlier
// branches. Regardless of the server's settings and the DSN, the driver always
// uses strict mode and the utf8mb4 character set. [Config.Isolation] sets the
// isolation level.
//
// A statement must be a SELECT, VALUES, WITH, INSERT, UPDATE, DELETE, REPLACE
// or CALL. It uses question marks as placeholders and must not contain comments
// or semicolons. Numbers are passed without loss of precision.
//
// As in other databases, expect_rows counts the rows that a statement returned
// or matched, whether or not it changed them. A row that ON DUPLICATE KEY
// UPDATE or REPLACE inserts or updates counts as one row. The server's own
// count, which is 2 for an updated row, is also accepted.
//
// A branch that writes to a non-transactional table (MyISAM, Aria, MEMORY or
// CSV) is refused, because an abort could not undo the write, unless
// [Config.Accept] has the table.
//
// A branch that only reads votes read-only and leaves nothing in the database.
// Locking reads (FOR UPDATE) hold their locks until the decision, as writes do.
package mysql
