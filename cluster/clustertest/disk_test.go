package clustertest

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"pgregory.net/rapid"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func mustOpen(t interface{ Fatal(...any) }, d *Disk) cluster.Store {
	s, err := d.Open(hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// raftStore is the interface that Disk shares with the bbolt store.
type raftStore interface {
	raft.LogStore
	raft.StableStore
}

// requireSame checks that two results are equal, including the text of errors, which Raft compares.
func requireSame(t *rapid.T, what string, a, b any, errA, errB error) {
	t.Helper()
	if !reflect.DeepEqual(a, b) || (errA == nil) != (errB == nil) || errA != nil && errA.Error() != errB.Error() {
		t.Fatalf("%s: Disk returned %v, %v, but bbolt returned %v, %v", what, a, errA, b, errB)
	}
}

func TestDiskBehavesLikeBbolt(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		path := filepath.Join(tempDir(t), "raft.db")
		bolt, err := raftboltdb.New(raftboltdb.Options{Path: path, NoSync: true})
		if err != nil {
			t.Fatal(err)
		}
		defer bolt.Close()
		var mem, file raftStore = mustOpen(t, NewDisk("d", 1)), bolt
		index := rapid.Uint64Range(1, 12)
		for range rapid.IntRange(1, 20).Draw(t, "steps") {
			switch rapid.IntRange(0, 4).Draw(t, "step") {
			case 0:
				var ls []*raft.Log
				first := index.Draw(t, "first")
				for i := range rapid.Uint64Range(1, 4).Draw(t, "entries") {
					ls = append(ls, &raft.Log{Index: first + i, Term: index.Draw(t, "term"), Data: []byte{byte(i)}})
				}
				requireSame(t, "StoreLogs", nil, nil, mem.StoreLogs(ls), file.StoreLogs(ls))
				ls[0].Data[0] = 0xff // the disk must have made a copy
			case 1:
				from := index.Draw(t, "from")
				to := from + index.Draw(t, "more") - 1
				requireSame(t, "DeleteRange", nil, nil, mem.DeleteRange(from, to), file.DeleteRange(from, to))
			case 2:
				v := index.Draw(t, "value")
				requireSame(t, "SetUint64", nil, nil, mem.SetUint64([]byte("n"), v), file.SetUint64([]byte("n"), v))
			case 3:
				v := []byte(rapid.StringN(1, 3, 9).Draw(t, "value"))
				requireSame(t, "Set", nil, nil, mem.Set([]byte("k"), v), file.Set([]byte("k"), v))
			case 4:
				i := index.Draw(t, "index")
				var a, b raft.Log
				errA, errB := mem.GetLog(i, &a), file.GetLog(i, &b)
				requireSame(t, "GetLog", [3]any{a.Index, a.Term, string(a.Data)}, [3]any{b.Index, b.Term, string(b.Data)}, errA, errB)
			}
			first, errA := mem.FirstIndex()
			firstB, errB := file.FirstIndex()
			requireSame(t, "FirstIndex", first, firstB, errA, errB)
			last, errA := mem.LastIndex()
			lastB, errB := file.LastIndex()
			requireSame(t, "LastIndex", last, lastB, errA, errB)
			v, errA := mem.Get([]byte("k"))
			vB, errB := file.Get([]byte("k"))
			requireSame(t, "Get", string(v), string(vB), errA, errB)
			n, errA := mem.GetUint64([]byte("n"))
			nB, errB := file.GetUint64([]byte("n"))
			requireSame(t, "GetUint64", n, nB, errA, errB)
		}
	})
}

