package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
)

// Sync makes durable everything that Inspect and Open will read, including the unsynced writes
// of a killed process. It visits only the node's own files, because the directory may
// hold others, such as lost+found, that the node cannot read.
func (d Dir) Sync() error {
	// This also waits for a killed process that is still inside its last write.
	if err := checkNotLocked(d.dir); err != nil {
		return err
	}
	fsys := d.fileSystem()
	for _, name := range slices.Concat(nodeFiles, []string{rebuildDir, rebuiltDir}) {
		if name == HistoryDir {
			continue // it may have many files, and its owner syncs what a snapshot relies on
		}
		syncFile := fsys.syncFile
		if name == boltFile || name == walDir {
			// After a failed sync Linux keeps the pages readable, marks them clean and
			// reports success for the next sync. The log is the only place where such
			// pages are used: every other file is renamed into place after its sync.
			syncFile = func(path string) error { return errors.Join(fsys.syncFile(path), fsys.dropCache(path)) }
		}
		if err := syncTree(d.path(name), syncFile, fsys.syncDir); err != nil {
			return fmt.Errorf("sync the data directory: %w", err)
		}
	}
	if err := fsys.syncDir(d.dir); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("sync the data directory: %w", err)
	}
	return nil
}

// syncTree syncs a file, or a directory and everything in it. It follows symbolic links, as
// the log stores do. A path that does not exist is not an error.
func syncTree(path string, syncFile, syncDir func(string) error) error {
	info, err := os.Stat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	case info.Mode().IsRegular():
		return syncFile(path)
	case !info.IsDir():
		return nil
	}
	entries, err := os.ReadDir(path)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if e.Name() == "lost+found" { // The directory is a mount point.
			continue
		}
		if err := syncTree(filepath.Join(path, e.Name()), syncFile, syncDir); err != nil {
			return err
		}
	}
	return syncDir(path)
}

// syncFile makes a file's content durable, whichever process wrote it.
func syncFile(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

// makeDir creates the data directory if it is missing, and makes its path durable. It cannot
// know which parents a killed process created, so it syncs all of them until the node has an
// identity.
func (d Dir) makeDir() error {
	if exists(d.path(IdentityFile)) {
		return nil
	}
	if err := os.MkdirAll(d.dir, 0o700); err != nil {
		return err
	}
	dir, err := filepath.Abs(d.dir)
	if err != nil {
		return err
	}
	for dir != filepath.Dir(dir) {
		dir = filepath.Dir(dir)
		err := d.fileSystem().syncDir(dir)
		// The node did not create a parent that it cannot open, or one on a read-only file system.
		foreign := errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EROFS) ||
			errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported)
		if err != nil && !foreign {
			return err
		}
	}
	return nil
}
