//go:build !linux

package cluster

// dropCache does nothing on this system.
func dropCache(string) error { return nil }
