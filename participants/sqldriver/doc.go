// Package sqldriver has the logic that the SQL drivers share. It waits for a database to become
// usable, caches fences, deletes marker rows that are older than the horizon, queues callers for
// connections, tracks which prepares wait for locks, and chooses the primary after a failover.
//
// It contains no SQL. Each driver supplies the functions that query its server.
package sqldriver