// tempDir returns a directory for one run of a property.
func tempDir(t *rapid.T) string {
	dir, err := os.MkdirTemp("", "disk")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

// A snapshot that was cancelled, or whose process died before closing it, leaves nothing behind.
func TestDiskKeepsNewestCompleteSnapshot(t *testing.T) {
	d := NewDisk("d", 1)
	s := mustOpen(t, d).Snapshots()
	write := func(index uint64) raft.SnapshotSink {
		sink, err := s.Create(1, index, 3, raft.Configuration{Servers: []raft.Server{{ID: "n1"}}}, 1, nil)
		if err != nil {
			t.Fatal(err)
		}
		io.WriteString(sink, "state at ")
		sink.Write([]byte{byte('0' + index)})
		return sink
	}
	for _, index := range []uint64{1, 3, 2} {
		if err := write(index).Close(); err != nil {
			t.Fatal(err)
		}
	}
	write(4).Cancel()
	late := write(5)
	d.Kill()
	if err := late.Close(); err == nil {
		t.Error("a dead process completed a snapshot")
	}
	s = mustOpen(t, d).Snapshots()
	list, err := s.List()
	if err != nil || len(list) != 1 || list[0].Index != 3 {
		t.Fatalf("%v, %v", list, err)
	}
	meta, r, err := s.Open(list[0].ID)
	if err != nil {
		t.Fatal(err)
	}
	if state, _ := io.ReadAll(r); string(state) != "state at 3" || meta.Size != 10 || meta.Configuration.Servers[0].ID != "n1" {
		t.Errorf("%q, %+v", state, meta)
	}
	if _, _, err := s.Open("another"); err == nil {
		t.Error("opening a nonexistent snapshot succeeded")
	}
}

// The write in progress at the kill is atomic. Across many seeds, it is sometimes kept and sometimes lost.
func TestDiskKeepsAcknowledgedWritesAfterKill(t *testing.T) {
	kept := 0
	const tries = 64
	for seed := range uint64(tries) {
		synctest.Test(t, func(t *testing.T) {
			d := NewDisk("d", seed)
			d.Slow(time.Millisecond, 2*time.Millisecond)
			s := mustOpen(t, d)
			if err := errors.Join(s.PutIdentity([]byte("me")), s.SetUint64([]byte("term"), 7), s.StoreLog(&raft.Log{Index: 1})); err != nil {
				t.Fatal(err)
			}
			if _, err := d.Open(nil); !errors.Is(err, cluster.ErrDirInUse) {
				t.Errorf("a second process: %v", err)
			}
			failed := make(chan error)
			go func() { failed <- s.StoreLogs([]*raft.Log{{Index: 2}, {Index: 3}}) }()
			time.Sleep(time.Millisecond / 2)
			d.Kill()
			again := mustOpen(t, d)
			before, _ := again.LastIndex()
			if err := <-failed; err == nil {
				t.Error("a write was acknowledged after the kill")
			}
			if err := s.SetUint64([]byte("term"), 8); err == nil {
				t.Error("a write succeeded after the kill")
			}
			if err := s.Close(); err != nil {
				t.Error(err)
			}
			term, err := again.GetUint64([]byte("term"))
			last, _ := again.LastIndex()
			if err != nil || term != 7 || last != before || last != 1 && last != 3 {
				t.Errorf("term %d, %v; entries to %d, then %d", term, err, before, last)
			}
			if last == 3 {
				kept++
			}
			again.Close()
			if r, err := d.Inspect(); err != nil || !r.Used || !bytes.Equal(r.Identity, []byte("me")) {
				t.Errorf("%+v, %v", r, err)
			}
		})
	}
	if kept < tries/4 || kept > tries*3/4 {
		t.Errorf("of %d interrupted writes, %d were kept", tries, kept)
	}
}

// A write that a killed process left unsynced is readable, and a power cut loses it unless
// the disk or the same file was synced in between.
func TestPowerCutLosesUnsyncedWrites(t *testing.T) {
	for name, tt := range map[string]struct {
		between func(*testing.T, *Disk) error
		want    uint64
	}{
		"nothing":  {func(*testing.T, *Disk) error { return nil }, 0},
		"a sync":   {func(_ *testing.T, d *Disk) error { return d.Sync() }, 1},
		"a vote":   {func(t *testing.T, d *Disk) error { return mustOpen(t, d).SetUint64([]byte("term"), 2) }, 0},
		"an entry": {func(t *testing.T, d *Disk) error { return mustOpen(t, d).StoreLog(&raft.Log{Index: 2}) }, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var d *Disk
				for seed := uint64(0); d == nil || d.Unsynced() == 0; seed++ {
					d = NewDisk("d", seed)
					d.Hang()
					go mustOpen(t, d).StoreLog(&raft.Log{Index: 1})
					synctest.Wait()
					d.Kill()
					d.Repair()
				}
				if first, err := mustOpen(t, d).FirstIndex(); first != 1 || err != nil {
					t.Fatalf("after the kill the log starts at %d (%v), want 1", first, err)
				}
				d.Kill()
				if err := tt.between(t, d); err != nil {
					t.Fatal(err)
				}
				d.PowerCut()
				if first, err := mustOpen(t, d).FirstIndex(); first != tt.want || err != nil {
					t.Errorf("after the power cut the log starts at %d (%v), want %d", first, err, tt.want)
				}
			})
		})
	}
}

// The other nodes continue, and the node rejoins with the same disk once that is repaired (R10).
func TestNodeExitsWhenDiskFailsOrHangs(t *testing.T) {
	for name, inject := range map[string]func(*Disk){"fails": (*Disk).Break, "hangs": (*Disk).Hang} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := New(t, Options{FSM: func(string) raft.FSM { return &counter{} }, Memory: true, Seed: 1})
				c.Apply([]byte("a"))
				node := c.WaitLeader()
				leader := node.Status().ID
				inject(c.Disk(leader))
				node.Apply([]byte("b")) // do not wait, because a hung node never answers
				err := c.WaitExit(leader)
				if want := map[string]string{"fails": "the disk failed", "hangs": "the disk is not responding"}[name]; !strings.Contains(err.Error(), want) || name == "fails" && !errors.Is(err, syscall.EIO) {
					t.Errorf("exit: %v, want %s", err, want)
				}
				c.Crash(leader)
				c.Apply([]byte("b"))
				c.Disk(leader).Repair()
				c.Start(leader)
				c.Crash(c.WaitLeaderExcept(leader).Status().ID) // the majority now needs the repaired node
				if _, answer := c.Apply([]byte("c")); answer.(int) < 3 {
					t.Errorf("%v commands were applied, want at least 3", answer)
				}
			})
		})
	}
}

// A wiped node has forgotten its votes, so it must not rejoin under its old id (R15).
func TestNodeWithWipedDiskCannotRejoin(t *testing.T) {
	tier.From(t, tier.CI)
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{FSM: func(string) raft.FSM { return &counter{} }, Memory: true})
		c.Apply([]byte("a"))
		c.Crash("n2")
		c.Wipe("n2")
		if _, err := c.Open("n2"); !errors.Is(err, cluster.ErrEmptyDisk) {
			t.Errorf("got %v, want ErrEmptyDisk", err)
		}
	})
}
