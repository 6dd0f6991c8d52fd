package coordinatortest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// MemLog implements coordinator.Log and coordinator.View with a single in-memory replica. It replicates one entry at a time, and each
// entry takes Latency.
type MemLog struct {
	Latency time.Duration
	Batches bool // commands that wait together share an index, and are all applied before any is answered
	wake    chan struct{}
	quit    chan struct{}
	stopped chan struct{}

	Mu                  sync.Mutex // guards the fields below
	queue               []queued
	Transactions        map[txn.TxID]*txn.Transaction
	Registrations       map[string]participants.Registration
	ClusterState        txn.Cluster
	Index               uint64
	Entries             map[string]int // the number of commands written, by type
	OnParticipantLookup func()         // if set, called by Participant
	// OnCommand injects a failure into a command. If it is nil, all commands succeed.
	OnCommand func(txn.Command) Fault
	OnBarrier func() error // nil means that barriers pass
}

type queued struct {
	epoch uint64
	c     txn.Command
	done  func(*txn.Transaction, error)
}

// Fault says whether a command is dropped instead of applied, and which error its proposer gets.
type Fault struct {
	Lost bool
	Err  error
}

func newMemLog() *MemLog {
	l := &MemLog{
		Latency:       time.Millisecond,
		wake:          make(chan struct{}, 1),
		quit:          make(chan struct{}),
		stopped:       make(chan struct{}),
		Transactions:  map[txn.TxID]*txn.Transaction{},
		Registrations: map[string]participants.Registration{},
		Entries:       map[string]int{},
	}
	go l.run()
	return l
}

// Stop ends the log's goroutine.
func (l *MemLog) Stop() {
	close(l.quit)
	<-l.stopped
}

// Lead applies the first entry of an epoch.
func (l *MemLog) Lead(epoch uint64) {
	l.Mu.Lock()
	defer l.Mu.Unlock()
	next, err := l.ClusterState.Lead(txn.Header{Epoch: epoch, Time: txn.Time(time.Now().UnixNano())})
	if err != nil {
		panic(err)
	}
	l.ClusterState = next
}

// Propose implements coordinator.Log.
func (l *MemLog) Propose(epoch uint64, c txn.Command, done func(*txn.Transaction, error)) {
	l.Mu.Lock()
	l.queue = append(l.queue, queued{epoch, c, done})
	l.Mu.Unlock()
	select {
	case l.wake <- struct{}{}:
	default:
	}
}

func (l *MemLog) run() {
	defer close(l.stopped)
	for {
		select {
		case <-l.wake:
		case <-l.quit:
			return
		}
		const instant = time.Nanosecond
		time.Sleep(instant) // commands proposed at the same virtual time share an entry
		l.Mu.Lock()
		batch := l.queue
		l.queue = nil
		latency, batches := l.Latency, l.Batches
		if batches && len(batch) > 0 {
			l.Index++
		}
		l.Mu.Unlock()
		time.Sleep(latency - instant)
		var answers []func()
		for _, q := range batch {
			tx, err := l.apply(q, batches)
			if batches {
				answers = append(answers, func() { q.done(tx, err) })
			} else {
				q.done(tx, err)
			}
		}
		for _, answer := range answers {
			answer()
		}
	}
}

func (l *MemLog) apply(q queued, sameEntry bool) (*txn.Transaction, error) {
	l.Mu.Lock()
	defer l.Mu.Unlock()
	var f Fault
	if l.OnCommand != nil {
		f = l.OnCommand(q.c)
	}
	if f.Lost {
		return nil, f.Err
	}
	next, err := l.ClusterState.Admit(txn.Header{Epoch: q.epoch, Time: txn.Time(time.Now().UnixNano())})
	if err != nil {
		return nil, coordinator.ErrNotLeader
	}
	l.ClusterState = next
	if !sameEntry {
		l.Index++
	}
	l.Entries[fmt.Sprintf("%T", q.c)]++
	if c, ok := q.c.(txn.CommitBatch); ok {
		tx, err := l.commitBatch(c)
		return tx, cmp.Or(f.Err, err)
	}
	id := q.c.Transaction()
	tx, _, err := txn.Step(txn.At{Cluster: l.ClusterState, Index: l.Index}, l.Transactions[id], q.c)
	if _, staged := q.c.(txn.Stage); staged && err == nil && tx != l.Transactions[id] && tx.Key() != "" {
		err = txn.CheckRun(l.lastRun(tx.Owner, tx.Key()), tx)
	}
	if err != nil {
		tx = l.Transactions[id]
	} else {
		l.Transactions[id] = tx
	}
	if f.Err != nil {
		return nil, f.Err
	}
	return tx, err
}

func (l *MemLog) commitBatch(c txn.CommitBatch) (*txn.Transaction, error) {
	var members []*txn.Transaction
	for _, m := range c.Members {
		members = append(members, l.Transactions[m.ID])
	}
	tx, members, err := txn.StepBatch(txn.At{Cluster: l.ClusterState, Index: l.Index}, l.Transactions[c.ID], members, c)
	if err == nil {
		for _, next := range append(members, tx) {
			l.Transactions[next.ID] = next
		}
	}
	return tx, err
}

