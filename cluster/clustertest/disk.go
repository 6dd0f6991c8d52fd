package clustertest

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster"
)

// Disk is an in-memory cluster.Storage that outlives the simulated process that uses it. An acknowledged write
// is durable. A write that was in progress when the process was killed is lost, durable, or unsynced. An
// unsynced write can be read, as if from the page cache, until Sync makes it durable or PowerCut loses it.
//
// Like bbolt, it allows gaps in the log and makes each write atomic. It starts no goroutines, and those that
// wait on it are durably blocked, as testing/synctest requires.
type Disk struct {
	name string

	mu          sync.Mutex
	rng         *rand.Rand    // guarded by mu
	durable     contents      // guarded by mu
	cached      contents      // guarded by mu: durable plus unsynced, which is what a process reads
	unsynced    []*write      // guarded by mu: oldest first
	files       *vfs.MemFS    // guarded by mu: see Files; nil until it is used
	owner       *openDisk     // guarded by mu: nil while no process has it open
	minLatency  time.Duration // guarded by mu: the range of a write's duration
	maxLatency  time.Duration // guarded by mu
	writeErr    error         // guarded by mu: if set, every write fails with it
	hanging     chan struct{} // guarded by mu: set by Hang, and closed by Repair
	snapshotSeq int           // guarded by mu: makes snapshot ids unique
	writing     int           // guarded by mu: the number of open snapshot sinks
}

// contents is the data on a disk. The byte slices and entries in it are immutable, so clones share them.
type contents struct {
	identity  []byte
	values    map[string][]byte // term and vote
	log       []*raft.Log       // sorted by index, and may have gaps
	snapshots []snapshot        // newest first
}

func (c contents) clone() contents {
	return contents{c.identity, maps.Clone(c.values), slices.Clone(c.log), slices.Clone(c.snapshots)}
}

// file is a part of the contents that is synced on its own. Syncing a write also
// syncs the earlier writes to the same file, and no others.
type file int

const (
	valuesFile file = iota
	logFile
	snapshotFile
)

type snapshot struct {
	meta  raft.SnapshotMeta
	state []byte
}

// keptSnapshots matches the real snapshot store.
const keptSnapshots = 1

// NewDisk returns an empty disk. seed determines its random choices.
func NewDisk(name string, seed uint64) *Disk {
	return &Disk{
		name: name, rng: rand.New(rand.NewPCG(seed, 0)),
		durable: contents{values: map[string][]byte{}}, cached: contents{values: map[string][]byte{}},
	}
}

// String implements cluster.Storage.
func (d *Disk) String() string { return d.name }

// Slow makes each write take a random time in the given range. Zero means no delay.
func (d *Disk) Slow(minLatency, maxLatency time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.minLatency, d.maxLatency = minLatency, maxLatency
}

// Break makes every write fail with EIO, until Repair. A failed write is randomly lost, unsynced or durable.
func (d *Disk) Break() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.writeErr = syscall.EIO
}

// Hang makes every write block, until Repair.
func (d *Disk) Hang() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.hanging == nil {
		d.hanging = make(chan struct{})
	}
}

// Repair undoes Break and Hang.
func (d *Disk) Repair() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.writeErr = nil
	if d.hanging != nil {
		close(d.hanging)
		d.hanging = nil
	}
}

// Kill simulates the death of the process that has the disk open. That process can no longer use the disk, and
// another may open it. A write in progress is randomly lost, unsynced or durable.
func (d *Disk) Kill() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.owner != nil {
		d.dropOwner()
	}
}

// PowerCut kills the process that has the disk open, if there is one, and loses every
// unsynced write, including those of earlier processes.
func (d *Disk) PowerCut() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.owner != nil {
		d.dropOwner()
	}
	d.cached, d.unsynced = d.durable.clone(), nil
}

// dropOwner interrupts the owner's writes and detaches it from the disk. d.mu must be held.
func (d *Disk) dropOwner() {
	for _, w := range d.owner.inFlight {
		d.interrupt(w)
	}
	d.crashFiles()
	close(d.owner.closed)
	d.owner, d.writing = nil, 0
}

