//go:build darwin || freebsd

package storage

import (
	"errors"
	"fmt"
	"os"
	"syscall"
)

// Free returns the number of bytes available to unprivileged processes on the file system.
func (d Dir) Free() (int64, error) {
	var st syscall.Statfs_t
	if err := syscall.Statfs(d.dir, &st); err != nil {
		return 0, &os.PathError{Op: "statfs", Path: d.dir, Err: err}
	}
	return int64(st.Bavail) * int64(st.Bsize), nil
}

// Reserved returns 0, because this system cannot reserve space.
func (d Dir) Reserved() (int64, error) { return 0, nil }

// Cost returns how much free space it takes to reserve that many more bytes.
func (d Dir) Cost(bytes int64) int64 { return bytes }

// Reserve returns an error that wraps errors.ErrUnsupported.
func (d Dir) Reserve(int64) error {
	return fmt.Errorf("reserve blocks on this system: %w", errors.ErrUnsupported)
}
