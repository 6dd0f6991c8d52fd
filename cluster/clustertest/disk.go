package clustertest

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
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
	records   map[string][]byte // see WriteRecord
}

func (c contents) clone() contents {
	return contents{c.identity, maps.Clone(c.values), slices.Clone(c.log), slices.Clone(c.snapshots), maps.Clone(c.records)}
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
	empty := contents{values: map[string][]byte{}, records: map[string][]byte{}}
	return &Disk{name: name, rng: rand.New(rand.NewPCG(seed, 0)), durable: empty, cached: empty.clone()}
}

// Copy returns a new disk with this one's durable contents, like an atomic snapshot of a volume.
func (d *Disk) Copy(name string) *Disk {
	d.mu.Lock()
	defer d.mu.Unlock()
	c := NewDisk(name, d.rng.Uint64())
	c.durable, c.cached, c.files, c.snapshotSeq = d.durable.clone(), d.durable.clone(), d.files, d.snapshotSeq
	c.crashFiles()
	return c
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

// ReadRecord returns a record of a disk that need not be open.
func (d *Disk) ReadRecord(name string) []byte {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.cached.records[name]
}

// Erase empties a disk that no process has open.
func (d *Disk) Erase() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	empty := NewDisk(d.name, 0)
	d.durable, d.cached, d.unsynced, d.files = empty.durable, empty.cached, nil, nil
	return nil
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
