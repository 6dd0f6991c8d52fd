// Package faults injects machine faults into real processes: crashes, hangs, network partitions,
// full disks, failing or hanging fsyncs, and power loss.
//
// The caller decides which process to hit and when. Each fault returns an [Undo], or an error if it
// did not take effect. A fault's resources belong to the victim's supervisor: tracers run in the
// victim's directory, file systems are mounted under the supervisor's mount directory, and links
// live in this process. Nothing is therefore left behind, however this process ends.
//
// [Probe] reports in advance which faults the machine supports.
package faults

import (
	"errors"
	"sync"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
)

// Undo reverts a fault. Further calls do nothing and return the first call's result.
type Undo func() error

func undoOnce(undo func() error) Undo { return sync.OnceValue(undo) }

// All combines undos into one that runs them in reverse order, even if some fail.
func All(undos ...Undo) Undo {
	return undoOnce(func() error {
		var errs []error
		for i := len(undos) - 1; i >= 0; i-- {
			errs = append(errs, undos[i]())
		}
		return errors.Join(errs...)
	})
}

// Kill sends SIGKILL and waits for the process to exit. The undo restarts it.
func Kill(p *localcluster.Process) (Undo, error) {
	return undoOnce(p.StartEnded), p.Kill()
}

// Pause sends SIGSTOP. The undo resumes the process if it is still alive.
func Pause(p *localcluster.Process) (Undo, error) {
	return undoOnce(p.Resume), p.Pause()
}
