package storage

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"
)

const (
	// lockFile is locked by the process that has the directory open. The log stores' own locks are not enough,
	// because each store locks a different file.
	lockFile = "lock"
	// lockTimeout is how long to wait for a process that is exiting to release the lock.
	lockTimeout       = time.Second
	lockRetryInterval = 20 * time.Millisecond
)

// lockDir locks a directory exclusively. Closing the returned file releases the lock.
func lockDir(dir string) (*os.File, error) {
	f, err := os.OpenFile(filepath.Join(dir, lockFile), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if err := awaitLock(f, false); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// checkNotLocked returns ErrDirInUse if another process holds the lock. It does not create the lock file.
func checkNotLocked(dir string) error {
	f, err := os.Open(filepath.Join(dir, lockFile))
	switch {
	case errors.Is(err, os.ErrNotExist):
		return nil
	case err != nil:
		return err
	}
	return errors.Join(awaitLock(f, true), f.Close())
}

// awaitLock retries tryLock for up to lockTimeout.
func awaitLock(f *os.File, shared bool) error {
	for deadline := time.Now().Add(lockTimeout); ; time.Sleep(lockRetryInterval) {
		ok, err := tryLock(f, shared)
		switch {
		case err != nil:
			return &os.PathError{Op: "lock", Path: f.Name(), Err: err}
		case ok:
			return nil
		case time.Now().After(deadline):
			return fmt.Errorf("%w: %s is locked", ErrDirInUse, f.Name())
		}
	}
}
