package storage

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"github.com/hashicorp/raft-wal/metadb"
)

// keepSize is FALLOC_FL_KEEP_SIZE, which allocates blocks without changing the file's size.
const keepSize = 1

// blockUnit is the unit of Stat_t.Blocks, regardless of the file system's block size.
const blockUnit = 512

// Free returns the number of bytes available to unprivileged processes on the file system.
func (d Dir) Free() (int64, error) {
	var st syscall.Statfs_t
	if err := syscall.Statfs(d.dir, &st); err != nil {
		return 0, &os.PathError{Op: "statfs", Path: d.dir, Err: err}
	}
	unit := st.Frsize // the unit of Bavail, if it is set
	if unit == 0 {
		unit = st.Bsize
	}
	return int64(st.Bavail) * unit, nil
}

// Reserved returns how many bytes are reserved for the log. For the WAL, that is the capacity of its spare
// segments. For bbolt, it is the file's allocated bytes minus its size, so holes reduce it.
func (d Dir) Reserved() (int64, error) {
	if exists(d.path(walDir)) {
		spares, err := d.segments().spares()
		return int64(len(spares)) * int64(d.segmentSize()), err
	}
	var st syscall.Stat_t
	path := d.path(boltFile)
	if err := syscall.Stat(path, &st); err != nil {
		return 0, &os.PathError{Op: "stat", Path: path, Err: err}
	}
	return max(0, st.Blocks*blockUnit-st.Size), nil
}

// Reserve allocates disk space that only the log can use, or returns an error that wraps
// errors.ErrUnsupported. For bbolt, it allocates blocks past the end of the file, which bbolt later grows
// into. For the WAL, it creates spare segments and allocates blocks past the end of the metadata file.
func (d Dir) Reserve(bytes int64) error {
	if !exists(d.path(walDir)) {
		return preallocate(d.path(boltFile), bytes)
	}
	if err := preallocate(filepath.Join(d.path(walDir), metadb.FileName), metaReserve); err != nil {
		return err
	}
	return d.segments().reserve(bytes)
}

// Cost returns how much free space it takes to reserve that many more bytes. The WAL reserves whole segments.
func (d Dir) Cost(bytes int64) int64 {
	if !exists(d.path(walDir)) {
		return bytes
	}
	size := int64(d.segmentSize())
	return metaReserve + min((bytes-1)/size+1, maxSpares)*(size+segmentSlack)
}

// metaReserve is more than the WAL's metadata file ever needs for the vote and the segment list.
const metaReserve = 1 << 20

// preallocate allocates a file's holes and the given number of bytes past its end. The file's size and content
// do not change.
func preallocate(path string, bytes int64) error {
	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return err
	}
	return fallocate(file, keepSize, info.Size()+bytes)
}

// allocate extends a new file to size with allocated blocks that read as zeros.
func allocate(file *os.File, size int64) error { return fallocate(file, 0, size) }

func fallocate(file *os.File, mode uint32, size int64) error {
	err := syscall.Fallocate(int(file.Fd()), mode, 0, size)
	if errors.Is(err, syscall.EOPNOTSUPP) || errors.Is(err, syscall.ENOSYS) {
		return fmt.Errorf("reserve blocks: %w: %w", errors.ErrUnsupported, err)
	}
	return err
}
