package faults

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
)

// Disk is a small file system for one process's data. An in-memory disk can be filled up. An
// image-backed disk can also simulate a power failure.
type Disk struct {
	point string // where it is mounted
	image string // the backing file; empty for an in-memory disk
}

// commandTimeout bounds mount and similar commands. It is only reached on a broken machine.
const commandTimeout = 30 * time.Second

// run runs a program and includes its output in the error.
func run(name string, args ...string) error {
	ctx, cancel := context.WithTimeout(context.Background(), commandTimeout)
	defer cancel()
	out, err := exec.CommandContext(ctx, name, args...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s: %w: %s", name, err, strings.TrimSpace(string(out)))
	}
	return nil
}

// point makes the directory at which a disk is mounted.
func point(s *localcluster.Supervisor, name string) (string, error) {
	if strings.ContainsAny(s.Dir(), " \t\n\\") {
		return "", fmt.Errorf("unsupported directory name %q: the kernel's mount table escapes some of its characters", s.Dir())
	}
	dir := filepath.Join(s.Mounts(), name)
	return dir, os.MkdirAll(dir, 0o755)
}

// MemoryDisk mounts an in-memory disk of size bytes. It needs root.
func MemoryDisk(s *localcluster.Supervisor, name string, size int64) (*Disk, error) {
	at, err := point(s, name)
	if err != nil {
		return nil, err
	}
	return &Disk{point: at}, run("mount", "-t", "tmpfs", "-o", fmt.Sprintf("size=%d,mode=755", size), "decree-"+name, at)
}

// ImageDisk mounts an ext4 image of size bytes. It needs root and loop devices. The size must be at
// least 16 MiB, to fit the journal.
func ImageDisk(s *localcluster.Supervisor, name string, size int64) (*Disk, error) {
	at, err := point(s, name)
	if err != nil {
		return nil, err
	}
	d := &Disk{point: at, image: s.Path(name + ".img")}
	image, err := os.Create(d.image)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(image.Truncate(size), image.Close()); err != nil {
		return nil, err
	}
	// Reserve no blocks for root, which would otherwise never see a full disk.
	if err := run("mkfs.ext4", "-q", "-F", "-m", "0", "-J", "size=4", d.image); err != nil {
		return nil, err
	}
	return d, d.mount()
}

// mount attaches the image. The loop device frees itself when it is unmounted.
func (d *Disk) mount() error { return run("mount", "-o", "loop,noatime", d.image, d.point) }

// Dir returns the mount point.
func (d *Disk) Dir() string { return d.point }

// ballast is the file that fills a disk.
const ballast = "ballast"

// Fill uses up all free space. The undo frees it again.
func (d *Disk) Fill() (Undo, error) {
	path := filepath.Join(d.point, ballast)
	if err := fill(path); err != nil {
		return nil, errors.Join(fmt.Errorf("fill %s: %w", d.point, err), os.Remove(path))
	}
	return undoOnce(func() error { return os.Remove(path) }), nil
}

// KeepFull is like Fill, but also takes any space that becomes free until it is undone.
func (d *Disk) KeepFull() (Undo, error) {
	undo, err := d.Fill()
	if err != nil {
		return nil, err
	}
	enough := make(chan struct{})
	var filling sync.WaitGroup
	filling.Go(func() {
		tick := time.NewTicker(refill)
		defer tick.Stop()
		for {
			select {
			case <-enough:
				return
			case <-tick.C:
				fill(filepath.Join(d.point, ballast)) // The next tick retries.
			}
		}
	})
	return undoOnce(func() error {
		close(enough)
		filling.Wait()
		return undo()
	}), nil
}

// refill is the interval at which KeepFull fills the disk again.
const refill = 5 * time.Millisecond

// fill writes, in ever smaller pieces, until nothing fits.
func fill(path string) error {
	file, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer file.Close()
	for piece := 1 << 20; piece > 0; {
		switch _, err := file.Write(make([]byte, piece)); {
		case errors.Is(err, syscall.ENOSPC):
			piece /= 4
		case err != nil:
			return err
		}
	}
	return nil
}

var errNoPower = errors.New("cannot simulate a power failure on an in-memory disk")

// LosePower stops the process and its file system together. Everything that the file system has not
// yet sent to the device is lost, including journal entries. It does not simulate losing a device's
// volatile cache. The undo remounts the file system, which replays the journal, and restarts the
// process.
func (d *Disk) LosePower(p *localcluster.Process) (Undo, error) {
	if d.image == "" {
		return nil, errNoPower
	}
	if err := shutDown(d.point); err != nil {
		return nil, fmt.Errorf("shut down the file system of %s: %w", p.Name(), err)
	}
	if err := errors.Join(p.Kill(), run("umount", d.point)); err != nil {
		return nil, err
	}
	return undoOnce(func() error {
		if err := d.mount(); err != nil {
			return err
		}
		return p.StartEnded()
	}), nil
}

// Close unmounts the disk. If it is not called, the supervisor unmounts it.
func (d *Disk) Close() error { return run("umount", d.point) }
