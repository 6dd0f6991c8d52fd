package storage

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"
)

const (
	// New content is staged in rebuildDir. That is inside the data directory, which may be a mount point, so
	// that renames stay on one file system. Once the content is complete and the old content has been moved
	// away, rebuildDir is renamed to rebuiltDir. A node refuses to start while either exists.
	rebuildDir = "rebuild"
	rebuiltDir = "rebuilt"
	// replacedPrefix is the prefix of the subdirectory that keeps the old content.
	replacedPrefix = "replaced-"
)

// Builder produces the new content of a data directory. It leaves the state machine's history, if
// there is one, in historyDir, calls write once, and closes the history before it returns.
type Builder func(historyDir string, write WriteFunc) error

// WriteFunc opens an empty store of the given kind, passes it to fill, and closes it. fill must
// call PutIdentity last, because the identity marks the content as complete. A zero kind means BoltDB.
type WriteFunc func(kind LogStore, fill func(Store) error) error

// Create fills an empty or missing directory, and leaves it empty or missing if build fails. It returns
// [ErrNotEmpty], [ErrDirInUse], [ErrUnfinishedRebuild], or the error of build or of the file system.
func Create(dir string, build Builder, log hclog.Logger) (err error) {
	if !exists(dir) {
		defer func() {
			if names, _ := os.ReadDir(dir); err != nil && len(names) == 1 && names[0].Name() == lockFile {
				err = errors.Join(err, os.RemoveAll(dir))
			}
		}()
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("data directory: %w", err)
	}
	lock, err := lockDir(dir)
	if err != nil {
		return err
	}
	defer lock.Close()
	defer ReturnToOwner(dir, log)
	names, err := existingFiles(dir)
	switch {
	case err != nil:
		return err
	case len(names) > 0:
		return fmt.Errorf("%w: %s contains %s: use an empty directory, or move its contents elsewhere", ErrNotEmpty, dir, names[0])
	}
	if err := checkNoRebuilt(dir); err != nil {
		return err
	}
	r := rebuild{dir: dir, log: log, fs: osFileSystem}
	if err := r.buildWith(build); err != nil {
		return err
	}
	return r.install()
}

// Lock is exclusive access to a directory that is not open as a [Store].
type Lock struct {
	dir  string
	file *os.File
}

// LockDir locks an existing directory, or fails with [ErrDirInUse].
func LockDir(dir string) (*Lock, error) {
	file, err := lockDir(dir)
	if err != nil {
		return nil, err
	}
	return &Lock{dir: dir, file: file}, nil
}

// Replace replaces the directory's content, and returns the subdirectory that keeps the old
// content. After a crash, [ResumeRebuild] leaves either all of the old or all of the new content.
func (l *Lock) Replace(build Builder, log hclog.Logger) (replaced string, err error) {
	return rebuild{dir: l.dir, log: log, fs: osFileSystem}.replace(build)
}

// Close releases the lock.
func (l *Lock) Close() error { return l.file.Close() }

// ResumeRebuild finishes an interrupted rebuild whose new content is complete, and reports whether
// there was one. It removes incomplete new content.
func ResumeRebuild(dir string, log hclog.Logger) (done bool, err error) {
	lock, err := lockDir(dir)
	if err != nil {
		return false, err
	}
	defer lock.Close()
	return rebuild{dir: dir, log: log, fs: osFileSystem}.resume()
}

// resume implements ResumeRebuild. The directory must be locked.
func (r rebuild) resume() (done bool, err error) {
	switch {
	case exists(r.rebuilt()):
		return true, r.finish()
	case r.complete():
		if _, err := r.setAside(); err != nil {
			return false, err
		}
		return true, r.install()
	default:
		return false, r.fs.remove(r.stage())
	}
}

// existingFiles returns those of nodeFiles that exist in dir.
func existingFiles(dir string) (names []string, err error) {
	for _, name := range nodeFiles {
		_, err := os.Lstat(filepath.Join(dir, name))
		switch {
		case err == nil:
			names = append(names, name)
		case !errors.Is(err, os.ErrNotExist):
			return nil, err
		}
	}
	return names, nil
}

// nodeFiles lists the files and directories in which any release stores a node's data. The identity must come
// first: see move.
var nodeFiles = []string{IdentityFile, watermarkFile, RosterRecord, AppliedRecord, boltFile, boltMoved, walDir, walNew, undecidedFile, snapshotDir, HistoryDir}

