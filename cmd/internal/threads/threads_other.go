//go:build !linux

package threads

// WakeFewer does nothing here, because its benefit was measured only on Linux.
func WakeFewer() {}
