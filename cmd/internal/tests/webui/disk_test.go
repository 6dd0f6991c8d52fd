package webui

// The first line of the web UI must report a full disk until space is freed.

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
)

func TestFullDisk(t *testing.T) {
	t.Parallel()
	disk := t.TempDir()
	if err := syscall.Mount("tmpfs", disk, "tmpfs", 0, "size=33554432"); err != nil {
		t.Skipf("only root may mount a tmpfs: %v", err)
	}
	t.Cleanup(func() {
		if err := syscall.Unmount(disk, 0); err != nil {
			t.Errorf("unmount: %v", err)
		}
	})
	x := startNodes(t, localcluster.Config{
		Nodes: 1, Args: []string{"--disk-headroom", "4MiB", "--disk-reserve", "4MiB"},
		DataDir: func(id string) string { return filepath.Join(disk, id) },
	})
	p := open(t, newBrowser(t), x.url(x.Nodes[0]), desk)
	p.reads(".led", "n1 is the leader")

	stranger := filepath.Join(disk, "stranger")
	f, err := os.Create(stranger)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for chunk := make([]byte, 1<<20); err == nil; {
		_, err = f.Write(chunk)
	}
	if !errors.Is(err, syscall.ENOSPC) {
		t.Fatal(err)
	}
	p.reads("#banner", "The disk of n1 is full (0 MiB free). New transactions are rejected. Free up disk space; n1 resumes automatically.")
	if err := os.Remove(stranger); err != nil {
		t.Fatal(err)
	}
	f.Close() // An open file keeps its space.
	p.wants("calm again", `!document.querySelector("#banner").textContent`)
}
