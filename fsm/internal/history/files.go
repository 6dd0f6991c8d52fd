package history

import (
	"errors"
	"io/fs"
	"slices"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// files is the file system that Pebble uses. It lets a store open and keep running on a full disk:
//
//   - Pebble writes a log and an options file whenever it opens, and the store needs neither. They
//     are kept in memory, so opening an existing store writes nothing.
//   - Pebble retries a table that it could not write, but a failed write of its manifest is fatal.
//     Such a write waits for free space instead.
//
// It also syncs the directory before Pebble creates a marker file. Otherwise a power cut could keep the
// marker and lose the manifest that it names (https://github.com/cockroachdb/pebble/issues/5825).
type files struct {
	vfs.FS
	memory *vfs.MemFS
	health *health
}

func newFiles(o Options, h *health) vfs.FS {
	return files{FS: vfs.OnDiskFull(o.FS, pauseOnFullDisk), memory: vfs.NewMem(), health: h}
}

// isScratch reports whether Pebble's file of this name is kept in memory.
func isScratch(base string) bool {
	return strings.HasSuffix(base, ".log") || strings.HasSuffix(base, ".dbtmp") || strings.HasPrefix(base, "OPTIONS-")
}

// removeScratch deletes such files from a directory, where earlier releases wrote them. The logs
// hold no data, but Pebble would write a new manifest after it has replayed one.
func removeScratch(disk vfs.FS, dir string) error {
	names, err := disk.List(dir)
	if isNotExist(err) {
		return nil
	}
	for _, name := range names {
		if isScratch(name) {
			err = errors.Join(err, disk.Remove(disk.PathJoin(dir, name)))
		}
	}
	return err
}

func isNotExist(err error) bool { return errors.Is(err, fs.ErrNotExist) }

// holder returns the file system that has a file.
func (f files) holder(name string) vfs.FS {
	if isScratch(f.PathBase(name)) {
		return f.memory
	}
	return f.FS
}

func (f files) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	return f.holder(name).Open(name, opts...)
}

// List leaves out the scratch files of earlier releases, which are still there when Check runs.
func (f files) List(dir string) ([]string, error) {
	names, err := f.FS.List(dir)
	return slices.DeleteFunc(names, isScratch), err
}

func (f files) Remove(name string) error {
	f.health.manifests.forMarker(name, f.health.manifests.Forget)
	return f.holder(name).Remove(name)
}

func (f files) Rename(from, to string) error { return f.holder(from).Rename(from, to) }

func (f files) Create(name string, category vfs.DiskWriteCategory) (file vfs.File, err error) {
	switch base := f.PathBase(name); {
	case isScratch(base):
		if err := f.memory.MkdirAll(f.PathDir(name), 0o700); err != nil {
			return nil, err
		}
		return f.memory.Create(name, category)
	case strings.HasPrefix(base, "MANIFEST-") || strings.HasPrefix(base, "marker."):
		if strings.HasPrefix(base, "marker.") {
			if err := syncDir(f.FS, f.PathDir(name)); err != nil {
				return nil, err
			}
		}
		err = f.health.waitForSpace(func() (err error) {
			file, err = f.FS.Create(name, category)
			return err
		})
		if err != nil {
			return nil, err
		}
		f.health.manifests.forMarker(name, f.health.manifests.Add)
		return waitingFile{file, name, f.health}, nil
	}
	return f.FS.Create(name, category)
}

// waitingFile is a file whose writes wait for free space.
type waitingFile struct {
	vfs.File
	name   string
	health *health
}

func (f waitingFile) Write(p []byte) (written int, err error) {
	// A write to a truncated manifest would restore its size, so the size is observed on both sides of it.
	f.health.manifests.Observe(f.name)
	defer f.health.manifests.Observe(f.name)
	err = f.health.waitForSpace(func() error {
		n, err := f.File.Write(p[written:])
		written += n
		return err
	})
	return written, err
}

// waitForSpace repeats a write for as long as the disk is full, unless the store is still opening.
// The file system pauses between the attempts.
func (h *health) waitForSpace(write func() error) error {
	err := write()
	if !errors.Is(err, syscall.ENOSPC) || !h.opened.Load() {
		return err
	}
	h.waiting.Add(1)
	defer h.waiting.Add(-1)
	for ; errors.Is(err, syscall.ENOSPC); err = write() {
		h.writeEnded(err)
		h.backgroundError(err)
	}
	h.writeEnded(err)
	return err
}
