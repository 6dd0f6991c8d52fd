// Package postgres implements the participant driver for PostgreSQL. Each branch is a database transaction that
// is prepared with PREPARE TRANSACTION and finished with COMMIT PREPARED or ROLLBACK PREPARED.
//
// The outcome of each branch is recorded in marker tables in the database. When a commit finds no prepared
// transaction, the driver reports success or a heuristic outcome only on the evidence of those tables.
//
// See DESIGN.md in this directory for the reasons behind the design.
package postgres