// interrupt decides what remains of a write that was not acknowledged. d.mu must be held.
func (d *Disk) interrupt(w *write) {
	switch d.rng.IntN(3) {
	case 0: // The write is lost.
	case 1:
		d.cache(w)
	default:
		d.cache(w)
		d.syncFile(w.file)
	}
}

// cache makes a write readable, but not durable. d.mu must be held.
func (d *Disk) cache(w *write) {
	w.change(&d.cached)
	d.unsynced = append(d.unsynced, w)
}

// syncFile makes the unsynced writes to one file durable. d.mu must be held.
func (d *Disk) syncFile(f file) {
	var others []*write
	for _, w := range d.unsynced {
		if w.file == f {
			w.change(&d.durable)
		} else {
			others = append(others, w)
		}
	}
	d.unsynced = others
}

// Unsynced returns the number of writes that can be read and that a power cut would lose.
func (d *Disk) Unsynced() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.unsynced)
}

// Busy reports whether a write is in progress.
func (d *Disk) Busy() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.owner != nil && len(d.owner.inFlight) > 0
}

// Writing returns the number of snapshots that are being written.
func (d *Disk) Writing() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.writing
}

// Last returns the index of the last durable entry, in the log or in a snapshot.
func (d *Disk) Last() (index uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if n := len(d.durable.log); n > 0 {
		index = d.durable.log[n-1].Index
	}
	if len(d.durable.snapshots) > 0 {
		index = max(index, d.durable.snapshots[0].meta.Index)
	}
	return index
}

// Contents describes the durable entries and snapshots as index/term, for failure messages.
func (d *Disk) Contents() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	var b strings.Builder
	for i, l := range d.durable.log {
		if i == 0 || l.Index != d.durable.log[i-1].Index+1 || l.Term != d.durable.log[i-1].Term {
			fmt.Fprintf(&b, "from %d/%d ", l.Index, l.Term)
		}
		if i == len(d.durable.log)-1 {
			fmt.Fprintf(&b, "to %d ", l.Index)
		}
	}
	for _, s := range d.durable.snapshots {
		fmt.Fprintf(&b, "snapshot %d/%d ", s.meta.Index, s.meta.Term)
	}
	return b.String()
}

// Sync implements cluster.Storage. It takes no time.
func (d *Disk) Sync() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case d.owner != nil:
		return fmt.Errorf("%w: %s", cluster.ErrDirInUse, d.name)
	case d.writeErr != nil:
		return d.writeErr
	}
	d.durable, d.unsynced = d.cached.clone(), nil
	return nil
}

// Inspect implements cluster.Storage.
func (d *Disk) Inspect() (cluster.Contents, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.owner != nil {
		return cluster.Contents{}, fmt.Errorf("%w: %s", cluster.ErrDirInUse, d.name)
	}
	k := &d.cached
	return cluster.Contents{
		Identity: bytes.Clone(k.identity),
		Used:     len(k.log)+len(k.values) > 0,
	}, nil
}

// Open implements cluster.Storage.
func (d *Disk) Open(hclog.Logger) (cluster.Store, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.owner != nil {
		return nil, fmt.Errorf("%w: %s", cluster.ErrDirInUse, d.name)
	}
	d.owner = &openDisk{disk: d, closed: make(chan struct{})}
	return d.owner, nil
}

// openDisk is one process's handle on a Disk. It implements cluster.Store.
type openDisk struct {
	disk     *Disk
	closed   chan struct{} // closed by Kill, PowerCut or Close
	inFlight []*write      // guarded by disk.mu

	// Guarded by disk.mu; see KillAtFileWrite.
	fileWritesLeft int
	killedAtWrite  chan struct{}
}

// write is a change that is not durable yet. It is applied twice: first to the cached
// contents, and then to the durable ones.
type write struct {
	file   file
	change func(*contents)
}

// errProcessDead is returned for calls on a handle that was killed or closed.
var errProcessDead = errors.New("the disk is gone with its process")

// write applies one change, and returns nil only if the change is durable.
func (o *openDisk) write(f file, change func(*contents)) error {
	d := o.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.owner != o {
		return errProcessDead
	}
	w := &write{f, change}
	o.inFlight = append(o.inFlight, w)
	if !o.simulateLatency() {
		return errProcessDead // dropOwner has decided the outcome of the write
	}
	o.inFlight = slices.DeleteFunc(o.inFlight, func(other *write) bool { return other == w })
	if d.writeErr != nil {
		d.interrupt(w)
		return d.writeErr
	}
	d.cache(w)
	d.syncFile(f)
	return nil
}

