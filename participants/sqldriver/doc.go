// Package sqldriver is what the drivers for SQL databases do alike, whatever the
// server: they wait until the database is fit, remember the fences that it keeps,
// delete the marker rows that lie before the horizon, queue for connections, and track
// which prepares wait for locks.
//
// It refuses to know any SQL: each driver brings the functions that talk with its
// server.
package sqldriver
