// Package threads keeps a server process from waking threads that have nothing to do. By default,
// the Go runtime wakes several for each transaction, and a wakeup often costs more than its task.
//
// It affects the whole process, so libraries must not use it.
package threads
