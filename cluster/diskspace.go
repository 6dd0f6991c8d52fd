package cluster

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// Disk space limits. See [Config].
const (
	// DefaultDiskHeadroom gives an operator time to notice and to free space. It does not have to fit a
	// snapshot, which can be any size. A snapshot that does not fit is abandoned (see boundedSnapshots).
	DefaultDiskHeadroom = 64 << 20
	// DefaultDiskReserve lets the transactions in progress finish. 131,072 decisions with two receipts, at
	// about 250 bytes each, take 32 MiB, and bbolt grows its file by 16 MiB at a time.
	DefaultDiskReserve = 64 << 20

	// checkInterval is how often an idle disk is checked. Each write checks it too.
	checkInterval = time.Second
	// voterCheckInterval is how often a leader asks the other voters about their disks.
	voterCheckInterval = 2 * time.Second
	// maxCompactionSpace caps what a History adds to the headroom. It adds a quarter of its size, because a
	// compaction writes new files before it deletes the old ones.
	maxCompactionSpace = 512 << 20
	// snapshotStep is how much of a snapshot is written between two checks.
	snapshotStep = 1 << 20
)

// Disk describes the space on the file system that holds a node's data directory.
type Disk struct {
	Free    int64 // bytes available to any process; 0 if unknown
	Reserve int64 // bytes reserved for the node's log
	// Low means that new transactions must be rejected, to leave the remaining space for those in progress.
	Low bool
	// MajorityLow is set on a leader if the voters with enough space do not form a majority. New transactions
	// must then be rejected even if the leader's own disk is not low.
	MajorityLow bool
	History     int64 // bytes that the History takes
	// LowIn estimates when the History's growth will make the disk low. It is 0 if that is far off or has
	// happened.
	LowIn time.Duration
}

// Bounded is a [Storage] whose disk may fill up.
type Bounded interface {
	// Free returns the bytes available to any process.
	Free() (int64, error)
	// Reserved returns how many bytes the log can grow even if another process fills the disk.
	Reserved() (int64, error)
	// Reserve raises Reserved to at least bytes. Its error wraps errors.ErrUnsupported if the disk cannot do
	// so.
	Reserve(bytes int64) error
	// Cost returns how much free space it takes to reserve this many more bytes.
	Cost(bytes int64) int64
}

// errNoSpace aborts a snapshot or a history transfer.
var errNoSpace = errors.New("the disk is nearly full and the remaining space is reserved for the log")

// diskSpace monitors free space and reserves some for the log. It is nil if the storage is not Bounded.
//
// The disk becomes low when free space falls below lowThreshold, and stays low until it reaches
// recoveryThreshold. Space is reserved only if that leaves at least recoveryThreshold free.
type diskSpace struct {
	// Set once by newDiskSpace.
	storage           Bounded
	headroom, reserve int64
	history           HistorySize // may be nil
	log               hclog.Logger

	// Results of the last check.
	free, reserved      atomic.Int64
	historyBytes, lowIn atomic.Int64
	low, majorityLow    atomic.Bool

	mu            sync.Mutex
	measureFailed bool // guarded by mu: the last check failed, and that was logged
	reserveFailed bool // guarded by mu: reserving failed, and that was logged
}

func newDiskSpace(store Bounded, cfg Config) *diskSpace {
	return &diskSpace{storage: store, headroom: cfg.DiskHeadroom, reserve: cfg.DiskReserve, history: cfg.History, log: cfg.Logger}
}

// disk returns the results of the last check.
func (s *diskSpace) disk() Disk {
	if s == nil {
		return Disk{}
	}
	return Disk{
		Free: s.free.Load(), Reserve: s.reserved.Load(), Low: s.low.Load(), MajorityLow: s.majorityLow.Load(),
		History: s.historyBytes.Load(), LowIn: time.Duration(s.lowIn.Load()),
	}
}

// run checks the disk periodically until ctx is done.
func (s *diskSpace) run(ctx context.Context, afterCheck func()) {
	ticker := time.NewTicker(checkInterval)
	defer ticker.Stop()
	for {
		s.check()
		s.measureHistory()
		afterCheck()
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
	}
}

