package cluster

// These tests use real log stores. They check that a node exits if its disk fails or hangs (upstream #503),
// never retries a failed write, and completes a bootstrap that a crash interrupted.

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// noopFSM is a state machine that ignores its commands.
type noopFSM struct{ raft.FSM }

func (noopFSM) Apply(*raft.Log) any { return nil }

// onBothLogStores runs a test with each log store.
func onBothLogStores(t *testing.T, test func(t *testing.T, log LogStore)) {
	t.Helper()
	for _, log := range []LogStore{BoltDB, WAL} {
		t.Run(string(log), func(t *testing.T) {
			t.Parallel() // the tests mostly wait
			test(t, log)
		})
	}
}

// inVirtualTime runs a test with each log store in virtual time, so that machine load does not affect it.
func inVirtualTime(t *testing.T, test func(t *testing.T, log LogStore)) {
	t.Helper()
	onBothLogStores(t, func(t *testing.T, log LogStore) {
		synctest.Test(t, func(t *testing.T) { test(t, log) })
	})
}

// singleNodeConfig configures a single node that can run in virtual time. The channel receives its exit
// error.
func singleNodeConfig(t *testing.T, log LogStore) (Config, <-chan error) {
	exits := make(chan error, 1)
	return Config{
		LogStore: log, ID: "n1", Bind: "127.0.0.1:1", Network: noPeers{}, Dir: t.TempDir(), FSM: noopFSM{}, Peers: []Peer{{ID: "n1"}},
		StoreTimeout: time.Minute, // the machine's own disk may be slow
		Exit:         func(err error) { exits <- err },
	}, exits
}

// noPeers is a network without other nodes. Unlike a socket, its listener lets virtual time pass.
type noPeers struct{}

func (noPeers) Dial(context.Context, string) (net.Conn, error) { return nil, syscall.ECONNREFUSED }

func (noPeers) Listen(string) (net.Listener, error) {
	ctx, cancel := context.WithCancel(context.Background())
	return idleListener{ctx.Done(), cancel}, nil
}

type idleListener struct {
	closed <-chan struct{}
	close  func()
}

func (l idleListener) Accept() (net.Conn, error) { <-l.closed; return nil, net.ErrClosed }
func (l idleListener) Close() error              { l.close(); return nil }
func (l idleListener) Addr() net.Addr            { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 1} }

// faultyStore can be made to fail or to hang.
type faultyStore struct {
	stores
	fail   atomic.Bool
	hang   atomic.Pointer[chan struct{}]
	writes atomic.Int64 // writes attempted since fail was set
}

func (f *faultyStore) StoreLogs(ls []*raft.Log) error {
	if hang := f.hang.Load(); hang != nil {
		<-*hang
	}
	if f.fail.Load() {
		f.writes.Add(1)
		return syscall.EIO
	}
	return f.stores.StoreLogs(ls)
}

func (f *faultyStore) SetUint64(key []byte, v uint64) error {
	if f.fail.Load() {
		f.writes.Add(1)
		return syscall.EIO
	}
	return f.stores.SetUint64(key, v)
}

func openFaulty(t *testing.T, cfg Config) (*Node, *faultyStore) {
	t.Helper()
	var disk *faultyStore
	n, err := open(context.Background(), cfg, testHooks{wrap: func(s stores) stores {
		disk = &faultyStore{stores: s}
		return disk
	}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close(context.Background()) })
	changes, cancel := n.LeaderChanges()
	defer cancel()
	for _, ok := n.Leader(); !ok; _, ok = n.Leader() {
		<-changes
	}
	return n, disk
}

// A failed write is never retried, because the retry could report lost data as written (R10). The outcome of
// its entry is unknown (R5).
func TestFailedWriteEndsTheProcess(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, log LogStore) {
		cfg, exits := singleNodeConfig(t, log)
		n, disk := openFaulty(t, cfg)
		working, worked := make(chan struct{}), make(chan struct{})
		n.Lead(func(ctx context.Context, _ uint64) {
			close(working)
			<-ctx.Done()
			close(worked)
		})
		<-working
		if _, _, err := n.Apply([]byte("a")).Wait(context.Background()); err != nil {
			t.Fatal(err)
		}
		disk.fail.Store(true)
		_, _, err := n.Apply([]byte("b")).Wait(context.Background())
		if !errors.Is(err, ErrUnknown) || errors.Is(err, ErrNotLeader) {
			t.Errorf("the entry whose write failed: got %v, want ErrUnknown alone", err)
		}
		if err := <-exits; !errors.Is(err, syscall.EIO) || !strings.Contains(err.Error(), "the disk failed") {
			t.Errorf("exit: %v", err)
		}
		<-worked // the exit cancels the leader's work
		n.Apply([]byte("c")).Wait(context.Background())
		time.Sleep(time.Minute) // if Raft were still running, it would store a term for its next election
		if err := n.Close(context.Background()); err != nil {
			t.Error(err)
		}
		if got := disk.writes.Load(); got != 1 {
			t.Errorf("%d writes reached the failed disk: it was tried again", got)
		}
	})
}

