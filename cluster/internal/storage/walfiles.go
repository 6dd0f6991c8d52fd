package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"github.com/hashicorp/raft-wal/types"

	"github.com/decree-tx/decree/fsm/support/filewatch"
)

// fileSystem holds the operations that modify a data directory, so that tests can inject crashes.
type fileSystem struct {
	mkdir   func(path string) error
	rename  func(from, to string) error
	remove  func(path string) error // like os.RemoveAll
	syncDir func(path string) error
	// syncFile and dropCache deal with the writes of an earlier process: see [Dir.Sync].
	syncFile  func(path string) error
	dropCache func(path string) error
	// create creates a file, preallocated to size if possible. It syncs the file but not its directory.
	create func(path string, size int64) error
	// file wraps a segment file that is open for writing.
	file func(*os.File) types.WritableFile
}

var osFileSystem = &fileSystem{
	mkdir:     func(path string) error { return os.Mkdir(path, 0o700) },
	rename:    os.Rename,
	remove:    os.RemoveAll,
	syncDir:   syncDir,
	syncFile:  syncFile,
	dropCache: dropCache,
	create:    createSegment,
	file:      newAppendFile,
}

func (d Dir) fileSystem() *fileSystem {
	if d.fs == nil {
		return osFileSystem
	}
	return d.fs
}

// createZeros creates a preallocated file of zeros. It syncs the file but not its directory. If the file
// system cannot preallocate, it leaves no file and returns an error that wraps errors.ErrUnsupported.
func createZeros(path string, size int64) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	err = allocate(f, size)
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return errors.Join(&os.PathError{Op: "create", Path: path, Err: err}, os.Remove(path))
	}
	return nil
}

// createSegment is like createZeros, but falls back to an empty file if preallocation is unsupported.
func createSegment(path string, size int64) error {
	err := createZeros(path, size)
	if errors.Is(err, errors.ErrUnsupported) {
		return writeSynced(path, nil)
	}
	return err
}

// segments manages the WAL's segment files. It is the [types.VFS] that raft-wal uses.
type segments struct {
	dir  string
	size int // the size at which a segment is sealed
	fs   *fileSystem
	tail *tailPosition
	// watched holds the segments that are in use, and the metadata file.
	watched *filewatch.Set
}

func (d Dir) segments() segments {
	return segments{dir: d.path(walDir), size: d.segmentSize(), fs: d.fileSystem(), tail: new(tailPosition), watched: filewatch.New(os.Stat)}
}

// Spare files are preallocated segments that let the log grow when the disk is full. Each is created as
// spareNew and then renamed, so a file with sparePrefix is always complete.
const (
	sparePrefix = "spare-"
	spareNew    = "spare.new"
	maxSpares   = 1 << 10
)

// ensure creates a segment file unless it exists. It uses a spare file if there is one.
func (s segments) ensure(name string) error {
	path := filepath.Join(s.dir, name)
	if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	spares, err := s.spares()
	if err != nil {
		return err
	}
	if len(spares) > 0 {
		err = s.fs.rename(spares[0], path)
	} else {
		err = s.fs.create(path, int64(s.size+segmentSlack))
	}
	if err != nil {
		return err
	}
	return s.fs.syncDir(s.dir)
}

// spares returns the paths of the spare files. It does not use filepath.Glob, which would
// read brackets in the directory's path as a pattern.
func (s segments) spares() (paths []string, err error) {
	names, err := s.ListDir(s.dir)
	for _, name := range names {
		if strings.HasPrefix(name, sparePrefix) {
			paths = append(paths, filepath.Join(s.dir, name))
		}
	}
	return paths, err
}

// reserve creates spare files until they can hold the given number of bytes, or there are maxSpares.
func (s segments) reserve(bytes int64) error {
	spares, err := s.spares()
	if err != nil {
		return err
	}
	have := make(map[string]bool)
	for _, path := range spares {
		have[path] = true
	}
	tmp := filepath.Join(s.dir, spareNew)
	for n := 0; int64(len(have))*int64(s.size) < bytes && n < maxSpares; n++ {
		path := filepath.Join(s.dir, fmt.Sprintf("%s%d", sparePrefix, n))
		if have[path] {
			continue
		}
		if err := s.fs.remove(tmp); err != nil {
			return err
		}
		if err := createZeros(tmp, int64(s.size+segmentSlack)); err != nil {
			return err
		}
		if err := s.fs.rename(tmp, path); err != nil {
			return err
		}
		have[path] = true
	}
	return nil
}

// ListDir implements [types.VFS].
func (s segments) ListDir(dir string) ([]string, error) {
	list, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	names := make([]string, len(list))
	for i, e := range list {
		names[i] = e.Name()
	}
	return names, nil
}

// Create implements [types.VFS]. walMeta.CommitState has already created the file.
func (s segments) Create(dir, name string, _ uint64) (types.WritableFile, error) {
	return s.OpenWriter(dir, name)
}

// OpenWriter implements [types.VFS].
func (s segments) OpenWriter(dir, name string) (types.WritableFile, error) {
	f, err := os.OpenFile(filepath.Join(dir, name), os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	s.watched.Add(f.Name())
	return &segmentFile{WritableFile: s.fs.file(f), name: name, tail: s.tail}, nil
}

// tailPosition is the end of the most recent write to a segment.
type tailPosition struct {
	mu   sync.Mutex
	name string // guarded by mu
	end  int64  // guarded by mu
}

// segmentFile records the end of each write, for trim.
type segmentFile struct {
	types.WritableFile
	name string
	tail *tailPosition
}

// WriteAt implements [io.WriterAt].
func (f *segmentFile) WriteAt(p []byte, at int64) (int, error) {
	n, err := f.WritableFile.WriteAt(p, at)
	f.tail.mu.Lock()
	defer f.tail.mu.Unlock()
	f.tail.name, f.tail.end = f.name, at+int64(n)
	return n, err
}

// trim frees the unused preallocated space of a sealed segment. That can be most of it, because deleting
// conflicting entries seals the tail segment however little it holds.
func (s segments) trim(name string) {
	s.tail.mu.Lock()
	defer s.tail.mu.Unlock()
	if s.tail.name == name { // the last write was the index, which ends the segment
		_ = s.watched.Truncate(filepath.Join(s.dir, name), s.tail.end) // on failure, compaction frees the space later
		s.tail.name = ""
	}
}

// OpenReader implements [types.VFS].
func (s segments) OpenReader(dir, name string) (types.ReadableFile, error) {
	s.watched.Add(filepath.Join(dir, name))
	return os.Open(filepath.Join(dir, name))
}

// Delete implements [types.VFS].
func (s segments) Delete(dir, name string) error {
	s.watched.Forget(filepath.Join(dir, name))
	return errors.Join(s.fs.remove(filepath.Join(dir, name)), s.fs.syncDir(dir))
}
