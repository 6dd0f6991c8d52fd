package proxy

import (
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// withPreciseSleep calls f with a replacement for time.Sleep, which on Linux can be a millisecond
// late because Go waits with epoll.
func withPreciseSleep(f func(sleep func(time.Duration) error) error) error {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return err
	}
	timer := os.NewFile(uintptr(fd), "timer")
	defer timer.Close()
	var expirations [8]byte
	return f(func(d time.Duration) error {
		if d <= 0 {
			return nil
		}
		err := unix.TimerfdSettime(fd, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(int64(d))}, nil)
		if err == nil {
			_, err = timer.Read(expirations[:])
		}
		return err
	})
}
