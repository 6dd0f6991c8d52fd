package clustertest

import (
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
)

// Files returns the file system on which the process that has the disk open keeps its history.
// When that process ends, the next one finds what was synced and a random part of the rest.
func (d *Disk) Files() vfs.FS {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.owner == nil {
		return vfs.NewMem() // the process is already dead, so its writes are discarded
	}
	owner := d.owner
	if d.files == nil {
		d.files = vfs.NewCrashableMem()
	}
	return errorfs.Wrap(d.files, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
			owner.beforeFileWrite()
		}
		return nil
	}))
}

// KillAtFileWrite calls Kill just before the nth write to Files from now on, counted from 1. The
// channel is closed then. It has no effect on later processes.
func (d *Disk) KillAtFileWrite(n int) <-chan struct{} {
	d.mu.Lock()
	defer d.mu.Unlock()
	killed := make(chan struct{})
	if d.owner != nil {
		d.owner.fileWritesLeft, d.owner.killedAtWrite = n, killed
	}
	return killed
}

func (o *openDisk) beforeFileWrite() {
	d := o.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	if o.fileWritesLeft--; o.fileWritesLeft == 0 && d.owner == o {
		d.dropOwner()
		close(o.killedAtWrite)
	}
}

// crashFiles replaces the file system with what survives a crash. The dead process may keep writing to the old
// one. d.mu must be held.
func (d *Disk) crashFiles() {
	if d.files != nil {
		d.files = d.files.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 50 * d.rng.IntN(3), RNG: d.rng})
	}
}
