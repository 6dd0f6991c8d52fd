// Package marker defines what decree stores in an SQL database: the names of branches, and the
// tables that prove their outcomes.
//
// It builds the names (PostgreSQL's gid, and the XID of MariaDB and MySQL) and the SQL for the
// marker tables. The drivers and the libraries in transport/branch both use it, so a branch leaves
// the same records whether decree or an application runs it. The package imports no database driver
// and opens no connections.
//
// # The marker
//
// A branch's transaction starts by inserting a marker row into decree_branch, with the branch's
// name as its key. The row becomes visible when the branch commits, and so proves the commit (R9).
// An abort inserts a tombstone with the same key. The primary key allows only one of the two rows,
// so a branch that arrives after its abort cannot be prepared (R8).
package marker