// The entry in the hung write has an unknown outcome, and the next one definitely fails (R5).
func TestHungWriteEndsTheProcess(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, log LogStore) {
		cfg, exits := singleNodeConfig(t, log)
		n, disk := openFaulty(t, cfg)
		if _, _, err := n.Apply([]byte("before")).Wait(context.Background()); err != nil {
			t.Fatal(err)
		}
		hang := make(chan struct{})
		disk.hang.Store(&hang)
		var wg sync.WaitGroup
		wg.Go(func() {
			if _, _, err := n.Apply([]byte("a")).Wait(context.Background()); !errors.Is(err, ErrUnknown) {
				t.Errorf("the entry that hung: got %v, want ErrUnknown", err)
			}
		})
		if err := <-exits; !strings.Contains(err.Error(), "the disk is not responding") {
			t.Errorf("exit: %v", err)
		}
		// Raft's main loop is stuck in the write, so it cannot have accepted this entry.
		if _, _, err := n.Apply([]byte("b")).Wait(context.Background()); !errors.Is(err, ErrNotLeader) {
			t.Errorf("an entry behind the one that hangs: got %v, want ErrNotLeader", err)
		}
		close(hang)
		wg.Wait()
	})
}

// If the very first write fails, Open returns an error instead of panicking.
func TestOpenReportsFailedFirstWrite(t *testing.T) {
	onBothLogStores(t, func(t *testing.T, log LogStore) {
		cfg, exits := singleNodeConfig(t, log)
		_, err := open(context.Background(), cfg, testHooks{wrap: func(s stores) stores {
			f := &faultyStore{stores: s}
			f.fail.Store(true)
			return f
		}})
		if err == nil {
			t.Fatal("Open succeeded")
		}
		if err := <-exits; !errors.Is(err, syscall.EIO) {
			t.Errorf("exit: %v", err)
		}
	})
}

// The process dies before, during or after Raft's bootstrap, with the founders already on disk. The next
// start completes the bootstrap with the same founders.
func TestBootstrapResumesAfterCrash(t *testing.T) {
	tier.From(t, tier.CI)
	onBothLogStores(t, crashDuringBootstrap)
}

func crashDuringBootstrap(t *testing.T, log LogStore) {
	for name, crash := range map[string]func(*testing.T, *disk){
		"before the bootstrap": func(*testing.T, *disk) {},
		"between its two writes": func(t *testing.T, d *disk) {
			if err := d.store.SetUint64([]byte("CurrentTerm"), 1); err != nil {
				t.Fatal(err)
			}
		},
		"before the phase is stored": func(t *testing.T, d *disk) {
			conf := raft.DefaultConfig()
			conf.LocalID = "n1"
			err := raft.BootstrapCluster(conf, d.store, d.store, d.snapshots, nil, raft.Configuration{
				Servers: []raft.Server{{ID: "n1", Address: "127.0.0.1:1"}},
			})
			if err != nil {
				t.Fatal(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			cfg, _ := singleNodeConfig(t, log)
			d, err := openDisk(cfg.withDefaults())
			if err != nil {
				t.Fatal(err)
			}
			me := d.identity()
			me.Phase, me.Founders = phaseAgreed, []founder{{ID: "n1", RaftAddress: "127.0.0.1:1", Incarnation: me.Incarnation}}
			if err := d.setIdentity(me); err != nil {
				t.Fatal(err)
			}
			crash(t, d)
			if err := d.close(); err != nil {
				t.Fatal(err)
			}
			n, _ := openFaulty(t, cfg)
			if got := n.disk.identity(); got.Phase != phaseMember || got.Incarnation != me.Incarnation {
				t.Errorf("the disk is %+v", got)
			}
			if got := n.Status().Members; len(got) != 1 || got[0].RaftAddress != "127.0.0.1:1" {
				t.Errorf("the members are %v, not the founders", got)
			}
		})
	}
}

// A write that is still in flight when the node is removed must not make it a member again.
func TestPhaseNeverGoesBack(t *testing.T) {
	onBothLogStores(t, func(t *testing.T, log LogStore) {
		cfg, _ := singleNodeConfig(t, log)
		d, err := openDisk(cfg.withDefaults())
		if err != nil {
			t.Fatal(err)
		}
		defer d.close()
		for _, to := range []phase{phaseMember, phaseRemoved, phaseMember, phaseEmpty} {
			if err := d.advance(to); err != nil {
				t.Fatal(err)
			}
		}
		if got := d.identity().Phase; got != phaseRemoved {
			t.Errorf("the phase is %s", got)
		}
	})
}
