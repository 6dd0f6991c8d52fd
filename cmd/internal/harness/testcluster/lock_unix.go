//go:build unix

package testcluster

import (
	"errors"
	"os"
	"syscall"
)

// lockFile blocks until it has an exclusive lock, which lasts until the file is closed.
func lockFile(f *os.File) error {
	for {
		if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX); !errors.Is(err, syscall.EINTR) {
			return err
		}
	}
}
