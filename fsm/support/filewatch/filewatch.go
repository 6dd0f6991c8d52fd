// Package filewatch notices when another program deletes, replaces or truncates a file that a node is using.
// Writes to such a file still succeed, so nothing else would reveal the loss before the next start.
//
// It is shared by decree's log and history, and is not meant for applications.
package filewatch

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"sync"
)

// Set holds files that are expected to stay in place and never shrink. It is safe for concurrent use.
type Set struct {
	stat func(path string) (fs.FileInfo, error) // set once by New

	mu    sync.Mutex
	files map[string]*file // guarded by mu
}

type file struct {
	original  fs.FileInfo
	size      int64 // at the last check
	truncated error // is kept, because a later write can restore the size but not the data
}

// New returns an empty set that examines files with stat, such as [os.Stat].
func New(stat func(path string) (fs.FileInfo, error)) *Set {
	return &Set{stat: stat, files: map[string]*file{}}
}

// Add starts to watch the file that is at path now. It does nothing if the path is already watched.
func (s *Set) Add(path string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.files[path] == nil {
		s.files[path] = new(file)
		_ = s.check(path) // Check reports any error that persists.
	}
}

// Forget stops watching a file. The owner must call it before it deletes the file.
func (s *Set) Forget(path string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.files, path)
}

// Observe notes a watched file's size, so that Check can report a truncation that a later write has hidden.
func (s *Set) Observe(path string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.files[path] != nil {
		_ = s.check(path)
	}
}

// Truncate is [os.Truncate] for the file's owner.
func (s *Set) Truncate(path string, size int64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if f := s.files[path]; f != nil {
		_ = s.check(path) // An earlier truncation must still be reported.
		f.size = size
	}
	return os.Truncate(path, size)
}

// Check returns an error for the first file that was deleted, replaced or truncated. It reads no contents.
func (s *Set) Check() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, path := range slices.Sorted(maps.Keys(s.files)) {
		if err := s.check(path); err != nil {
			return err
		}
	}
	return nil
}

func (s *Set) check(path string) error {
	f := s.files[path]
	info, err := s.stat(path)
	switch {
	case err != nil:
		return Explain(path, err)
	case f.original == nil:
		f.original = info
	case os.SameFile(info, info) && !os.SameFile(info, f.original): // A file in memory has no identity.
		return fmt.Errorf("%s was replaced by another file", path)
	case info.Size() < f.size:
		f.truncated = fmt.Errorf("%s was truncated from %d to %d bytes", path, f.size, info.Size())
	}
	f.size = info.Size()
	return f.truncated
}

// Explain rewords the error for a missing file, and returns any other error unchanged.
func Explain(path string, err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%s was deleted", path)
	}
	return err
}
