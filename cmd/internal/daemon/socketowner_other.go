//go:build !linux

package daemon

import (
	"errors"
	"net"
)

func socketOwner(_, _ *net.TCPAddr) (uid int, err error) { return 0, errors.ErrUnsupported }