// check measures free space, tops up the reserve, and clears the low flag if the disk has recovered.
func (s *diskSpace) check() {
	s.mu.Lock()
	defer s.mu.Unlock()
	err := s.measure()
	if err == nil {
		err = s.topUp()
	}
	if err != nil {
		if !s.measureFailed {
			s.log.Warn("cannot determine free disk space", "error", err)
		}
		s.measureFailed = true
		return
	}
	s.measureFailed = false
	if s.free.Load() >= s.recoveryThreshold() && s.low.Swap(false) {
		s.log.Info("the disk has enough free space again", "free", s.free.Load())
	}
}

// measureHistory records the history's size and estimates when its growth will make the disk low.
func (s *diskSpace) measureHistory() {
	if s.history == nil {
		return
	}
	s.historyBytes.Store(s.history.HistoryBytes())
	var in time.Duration
	if space := s.free.Load() - s.lowThreshold(); space > 0 && !s.low.Load() {
		in = s.history.FillsIn(space)
	}
	s.lowIn.Store(int64(in))
}

// topUp replaces the reserved space that the log has used. s.mu must be held.
func (s *diskSpace) topUp() error {
	reserved, err := s.storage.Reserved()
	if err != nil {
		return err
	}
	s.reserved.Store(min(reserved, s.reserve))
	missing := s.reserve - reserved
	if missing <= 0 || s.free.Load()-s.storage.Cost(missing) < s.recoveryThreshold() {
		return nil
	}
	if err := s.storage.Reserve(s.reserve); err != nil {
		if !s.reserveFailed {
			s.log.Warn("cannot reserve disk space", "bytes", s.reserve, "error", err)
		}
		s.reserveFailed = true
		return nil // the headroom works without a reserve
	}
	s.reserveFailed = false
	if reserved, err = s.storage.Reserved(); err == nil {
		s.reserved.Store(min(reserved, s.reserve))
	}
	return s.measure()
}

// checkBeforeWrite measures free space unless a check is in progress. It leaves errors for the next check to
// log.
func (s *diskSpace) checkBeforeWrite() {
	if s == nil || !s.mu.TryLock() {
		return
	}
	defer s.mu.Unlock()
	_ = s.measure()
}

// measure reads the free space with one system call, and sets the low flag if necessary. s.mu must be held.
func (s *diskSpace) measure() error {
	free, err := s.storage.Free()
	if err != nil {
		return err
	}
	s.free.Store(free)
	if free < s.lowThreshold() && !s.low.Swap(true) {
		s.log.Warn("the disk is nearly full: this node will reject new transactions while it is the leader",
			"free", free, "headroom", s.lowThreshold(), "reserve", s.reserved.Load())
	}
	return nil
}

// snapshotFloor is the free space below which snapshots are abandoned.
func (s *diskSpace) snapshotFloor() int64 { return s.headroom / 2 }

// checkSpaceForSnapshot fails if the disk is too full to write a snapshot or to receive history.
func (s *diskSpace) checkSpaceForSnapshot() error {
	if s == nil {
		return nil
	}
	if free, err := s.storage.Free(); err == nil && free < s.snapshotFloor() {
		return fmt.Errorf("%w (%d bytes are free)", errNoSpace, free)
	}
	return nil
}

// lowThreshold is the free space below which the disk becomes low.
func (s *diskSpace) lowThreshold() int64 {
	return s.headroom + min(s.historyBytes.Load()/4, maxCompactionSpace)
}

// recoveryThreshold is the free space at which the disk stops being low.
func (s *diskSpace) recoveryThreshold() int64 { return s.lowThreshold() + s.headroom/4 }

// boundedSnapshots is a snapshot store that leaves half of the headroom for the log. An abandoned snapshot
// costs little and is retried later, whereas a failed log write stops the node.
type boundedSnapshots struct {
	raft.SnapshotStore
	space *diskSpace
}

