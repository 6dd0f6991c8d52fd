package storage

import (
	"os"

	"golang.org/x/sys/unix"
)

// dropCache evicts a file's clean pages from the page cache, so that the next read comes from
// the disk.
func dropCache(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	// The call is only advice, and a sandbox that refuses it must not keep the node from starting.
	_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
	return f.Close()
}
