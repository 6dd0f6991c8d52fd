package faults

import (
	"os"
	"syscall"
	"unsafe"
)

const (
	// shutdownRequest is EXT4_IOC_SHUTDOWN, which is XFS_IOC_GOINGDOWN too:
	// _IOR('X', 125, __u32).
	shutdownRequest = 0x8004587D
	// noLogFlush loses the journal's tail as well.
	noLogFlush uint32 = 2
)

// shutDown makes a mounted file system drop all data that has not reached its device, and fail all
// further operations.
func shutDown(point string) error {
	dir, err := os.Open(point)
	if err != nil {
		return err
	}
	defer dir.Close()
	how := noLogFlush
	_, _, failed := syscall.Syscall(syscall.SYS_IOCTL, dir.Fd(), shutdownRequest, uintptr(unsafe.Pointer(&how)))
	if failed != 0 {
		return failed
	}
	return nil
}
