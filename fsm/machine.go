package fsm

import (
	"sync"
	"sync/atomic"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/fsm/txn"
)

// Options configures a Machine. The zero value is valid.
type Options struct {
	// Logger receives messages for operators. The default discards them.
	Logger hclog.Logger
	// Halt is called, from any goroutine, when the machine cannot continue: a committed entry is
	// unreadable, the history store has failed, or an invariant is broken. It must end the process,
	// because a node that skipped an entry would permanently diverge from the others. The default
	// panics. If Halt does return, the machine rejects every later entry with the same error and
	// takes no more snapshots.
	Halt func(error)
	// Heard, if set, is called on Raft's goroutine with the new cluster time after each entry that
	// advances it. It must not block or affect the replicated state (R12).
	Heard func(txn.Time)
}

// Machine is the replicated state machine: a raft.FSM and raft.BatchingFSM.
type Machine struct {
	// Set once by New.
	log    hclog.Logger
	halt   func(error)
	onTime func(txn.Time)
	feed   feed

	level   atomic.Uint32         // a copy of state.level that can be read without mu
	stopped atomic.Pointer[error] // the first error passed to halt
	// snapshotted is Cluster.Forgotten of the newest durable snapshot.
	snapshotted atomic.Int64

	// frozen keeps finished transactions in memory; set once by OpenHistory.
	frozen bool

	// mu guards the fields below. Only Raft's goroutine writes them, so it may read them without
	// the lock. Cloning the trees needs the write lock; see view.
	mu    sync.RWMutex
	state *state
	stats Stats
}

var _ raft.BatchingFSM = (*Machine)(nil)

// New makes an empty state machine.
func New(o Options) *Machine {
	if o.Logger == nil {
		o.Logger = hclog.NewNullLogger()
	}
	if o.Halt == nil {
		o.Halt = func(err error) { panic(err) }
	}
	if o.Heard == nil {
		o.Heard = func(txn.Time) {}
	}
	m := &Machine{log: o.Logger, halt: o.Halt, onTime: o.Heard, state: newState()}
	m.level.Store(uint32(m.state.level))
	return m
}

// stop halts the node.
func (m *Machine) stop(err error) {
	if m.stopped.CompareAndSwap(nil, &err) {
		m.log.Error("stopping the state machine", "error", err)
	}
	m.halt(err)
}

// err returns why the machine has stopped, or nil.
func (m *Machine) err() error {
	if err := m.stopped.Load(); err != nil {
		return *err
	}
	return nil
}
