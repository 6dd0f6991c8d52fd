//go:build !unix

package localcluster

import (
	"os/exec"
	"syscall"
)

// There are no such signals here, and sending them fails.
const (
	pauseSignal  = syscall.Signal(-1)
	resumeSignal = syscall.Signal(-1)
)

// Detach does nothing here.
func Detach(*exec.Cmd) {}
