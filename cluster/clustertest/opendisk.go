package clustertest

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"runtime"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster/internal/storage"
)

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

// ReadRecord returns what WriteRecord has stored, or nil.
func (o *openDisk) ReadRecord(name string) (data []byte) {
	_ = o.read(func(c *contents) { data = c.records[name] }) // a dead process reads nothing
	return data
}

// WriteRecord stores a record. Like PutIdentity it takes no time. As in a real directory, the record of applied
// entries is not synced.
func (o *openDisk) WriteRecord(name string, data []byte) error {
	d := o.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case d.owner != o:
		return errProcessDead
	case d.writeErr != nil:
		return d.writeErr
	}
	d.cached.records[name] = bytes.Clone(data)
	if name != storage.AppliedRecord {
		d.durable.records[name] = d.cached.records[name]
	}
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