// Create implements [raft.SnapshotStore].
func (s boundedSnapshots) Create(version raft.SnapshotVersion, index, term uint64, configuration raft.Configuration,
	configurationIndex uint64, trans raft.Transport,
) (raft.SnapshotSink, error) {
	sink, err := s.SnapshotStore.Create(version, index, term, configuration, configurationIndex, trans)
	if err != nil {
		return nil, err
	}
	bounded := &boundedSink{SnapshotSink: sink, space: s.space, since: snapshotStep}
	if s.space.history != nil {
		// Skip the check at the start. With a History, snapshots are usually small, and expired history is
		// only deleted after one.
		bounded.since = 0
	}
	return bounded, nil
}

type boundedSink struct {
	raft.SnapshotSink
	space *diskSpace
	since int // bytes since the last check
}

// Write implements [raft.SnapshotSink].
func (s *boundedSink) Write(p []byte) (int, error) {
	if s.since >= snapshotStep {
		s.since = 0
		if err := s.space.checkSpaceForSnapshot(); err != nil {
			return 0, err
		}
	}
	s.since += len(p)
	return s.SnapshotSink.Write(p)
}

// watchSpace starts monitoring the disk if the storage is Bounded.
func (n *Node) watchSpace() {
	store, bounded := n.cfg.Storage.(Bounded)
	if !bounded {
		return
	}
	n.space = newDiskSpace(store, n.cfg)
	n.disk.snapshots = boundedSnapshots{n.disk.snapshots, n.space}
	yielded := false
	n.work.Go(func() { n.space.run(n.ctx, func() { yielded = n.yieldLeadership(yielded) }) })
}

// Disk returns the result of the last space check, which runs every second and before each write. It does not
// block.
func (n *Node) Disk() Disk { return n.space.disk() }

// yieldLeadership transfers leadership to a voter with free space if this node's disk is low, so that the
// cluster accepts transactions again. It tries only once while the disk stays low, even if the node is
// re-elected. The result says whether it has tried, and is passed to the next call as done.
func (n *Node) yieldLeadership(done bool) bool {
	if !n.Disk().Low {
		return false
	}
	if done || !n.isLeader() {
		return done
	}
	ctx, cancel := context.WithTimeout(n.ctx, 2*n.cfg.ElectionTimeout+2*handshakeTimeout)
	defer cancel()
	for _, m := range n.Status().Members {
		if !m.Voter || m.ID == n.cfg.ID {
			continue
		}
		a, err := n.askMember(ctx, m.Peer)
		if err != nil || a.DiskLow {
			continue
		}
		n.log.Info("this node's disk is nearly full: transferring leadership to a node with free space", "to", m.ID)
		if err := n.TransferLeadership(ctx, m.ID); err != nil {
			n.log.Warn("cannot transfer leadership to a node with free disk space", "to", m.ID, "error", err)
		}
		return true
	}
	return false
}

// watchVoterDisks keeps Disk.MajorityLow up to date until the node stops. The history fills all
// disks at the same rate, so a leader that only watched its own would fill the smaller disks of its
// followers, and the cluster would lose its majority.
func (n *Node) watchVoterDisks() {
	ticker := time.NewTicker(voterCheckInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			n.space.majorityLow.Store(n.isLeader() && n.majorityLacksSpace())
		case <-n.ctx.Done():
			return
		}
	}
}

func (n *Node) majorityLacksSpace() bool {
	ctx, cancel := context.WithTimeout(n.ctx, voterCheckInterval)
	defer cancel()
	members := n.Status().Members
	var low, withSpace atomic.Int32
	var asking sync.WaitGroup
	for _, m := range members {
		if !m.Voter || m.ID == n.cfg.ID {
			continue
		}
		asking.Go(func() {
			switch a, err := n.askMember(ctx, m.Peer); {
			case err != nil:
			case a.DiskLow:
				low.Add(1)
			default:
				withSpace.Add(1)
			}
		})
	}
	asking.Wait()
	return low.Load() > 0 && 1+int(withSpace.Load()) <= voters(members)/2
}
