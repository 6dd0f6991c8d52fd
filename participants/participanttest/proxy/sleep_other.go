//go:build !linux

package proxy

import "time"

func withPreciseSleep(f func(sleep func(time.Duration) error) error) error {
	return f(func(d time.Duration) error { time.Sleep(d); return nil })
}
