//go:build unix

package localcluster

import (
	"os/exec"
	"syscall"
)

// The signals that suspend and resume a process.
const (
	pauseSignal  = syscall.SIGSTOP
	resumeSignal = syscall.SIGCONT
)

// Detach shields a child from the terminal's interrupt, so that this process can stop its children
// in order.
func Detach(cmd *exec.Cmd) { cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} }
