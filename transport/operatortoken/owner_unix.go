//go:build unix

package operatortoken

import (
	"io/fs"
	"os"
	"syscall"
)

func isOwn(info fs.FileInfo) bool {
	stat, ok := info.Sys().(*syscall.Stat_t)
	return ok && int(stat.Uid) == os.Geteuid()
}

// isPrivate allows access for the file's group, which Kubernetes grants to every file on a volume.
func isPrivate(info fs.FileInfo) bool { return info.Mode().Perm()&0o007 == 0 }