// simulateLatency waits as Slow and Hang require, and returns false if the process died in the meantime. d.mu
// must be held, and is released during the wait.
func (o *openDisk) simulateLatency() bool {
	d := o.disk
	if d.maxLatency > 0 && !awaitUnlocked(o, time.After(d.minLatency+time.Duration(d.rng.Int64N(int64(d.maxLatency-d.minLatency)+1)))) {
		return false
	}
	for d.hanging != nil {
		if !awaitUnlocked(o, d.hanging) {
			return false
		}
	}
	return true
}

func awaitUnlocked[T any](o *openDisk, until <-chan T) bool {
	o.disk.mu.Unlock()
	select {
	case <-until:
	case <-o.closed:
	}
	o.disk.mu.Lock()
	return o.disk.owner == o
}

// read calls view with the contents, including unsynced writes.
func (o *openDisk) read(view func(*contents)) error {
	d := o.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.owner != o {
		return errProcessDead
	}
	view(&d.cached)
	return nil
}

// PutIdentity implements cluster.Store. It ignores Slow and Hang, because the node holds a mutex during the
// call, and synctest does not advance time while a goroutine waits for a mutex.
func (o *openDisk) PutIdentity(raw []byte) error {
	d := o.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case d.owner != o:
		return errProcessDead
	case d.writeErr != nil:
		return d.writeErr
	}
	d.durable.identity = bytes.Clone(raw)
	d.cached.identity = d.durable.identity
	return nil
}

// Close implements cluster.Store. After Kill it does nothing.
func (o *openDisk) Close() error {
	d := o.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.owner == o {
		d.dropOwner()
	}
	return nil
}

// errNotFound must have exactly this text, because Raft compares the string.
var errNotFound = errors.New("not found")

// Set implements raft.StableStore.
func (o *openDisk) Set(key, value []byte) error {
	value = bytes.Clone(value)
	return o.write(valuesFile, func(c *contents) { c.values[string(key)] = value })
}

// Get implements raft.StableStore.
func (o *openDisk) Get(key []byte) (value []byte, err error) {
	found := false
	err = o.read(func(c *contents) {
		value, found = c.values[string(key)]
		value = bytes.Clone(value)
	})
	if err == nil && !found {
		err = errNotFound
	}
	return value, err
}

// SetUint64 implements raft.StableStore.
func (o *openDisk) SetUint64(key []byte, value uint64) error {
	return o.Set(key, binary.BigEndian.AppendUint64(nil, value))
}

// GetUint64 implements raft.StableStore.
func (o *openDisk) GetUint64(key []byte) (uint64, error) {
	raw, err := o.Get(key)
	if err != nil {
		return 0, err
	}
	return binary.BigEndian.Uint64(raw), nil
}

// FirstIndex implements raft.LogStore.
func (o *openDisk) FirstIndex() (index uint64, err error) {
	err = o.read(func(c *contents) {
		if len(c.log) > 0 {
			index = c.log[0].Index
		}
	})
	return index, err
}

// LastIndex implements raft.LogStore.
func (o *openDisk) LastIndex() (index uint64, err error) {
	err = o.read(func(c *contents) {
		if n := len(c.log); n > 0 {
			index = c.log[n-1].Index
		}
	})
	return index, err
}

// GetLog implements raft.LogStore.
func (o *openDisk) GetLog(index uint64, l *raft.Log) error {
	found := false
	err := o.read(func(c *contents) {
		var at int
		if at, found = c.find(index); found {
			*l = *copyOf(c.log[at])
		}
	})
	switch {
	case errors.Is(err, errProcessDead):
		runtime.Goexit() // Raft would panic on an error, and the simulated process is already dead
	case err == nil && !found:
		err = raft.ErrLogNotFound
	}
	return err
}

