package storage

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"
)

const (
	// lockFile is locked by the process that has the directory open. The log stores lock
	// files of their own, which differ.
	lockFile = "lock"
	// lockTimeout is how long to wait for another process that is just ending.
	lockTimeout = time.Second
	// lockRetryInterval is the time between attempts.
	lockRetryInterval = 20 * time.Millisecond
)

// lockDir takes a directory for this process. Closing the file gives it back.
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

// checkNotLocked fails where another process has the directory. It makes no file.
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

// awaitLock tries until lockTimeout.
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
