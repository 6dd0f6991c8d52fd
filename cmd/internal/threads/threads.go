// Package threads keeps a server process from waking threads that have nothing to do. Without it,
// the Go runtime wakes more threads for a transaction than the work needs, and each wakeup costs
// more than most of that work.
//
// It affects the whole process, so libraries must not use it.
package threads