// StoreLog implements raft.LogStore.
func (o *openDisk) StoreLog(l *raft.Log) error { return o.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore. An entry overwrites any entry with the same index.
func (o *openDisk) StoreLogs(ls []*raft.Log) error {
	copies := make([]*raft.Log, len(ls))
	for i, l := range ls {
		copies[i] = copyOf(l)
	}
	return o.write(logFile, func(c *contents) {
		for _, l := range copies {
			if at, found := c.find(l.Index); found {
				c.log[at] = l
			} else {
				c.log = slices.Insert(c.log, at, l)
			}
		}
	})
}

// DeleteRange implements raft.LogStore.
func (o *openDisk) DeleteRange(from, to uint64) error {
	return o.write(logFile, func(c *contents) {
		c.log = slices.DeleteFunc(c.log, func(l *raft.Log) bool { return from <= l.Index && l.Index <= to })
	})
}

// find returns the position of an entry in the log, or where it would be inserted.
func (c *contents) find(index uint64) (at int, found bool) {
	return slices.BinarySearchFunc(c.log, index, func(l *raft.Log, index uint64) int { return cmp.Compare(l.Index, index) })
}

func copyOf(l *raft.Log) *raft.Log {
	c := *l
	c.Data, c.Extensions = bytes.Clone(l.Data), bytes.Clone(l.Extensions)
	return &c
}

// Snapshots implements cluster.Store.
func (o *openDisk) Snapshots() raft.SnapshotStore { return snapshots{o} }

// snapshots is the disk's raft.SnapshotStore.
type snapshots struct{ disk *openDisk }

// Create implements raft.SnapshotStore. The snapshot is durable once it is closed.
func (s snapshots) Create(version raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, _ raft.Transport) (raft.SnapshotSink, error) {
	d := s.disk.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case d.owner != s.disk:
		return nil, errProcessDead
	case d.writeErr != nil:
		return nil, d.writeErr
	}
	d.snapshotSeq++
	d.writing++
	return &sink{disk: s.disk, meta: raft.SnapshotMeta{
		Version: version, ID: fmt.Sprintf("%d-%d-%d", term, index, d.snapshotSeq),
		Index: index, Term: term, Configuration: c.Clone(), ConfigurationIndex: at,
	}}, nil
}

// List implements raft.SnapshotStore.
func (s snapshots) List() (list []*raft.SnapshotMeta, err error) {
	err = s.disk.read(func(c *contents) {
		for _, one := range c.snapshots {
			meta := one.meta
			list = append(list, &meta)
		}
	})
	return list, err
}

// Open implements raft.SnapshotStore.
func (s snapshots) Open(id string) (meta *raft.SnapshotMeta, state io.ReadCloser, err error) {
	err = s.disk.read(func(c *contents) {
		for _, one := range c.snapshots {
			if one.meta.ID == id {
				meta, state = &one.meta, io.NopCloser(bytes.NewReader(one.state))
			}
		}
	})
	if err == nil && meta == nil {
		err = fmt.Errorf("no snapshot %s", id)
	}
	return meta, state, err
}

// sink buffers a snapshot until Close writes it.
type sink struct {
	disk  *openDisk
	meta  raft.SnapshotMeta
	state bytes.Buffer
	ended bool
}

// ID implements raft.SnapshotSink.
func (s *sink) ID() string { return s.meta.ID }

// Write implements raft.SnapshotSink.
func (s *sink) Write(p []byte) (int, error) { return s.state.Write(p) }

// Cancel implements raft.SnapshotSink.
func (s *sink) Cancel() error {
	s.end()
	return nil
}

// end marks the sink as finished, and returns false if it already was.
func (s *sink) end() bool {
	d := s.disk.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	if s.ended {
		return false
	}
	s.ended = true
	if d.owner == s.disk {
		d.writing--
	}
	return true
}

// Close implements raft.SnapshotSink.
func (s *sink) Close() error {
	if !s.end() {
		return nil
	}
	s.meta.Size = int64(s.state.Len())
	return s.disk.write(snapshotFile, func(c *contents) {
		c.snapshots = append(c.snapshots, snapshot{s.meta, s.state.Bytes()})
		slices.SortStableFunc(c.snapshots, func(a, b snapshot) int {
			return cmp.Or(cmp.Compare(b.meta.Term, a.meta.Term), cmp.Compare(b.meta.Index, a.meta.Index))
		})
		c.snapshots = c.snapshots[:min(len(c.snapshots), keptSnapshots)]
	})
}
