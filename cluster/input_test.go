package cluster_test

// These tests check that bad input gives a clear error. An invalid configuration reports all of its mistakes,
// and a data directory that is rejected is left unchanged.

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// singleNodeConfig configures a single node on TCP.
func singleNodeConfig(t *testing.T, id, dir string) cluster.Config {
	return cluster.Config{
		ID: id, Bind: "127.0.0.1:0", Dir: dir, FSM: &journal{},
		Peers: []cluster.Peer{{ID: id}}, StoreTimeout: poll.Timeout, // A busy disk is not a hung disk.
		Exit: func(err error) { t.Errorf("exit: %v", err) },
	}
}

func open(t *testing.T, cfg cluster.Config) (*cluster.Node, error) {
	t.Helper()
	n, err := cluster.Open(within(t, poll.Timeout), cfg)
	if err == nil {
		t.Cleanup(func() { n.Close(context.Background()) })
	}
	return n, err
}

func TestConfigReportsEveryError(t *testing.T) {
	cfg := cluster.Config{
		ID: "n 1", Bind: "7000", Advertise: "0.0.0.0:7000",
		HeartbeatTimeout: time.Second, ElectionTimeout: 100 * time.Millisecond, LeaderLease: 2 * time.Second, LeadGrace: -1,
		Peers: []cluster.Peer{{ID: "n2", RaftAddress: "a:1"}, {ID: "n2", RaftAddress: "a:1"}, {ID: "n3", RaftAddress: "b"}},
	}
	_, err := cluster.Open(context.Background(), cfg)
	if err == nil {
		t.Fatal("Open succeeded")
	}
	for _, mistake := range []string{
		`node id "n 1"`, "data directory is missing", "state machine is missing", `bind address "7000"`, `address "0.0.0.0:7000"`,
		`duplicate node id "n2"`, `duplicate address "a:1"`, `address "b"`, `must include this node ("n 1")`,
		"lead grace -1ns", "election timeout 100ms", "leader lease 2s",
	} {
		if !strings.Contains(err.Error(), mistake) {
			t.Errorf("the error does not name %q:\n%v", mistake, err)
		}
	}
	if err := (cluster.Config{ID: "n1", Bind: ":7000", Dir: "d", FSM: &journal{}}).Validate(); err != nil {
		t.Errorf("a minimal configuration: %v", err)
	}
}

func TestRestartKeepsState(t *testing.T) {
	tier.From(t, tier.CI)
	dir := t.TempDir()
	for i := range 3 {
		cfg := singleNodeConfig(t, "n1", dir)
		j := &journal{}
		cfg.FSM = j
		n, err := open(t, cfg)
		if err != nil {
			t.Fatal(err)
		}
		changes, cancel := n.LeaderChanges()
		for _, ok := n.Leader(); !ok; _, ok = n.Leader() {
			<-changes
		}
		cancel()
		if _, answer, err := n.Apply([]byte("a")).Wait(within(t, poll.Timeout)); err != nil || answer != i+1 {
			t.Fatalf("start %d: answer %v, error %v", i+1, answer, err)
		}
		if err := n.Close(context.Background()); err != nil {
			t.Fatal(err)
		}
	}
}

func TestOpenRejectsAnotherNodesDirectory(t *testing.T) {
	dir := t.TempDir()
	n, err := open(t, singleNodeConfig(t, "n1", dir))
	if err != nil {
		t.Fatal(err)
	}
	n.Close(context.Background())
	before := contents(t, dir)
	_, err = open(t, singleNodeConfig(t, "n2", dir))
	if !errors.Is(err, cluster.ErrForeignDir) || !strings.Contains(err.Error(), `"n1"`) {
		t.Errorf("got %v, want ErrForeignDir with the owner's name", err)
	}
	checkUnchanged(t, dir, before)
}

func TestOpenRejectsDirectoryInUse(t *testing.T) {
	tier.From(t, tier.CI)
	dir := t.TempDir()
	if _, err := open(t, singleNodeConfig(t, "n1", dir)); err != nil {
		t.Fatal(err)
	}
	if _, err := open(t, singleNodeConfig(t, "n1", dir)); !errors.Is(err, cluster.ErrDirInUse) {
		t.Errorf("got %v, want ErrDirInUse", err)
	}
}