// Now implements coordinator.Log.
func (l *MemLog) Now() txn.Time { return txn.Time(time.Now().UnixNano()) }

// Barrier implements coordinator.Log.
func (l *MemLog) Barrier(ctx context.Context) error {
	time.Sleep(l.Latency)
	l.Mu.Lock()
	defer l.Mu.Unlock()
	if l.OnBarrier != nil {
		return l.OnBarrier()
	}
	return ctx.Err()
}

// Transaction implements coordinator.View.
func (l *MemLog) Transaction(id txn.TxID) (*txn.Transaction, bool) {
	l.Mu.Lock()
	defer l.Mu.Unlock()
	tx, ok := l.Transactions[id]
	return tx, ok
}

// DamagedBytes implements coordinator.View.
func (l *MemLog) DamagedBytes(participant string) (n int) {
	l.Mu.Lock()
	defer l.Mu.Unlock()
	for _, tx := range l.Transactions {
		if i := tx.Branch(participant); i > 0 && tx.State.Finished() {
			n += len(tx.Branches[i-1].Payload)
		}
	}
	return n
}

// Runs implements coordinator.View.
func (l *MemLog) Runs(key string) (runs []*txn.Transaction) {
	l.Mu.Lock()
	defer l.Mu.Unlock()
	for _, tx := range l.Transactions {
		if tx.Key() == key {
			runs = append(runs, tx)
		}
	}
	return runs
}

// LastRun implements coordinator.View.
func (l *MemLog) LastRun(owner txn.Owner, key string) (last *txn.Transaction, ok bool) {
	l.Mu.Lock()
	defer l.Mu.Unlock()
	last = l.lastRun(owner, key)
	return last, last != nil
}

// LastRuns implements coordinator.View.
func (l *MemLog) LastRuns(key string) (runs []*txn.Transaction) {
	l.Mu.Lock()
	defer l.Mu.Unlock()
	for _, tx := range l.Transactions {
		if tx.Key() == key && tx == l.lastRun(tx.Owner, key) {
			runs = append(runs, tx)
		}
	}
	return runs
}

func (l *MemLog) lastRun(owner txn.Owner, key string) (last *txn.Transaction) {
	for _, tx := range l.Transactions {
		if tx.Owner == owner && tx.Key() == key && (last == nil || last.ID.Time() < tx.ID.Time()) {
			last = tx
		}
	}
	return last
}

// Open implements coordinator.View.
func (l *MemLog) Open(yield func(*txn.Transaction) bool) {
	l.Mu.Lock()
	var open []*txn.Transaction
	for _, tx := range l.Transactions {
		if !tx.State.Finished() {
			open = append(open, tx)
		}
	}
	l.Mu.Unlock()
	slices.SortFunc(open, func(a, b *txn.Transaction) int { return slices.Compare(a.ID[:], b.ID[:]) })
	for _, tx := range open {
		if !yield(tx) {
			return
		}
	}
}

// Participant implements coordinator.View.
func (l *MemLog) Participant(name string) (participants.Registration, bool) {
	l.Mu.Lock()
	defer l.Mu.Unlock()
	if l.OnParticipantLookup != nil {
		l.OnParticipantLookup()
	}
	r, ok := l.Registrations[name]
	return r, ok
}

// Participants implements coordinator.View.
func (l *MemLog) Participants() []participants.Registration {
	l.Mu.Lock()
	defer l.Mu.Unlock()
	var all []participants.Registration
	for _, r := range l.Registrations {
		all = append(all, r)
	}
	slices.SortFunc(all, func(a, b participants.Registration) int { return slices.Compare([]byte(a.Name), []byte(b.Name)) })
	return all
}

// Cluster implements coordinator.View.
func (l *MemLog) Cluster() txn.Cluster {
	l.Mu.Lock()
	defer l.Mu.Unlock()
	return l.ClusterState
}

// AppliedIndex implements coordinator.View.
func (l *MemLog) AppliedIndex() uint64 {
	l.Mu.Lock()
	defer l.Mu.Unlock()
	return l.Index
}

// ClusterID implements coordinator.View.
func (l *MemLog) ClusterID() string { return "test-cluster" }

// InjectFaults sets the function that chooses each command's fault.
func (l *MemLog) InjectFaults(f func(txn.Command) Fault) {
	l.Mu.Lock()
	defer l.Mu.Unlock()
	l.OnCommand = f
}

// ErrNoBarrier is the error of a barrier after FailBarriers.
var ErrNoBarrier = errors.New("no barrier")

// FailBarriers makes barriers fail, as they do on a leader that has been replaced.
func (r *Rig) FailBarriers(failing bool) {
	r.Log.Mu.Lock()
	defer r.Log.Mu.Unlock()
	r.Log.OnBarrier = nil
	if failing {
		r.Log.OnBarrier = func() error { return ErrNoBarrier }
	}
}

// FailFirst injects a fault into the first command that matches.
func (r *Rig) FailFirst(is func(txn.Command) bool, f Fault) {
	injected := false
	r.Log.InjectFaults(func(c txn.Command) Fault {
		if injected || !is(c) {
			return Fault{}
		}
		injected = true
		return f
	})
}
