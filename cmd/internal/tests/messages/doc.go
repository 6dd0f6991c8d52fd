// Package messages tests and measures decree as a replacement for an outbox table, with three nodes
// and each message broker in processes of their own. It contains only tests and benchmarks.
package messages
