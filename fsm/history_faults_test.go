package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/fsm/txn"
)

func TestAMissingHistoryStopsTheNode(t *testing.T) {
	j, r := historyJournal(t)
	defer r.close()
	j.pay("order")
	empty := newReplica(t)
	defer empty.close()
	var halted error
	empty.m.halt = func(err error) { halted = err }
	if err := restore(empty.m, persist(t, j.m)); err == nil || halted == nil || !strings.Contains(err.Error(), "replace this node") {
		t.Errorf("restored a snapshot without its history: %v, halted with %v", err, halted)
	}
}

// TestAFailedReadStopsTheNode checks that an unreadable key is never taken for an unused one.
func TestAFailedReadStopsTheNode(t *testing.T) {
	var failing atomic.Bool
	injectEIO := errorfs.InjectorFunc(func(op errorfs.Op) error {
		if failing.Load() && op.Kind == errorfs.OpFileReadAt && op.Offset == 0 && strings.HasSuffix(op.Path, ".sst") && strings.Contains(op.Path, "records") {
			return syscall.EIO
		}
		return nil
	})
	flipBytes := func(r *replica) {
		for _, path := range r.tables() {
			f, err := r.fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
			r.must(err)
			_, err = f.WriteAt([]byte("damage"), 10)
			r.must(errors.Join(err, f.Close()))
		}
	}
	for name, spoil := range map[string]func(*replica){"checksum": flipBytes, "EIO": func(*replica) { failing.Store(true) }} {
		for how, read := range map[string]func(*journal){
			"apply":  func(j *journal) { j.write(j.header(), payment("order", j.now.Add(time.Second))...) },
			"lookup": func(j *journal) { j.m.LastRun(txn.Owner{}, "order") },
			"list":   func(j *journal) { listAll(j.m, Query{}) },
		} {
			t.Run(name+" in "+how, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					j, r := historyJournal(t)
					r.close()
					var halted atomic.Pointer[error]
					r.m = New(Options{Halt: func(err error) { halted.Store(&err) }})
					failing.Store(false)
					r.must(r.m.OpenHistory(HistoryOptions{FS: errorfs.Wrap(r.fs, injectEIO), Dir: r.dir}))
					defer r.close()
					j.m = r.m
					j.m.ApplyBatch(j.logs)
					j.pay("order")
					j.payMany("other", 500)
					// The snapshot writes the table. After a restart, the indexer would find the fault first.
					persist(t, j.m)
					synctest.Wait()
					spoil(r)
					synctest.Wait()
					if err := halted.Load(); err != nil {
						t.Fatalf("halted before the read: %v", *err)
					}

					read(j)
					if err := halted.Load(); err == nil || !strings.Contains((*err).Error(), "transaction history") {
						t.Fatalf("halted with %v", err)
					}
					if out := j.m.Apply(j.log(raft.LogConfiguration, nil)).(Applied); out.Err == nil {
						t.Error("the machine applied another entry")
					}
				})
			})
		}
	}
}

func TestAFullDiskFailsTheSnapshotAndLosesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j, r := historyJournal(t)
		r.close()
		var full atomic.Bool
		r.m = newMachine(t)
		r.must(r.m.OpenHistory(HistoryOptions{Dir: r.dir, FS: errorfs.Wrap(r.fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if full.Load() && op.Kind == errorfs.OpFileWrite && strings.HasSuffix(op.Path, ".sst") {
				return syscall.ENOSPC
			}
			return nil
		}))}))
		j.m = r.m
		j.m.ApplyBatch(j.logs)

		full.Store(true)
		for i := range 40 { // more attempts than memtables may wait
			j.pay(fmt.Sprint("order", i))
			taken, err := j.m.Snapshot()
			r.must(err)
			var s sink
			if err := taken.Persist(&s); !errors.Is(err, syscall.ENOSPC) || s.closed {
				t.Fatalf("a snapshot on a full disk: %v, closed: %t", err, s.closed)
			}
		}
		full.Store(false)
		time.Sleep(time.Minute)
		r.snapshot = persist(t, j.m)
		r.crash(0)
		defer r.close()
		if n := len(listAll(r.m, Query{})); n != 40 {
			t.Errorf("%d of 40 transactions are left", n)
		}
	})
}

func TestDamageToABackupsHistoryIsDetected(t *testing.T) {
	j, r := historyJournal(t)
	defer r.close()
	j.payMany("order", 2)
	good := backupOf(t, j.m)
	for i := len(persist(t, j.m)); i < len(good); i++ {
		flipped := bytes.Clone(good)
		flipped[i] ^= 0x10
		for what, b := range map[string][]byte{"flipped": flipped, "cut": good[:i]} {
			if _, err := InspectBackup(bytes.NewReader(b)); err == nil {
				t.Fatalf("a backup that is %s at byte %d of %d was accepted", what, i, len(good))
			}
		}
	}
}
