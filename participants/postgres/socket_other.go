//go:build !linux

package postgres

import "syscall"

// userTimeout does nothing on systems without TCP_USER_TIMEOUT, as in libpq.
func userTimeout(int) func(network, address string, c syscall.RawConn) error { return nil }
