package storage

import (
	"errors"
	"fmt"
	"runtime/debug"
)

var (
	// ErrCorruptDir means that the data directory cannot be read. Nothing was overwritten.
	ErrCorruptDir = errors.New("the data directory is corrupt")
	// ErrLogStore means that the chosen [LogStore] cannot read the directory's log. Nothing was changed.
	ErrLogStore = errors.New("the data directory uses a different log store")
	// ErrDirInUse means that another process has locked the data directory.
	ErrDirInUse = errors.New("the data directory is in use by another process")
	// ErrNotEmpty means that a new node's directory already holds data.
	ErrNotEmpty = errors.New("the new node's data directory is not empty")
	// ErrUnfinishedRebuild means that [Create] or [Lock.Replace] was interrupted. See [ResumeRebuild].
	ErrUnfinishedRebuild = errors.New("a rebuild of the data directory was interrupted: repeat the interrupted command, or run decree cluster recover to finish it")
)

// ReplaceNodeAdvice is the advice that errors give when a node's data cannot be used.
const ReplaceNodeAdvice = `to replace this node, start it on an empty data directory while the other nodes run, and admit it with "decree cluster add" unless auto_admit is set`

// ExplainPanic converts a panic or memory fault, which bbolt raises on a damaged file, into an
// [ErrCorruptDir] in *err. Use it as "defer ExplainPanic(path, &err)()" around code that reads a [Store].
func ExplainPanic(path string, err *error) func() {
	faults := debug.SetPanicOnFault(true)
	return func() {
		debug.SetPanicOnFault(faults)
		r := recover()
		if panicErr, ok := r.(error); ok && errors.Is(panicErr, ErrCorruptDir) {
			*err = panicErr
		} else if r != nil {
			*err = fmt.Errorf("%w: %s: %v", ErrCorruptDir, path, r)
		}
	}
}