// rebuild replaces the content of a directory that this process has locked.
type rebuild struct {
	dir string
	log hclog.Logger
	fs  *fileSystem

	segment int // see Dir.segment
}

func (r rebuild) stage() string   { return filepath.Join(r.dir, rebuildDir) }
func (r rebuild) rebuilt() string { return filepath.Join(r.dir, rebuiltDir) }

// replace is Lock.Replace on r's file system.
func (r rebuild) replace(build Builder) (replaced string, err error) {
	if err := r.buildWith(build); err != nil {
		return "", err
	}
	if replaced, err = r.setAside(); err != nil {
		return replaced, err
	}
	return replaced, r.install()
}

// buildWith stages the new content in rebuildDir, and removes it again if build fails.
func (r rebuild) buildWith(build Builder) error {
	if err := r.fs.remove(r.stage()); err != nil {
		return err
	}
	if err := build(filepath.Join(r.stage(), HistoryDir), r.write); err != nil {
		return errors.Join(err, r.fs.remove(r.stage()))
	}
	return nil
}

func (r rebuild) write(kind LogStore, fill func(Store) error) error {
	store, err := Dir{dir: r.stage(), kind: kind, fs: r.fs, segment: r.segment}.Open(r.log)
	if err != nil {
		return err
	}
	if err := errors.Join(fill(store), store.Close()); err != nil {
		return fmt.Errorf("rebuild %s: %w", r.dir, err)
	}
	return errors.Join(r.fs.syncDir(r.stage()), r.fs.syncDir(r.dir))
}

// complete reports whether staging has finished. The identity is written last, so it marks the end.
func (r rebuild) complete() bool { return exists(filepath.Join(r.stage(), IdentityFile)) }

// exists reports whether path exists. It returns false on any error.
func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// setAside moves the old content into a new subdirectory, and returns its path.
func (r rebuild) setAside() (string, error) {
	name := filepath.Join(r.dir, replacedPrefix+time.Now().UTC().Format("20060102T150405Z"))
	backup := name
	for n := 2; exists(backup); n++ { // An earlier rebuild has seen the same time.
		backup = fmt.Sprintf("%s-%d", name, n)
	}
	if err := r.fs.mkdir(backup); err != nil {
		return "", err
	}
	return backup, r.move(r.dir, backup)
}

// install moves the staged content into the data directory, whose old content must be gone.
func (r rebuild) install() error {
	if err := errors.Join(r.fs.rename(r.stage(), r.rebuilt()), r.fs.syncDir(r.dir)); err != nil {
		return err
	}
	return r.finish()
}

// finish moves the content of rebuiltDir into place. It can be repeated after a crash.
func (r rebuild) finish() error {
	if err := r.move(r.rebuilt(), r.dir); err != nil {
		return err
	}
	return errors.Join(r.fs.remove(r.rebuilt()), r.fs.syncDir(r.dir))
}

// move moves nodeFiles between two directories. The identity is the first file to leave the data directory and
// the last to enter it, so the directory never has an identity with only part of its data.
func (r rebuild) move(from, to string) error {
	names := slices.Clone(nodeFiles)
	if to == r.dir {
		slices.Reverse(names)
	}
	for _, name := range names {
		err := r.fs.rename(filepath.Join(from, name), filepath.Join(to, name))
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	return errors.Join(r.fs.syncDir(to), r.fs.syncDir(from))
}

// checkNoRebuild returns ErrUnfinishedRebuild if a rebuild was interrupted at any stage.
func checkNoRebuild(dir string) error {
	if exists(filepath.Join(dir, rebuildDir)) {
		return fmt.Errorf("%w (%s)", ErrUnfinishedRebuild, filepath.Join(dir, rebuildDir))
	}
	return checkNoRebuilt(dir)
}

// checkNoRebuilt returns ErrUnfinishedRebuild if a rebuild was interrupted while installing its content.
func checkNoRebuilt(dir string) error {
	if exists(filepath.Join(dir, rebuiltDir)) {
		return fmt.Errorf("%w (%s)", ErrUnfinishedRebuild, filepath.Join(dir, rebuiltDir))
	}
	return nil
}
