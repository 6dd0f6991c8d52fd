// Package e2e tests decree as real processes on loopback. The tests build the binary themselves,
// and those that start it are skipped under -short.
package e2e
