//go:build !linux

package storage

import (
	"os"

	"github.com/hashicorp/raft-wal/types"
)

// newAppendFile returns f unchanged, because segments are preallocated only on Linux.
func newAppendFile(f *os.File) types.WritableFile { return f }
