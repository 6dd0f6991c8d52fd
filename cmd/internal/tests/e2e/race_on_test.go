//go:build race

package e2e

// raceEnabled has the child processes built as this test is.
const raceEnabled = true
