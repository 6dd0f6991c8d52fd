//go:build !unix

package storage

import "os"

// tryLock always succeeds on this system, where only bbolt's own lock excludes other processes.
func tryLock(*os.File, bool) (bool, error) { return true, nil }
