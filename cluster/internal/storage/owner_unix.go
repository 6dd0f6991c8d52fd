//go:build unix

package storage

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/hashicorp/go-hclog"
)

// ReturnToOwner gives the node's files that root has created in a data directory to the account that runs the node.
// That is the directory's owner or, in a volume that root owns and a group may write, the lock file's. It does
// nothing unless the caller is root. A failure is only logged, because the node may run as root too.
func ReturnToOwner(dir string, log hclog.Logger) {
	if os.Geteuid() != 0 {
		return
	}
	info, err := os.Stat(dir)
	if err == nil && statOf(info).Uid == 0 {
		info, err = os.Lstat(filepath.Join(dir, lockFile))
	}
	if err != nil || statOf(info).Uid == 0 {
		return
	}
	owner := statOf(info)
	err = eachFileOf(0, dir, func(f *os.File) error { return errors.Join(f.Chown(int(owner.Uid), int(owner.Gid)), f.Sync()) })
	if err != nil && log != nil {
		log.Warn("cannot give the data directory's files to its owner: run chown -R before you start the node", "dir", dir, "uid", owner.Uid, "error", err)
	}
}

func statOf(info fs.FileInfo) *syscall.Stat_t { return info.Sys().(*syscall.Stat_t) }

// eachFileOf visits the node's files and directories that belong to a user. Another account controls dir, so it
// follows no symbolic link, and skips a file that also has a hard link elsewhere.
func eachFileOf(uid uint32, dir string, visit func(*os.File) error) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	type inode struct{ device, number uint64 }
	links := map[inode]uint64{} // a recovered history shares its tables with the replaced one
	return fs.WalkDir(root.FS(), ".", func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil || path == ".":
			return err
		case entry.IsDir() && !isNodePath(path):
			return fs.SkipDir
		case !isNodePath(path) || !entry.IsDir() && !entry.Type().IsRegular():
			return nil
		}
		f, err := root.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
		if errors.Is(err, fs.ErrNotExist) {
			return nil // the open history has compacted it
		} else if err != nil {
			return err
		}
		defer f.Close()
		info, err := f.Stat()
		if err != nil {
			return err
		}
		stat := statOf(info)
		id := inode{uint64(stat.Dev), stat.Ino}
		if links[id]++; stat.Uid != uid || !info.IsDir() && links[id] < uint64(stat.Nlink) {
			return nil
		}
		return visit(f)
	})
}

// isNodePath reports whether a path in a data directory is decree's, unlike lost+found for example.
func isNodePath(path string) bool {
	top, _, _ := strings.Cut(path, "/")
	return slices.Contains(nodeFiles, top) || top == lockFile || top == rebuildDir || top == rebuiltDir || strings.HasPrefix(top, replacedPrefix)
}
