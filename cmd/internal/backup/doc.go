// Package backup takes scheduled backups of a cluster's state, and reads and writes backup files.
//
// The leader streams its state to a [Store], reads it back, and then writes a marker next to it.
// Only a backup with a marker counts for the schedule, for retention and for a restore. A marker is
// used because S3 cannot rename an object.
//
// The names in the store are the only record of the schedule. A new leader lists them to learn when
// the next backup is due, so nothing is added to the Raft log, and a leader whose own directory has
// no recent backup takes one at once.
//
// The store is never trusted to respond. No call to it holds a lock of the node, and a call that
// hangs is abandoned.
package backup