func TestOpenReportsPortInUse(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	cfg := singleNodeConfig(t, "n1", t.TempDir())
	cfg.Bind = l.Addr().String()
	if _, err := open(t, cfg); err == nil || !strings.Contains(err.Error(), "address already in use") {
		t.Errorf("got %v, want the port to be in use", err)
	}
}

func TestOpenRejectsUndialableAddress(t *testing.T) {
	cfg := singleNodeConfig(t, "n1", t.TempDir())
	cfg.Bind = "0.0.0.0:0"
	if _, err := open(t, cfg); err == nil || !strings.Contains(err.Error(), "no advertised address") {
		t.Errorf("got %v", err)
	}
}

// A corrupt file is reported and left unchanged.
func TestOpenRejectsCorruptDirectory(t *testing.T) {
	tier.From(t, tier.Verify)
	for name, corrupt := range map[string]func(dir string) error{
		"node.json is truncated": func(dir string) error { return os.Truncate(filepath.Join(dir, "node.json"), 20) },
		"node.json has a newer version": func(dir string) error {
			return os.WriteFile(filepath.Join(dir, "node.json"), []byte(`{"version":99,"id":"n1","incarnation":"x","phase":"member"}`), 0o600)
		},
		"node.json has no fields": func(dir string) error { return os.WriteFile(filepath.Join(dir, "node.json"), []byte(`{}`), 0o600) },
		"node.json is gone":       func(dir string) error { return os.Remove(filepath.Join(dir, "node.json")) },
		"raft.db is truncated":    func(dir string) error { return os.Truncate(filepath.Join(dir, "raft.db"), 9000) },
		"raft.db is another file": func(dir string) error {
			return os.WriteFile(filepath.Join(dir, "raft.db"), []byte("hello, world"), 0o600)
		},
		"raft.db has bad pages":     func(dir string) error { return overwrite(filepath.Join(dir, "raft.db"), 2*4096, 64*4096) },
		"raft.db has no meta pages": func(dir string) error { return overwrite(filepath.Join(dir, "raft.db"), 0, 2*4096) },
		"wal has no segment list":   func(dir string) error { return os.Remove(filepath.Join(dir, "wal", "wal-meta.db")) },
		"wal has bad entries": func(dir string) error {
			paths, err := filepath.Glob(filepath.Join(dir, "wal", "*.wal"))
			return errors.Join(err, overwrite(paths[0], 100, 200))
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			cfg := singleNodeConfig(t, "n1", dir)
			if strings.HasPrefix(name, "wal") {
				cfg.LogStore = cluster.WAL
			}
			n, err := open(t, cfg)
			if err != nil {
				t.Fatal(err)
			}
			n.Close(context.Background())
			if err := corrupt(dir); err != nil {
				t.Fatal(err)
			}
			before := contents(t, dir)
			if _, err := open(t, singleNodeConfig(t, "n1", dir)); !errors.Is(err, cluster.ErrCorruptDir) {
				t.Errorf("got %v, want ErrCorruptDir", err)
			}
			checkUnchanged(t, dir, before)
		})
	}
}

// overwrite fills a range of a file with garbage, without extending the file.
func overwrite(path string, from, to int64) error {
	raw, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	for i := from; i < min(to, int64(len(raw))); i++ {
		raw[i] = 0xa5
	}
	return os.WriteFile(path, raw, 0o600)
}

// contents returns the content of every file in a directory, by path.
func contents(t *testing.T, dir string) map[string]string {
	t.Helper()
	files := map[string]string{}
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		raw, err := os.ReadFile(path)
		files[path] = string(raw)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

func checkUnchanged(t *testing.T, dir string, before map[string]string) {
	t.Helper()
	after := contents(t, dir)
	for path, was := range before {
		if after[path] != was {
			t.Errorf("%s was changed by a failed start", filepath.Base(path))
		}
	}
}
