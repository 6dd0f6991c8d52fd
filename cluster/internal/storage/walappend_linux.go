package storage

import (
	"errors"
	"os"
	"syscall"

	"github.com/hashicorp/raft-wal/types"
)

const (
	// zerosAhead is how many zeros are written past an append: enough for about 500 unbatched transactions.
	zerosAhead = 256 << 10
	// largeAppend is the append size from which writing zeros first costs more than it saves.
	largeAppend = zerosAhead / 8
)

// appendFile is a segment file whose syncs write only data, and no file system metadata.
//
// The file system marks preallocated blocks as unwritten. The first write to such a block changes that mark,
// which costs the sync an extra write or a journal commit. appendFile pays that once for many appends by
// writing zeros ahead of them. The content does not change, because those blocks already read as zeros.
type appendFile struct {
	*os.File
	written int64 // the end of the written blocks; the WAL has only one writer
}

func newAppendFile(f *os.File) types.WritableFile { return &appendFile{File: f} }

// WriteAt implements [io.WriterAt].
func (f *appendFile) WriteAt(p []byte, at int64) (int, error) {
	n, err := f.File.WriteAt(p, at)
	end := at + int64(n)
	if err != nil || end <= f.written {
		return n, err
	}
	f.written = end
	if n >= largeAppend {
		return n, nil
	}
	info, err := f.Stat()
	if err != nil {
		return n, err
	}
	f.written = min(end+zerosAhead, info.Size()) // growing the file could fail on a full disk
	_, err = f.File.WriteAt(make([]byte, f.written-end), end)
	return n, err
}

// Sync calls fdatasync, which skips metadata that is not needed to read the data, such as timestamps.
func (f *appendFile) Sync() error {
	for {
		switch err := syscall.Fdatasync(int(f.Fd())); {
		case err == nil:
			return nil
		case !errors.Is(err, syscall.EINTR):
			return &os.PathError{Op: "sync", Path: f.Name(), Err: err}
		}
	}
}
