package faults

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
)

// Support describes which faults this machine supports. Each field is nil if the fault is
// supported, and otherwise holds the reason.
type Support struct {
	Links error // identifying the dialling process
	Fill  error // mounting a small disk
	Power error // shutting down and remounting a file system
	Sync  error // tampering with a process's syncs
}

// probeDisk is the size of the disks that Probe tries.
const probeDisk = 16 << 20

// Probe tries each kind of fault on temporary processes and disks. It takes about a second.
func Probe() (Support, error) {
	sleep, err := exec.LookPath("sleep")
	if err != nil {
		return Support{}, err
	}
	s, err := localcluster.New(sleep, "")
	if err != nil {
		return Support{}, err
	}
	_, links := os.Stat(socketTablePath)
	m := Support{Links: links, Sync: probeSync(s), Power: probePower(s)}
	if m.Power != nil {
		m.Fill = probeFill(s)
	}
	return m, s.Close()
}

// probeFill mounts a disk in memory.
func probeFill(s *localcluster.Supervisor) error {
	d, err := MemoryDisk(s, "fill", probeDisk)
	if err != nil {
		return err
	}
	return d.Close()
}

// probePower simulates a power failure for a sleep process. The fault works only if synced data
// survives and unsynced data does not.
func probePower(s *localcluster.Supervisor) error {
	d, err := ImageDisk(s, "power", probeDisk)
	if err != nil {
		return err
	}
	p, err := s.Start("power", "infinity")
	if err != nil {
		return err
	}
	kept, lost := filepath.Join(d.Dir(), "kept"), filepath.Join(d.Dir(), "lost")
	if err := errors.Join(writeSynced(kept), os.WriteFile(lost, []byte("x"), 0o600)); err != nil {
		return err
	}
	undo, err := d.LosePower(p)
	if err != nil {
		return err
	}
	if err := undo(); err != nil {
		return err
	}
	if _, err := os.Stat(kept); err != nil {
		return fmt.Errorf("synced data did not survive: %w", err)
	}
	if _, err := os.Stat(lost); err == nil {
		return errors.New("unsynced data survived")
	}
	return errors.Join(p.Kill(), d.Close())
}

func writeSynced(path string) error {
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	_, err = file.WriteString("x")
	return errors.Join(err, file.Sync(), file.Close())
}

// probeSync checks that strace can attach to a running process, and that it can make an fsync fail.
func probeSync(s *localcluster.Supervisor) error {
	p, err := s.Start("sync", "infinity")
	if err != nil {
		return err
	}
	undo, err := FailSync(p)
	if err != nil {
		return err
	}
	if err := errors.Join(undo(), p.Kill()); err != nil {
		return err
	}
	err = run("strace", "-o", "/dev/null", "-e", "inject=fsync:error=EIO", "sync", s.Dir())
	switch {
	case err == nil:
		return errors.New("strace did not make an fsync fail")
	case !strings.Contains(err.Error(), "Input/output error"):
		return err
	}
	return nil
}
