//go:build !failpoints

// Package failpoints lets tests with real processes hold a node at a named step. It does nothing
// unless the binary is built with the failpoints tag, which a release is not.
package failpoints

import "time"

// Hold marks a step at which tests can hold a node.
func Hold(string) {}

// Snapshots returns zeros, which select the default snapshot settings.
func Snapshots() (entries uint64, interval time.Duration) { return 0, 0 }
