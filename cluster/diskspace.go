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

// Bounds of the room on a node's disk; see [Config].
const (
	// DefaultDiskHeadroom gives somebody time to notice, and to make room. A snapshot is
	// a whole copy of the state, and no headroom is large enough for every one: it is
	// given up instead (see boundedSnapshots).
	DefaultDiskHeadroom = 64 << 20
	// DefaultDiskReserve is what the transactions under way may still write. 131,072
	// decisions with the receipts of two branches, at some 250 bytes each, are 32 MiB, and
	// bbolt grows its file by 16 MiB at a time.
	DefaultDiskReserve = 64 << 20

	// checkInterval is how often an idle disk is checked. Each write checks it too.
	checkInterval = time.Second
	// voterCheckInterval is how often a leader asks the other voters about their disks.
	voterCheckInterval = 2 * time.Second
	// maxCompactionSpace bounds what a History adds to the headroom: a quarter of its size, for
	// the files that a compaction writes before it deletes those that they replace.
	maxCompactionSpace = 512 << 20
	// snapshotStep is how much of a snapshot is written between two checks.
	snapshotStep = 1 << 20
)

// Disk is the room on the file system of a node's data directory.
type Disk struct {
	Free    int64 // bytes that anybody may still write; 0 where that is not known
	Reserve int64 // bytes that only the node's log may
	// Low asks for no new transactions: what is left is for those under way.
	Low bool
	// MajorityLow asks the same of a leader whose own disk has room: without the voters whose disks
	// are low, too few are left to decide.
	MajorityLow bool
	History     int64 // bytes that the History takes
	// LowIn estimates when the History will make the disk low; 0 if that is not soon, or has happened.
	LowIn time.Duration
}

// Bounded is a [Storage] whose disk may fill up.
type Bounded interface {
	// Free is how many bytes anybody may still write.
	Free() (int64, error)
	// Reserved is by how many bytes the log can grow even if somebody else fills the disk.
	Reserved() (int64, error)
	// Reserve makes that at least so many bytes. Its error wraps errors.ErrUnsupported
	// where the disk can't do that.
	Reserve(bytes int64) error
	// Cost is how many free bytes it takes to reserve so many more.
	Cost(bytes int64) int64
}

// errNoSpace ends a snapshot.
var errNoSpace = errors.New("the disk is nearly full and the remaining space is reserved for the log")

// diskSpace watches the room on the disk, and reserves some for the log.
//
// The disk becomes low when the free bytes fall below the headroom, and stays so until
// they are a quarter above it. Room is reserved for the log only while the disk is far
// from low.
//
// A nil space is that of a disk without bounds.
type diskSpace struct {
	// Set once by newDiskSpace.
	storage           Bounded
	headroom, reserve int64
	history           HistorySize // may be nil
	log               hclog.Logger

	// What the last check found.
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

// disk is what the last check found.
func (s *diskSpace) disk() Disk {
	if s == nil {
		return Disk{}
	}
	return Disk{
		Free: s.free.Load(), Reserve: s.reserved.Load(), Low: s.low.Load(), MajorityLow: s.majorityLow.Load(),
		History: s.historyBytes.Load(), LowIn: time.Duration(s.lowIn.Load()),
	}
}

// run checks the disk until ctx ends, and calls then after each check.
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

// check measures, reserves what is missing where that leaves enough, and notes when the
// disk is no longer low.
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

// measureHistory notes the history's size, and when its growth will make the disk low.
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

// topUp reserves anew what the log has used up. s.mu must be held.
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
		return nil // the headroom is there all the same
	}
	s.reserveFailed = false
	if reserved, err = s.storage.Reserved(); err == nil {
		s.reserved.Store(min(reserved, s.reserve))
	}
	return s.measure()
}

// checkBeforeWrite measures, unless a check is under way. The next check logs what fails.
func (s *diskSpace) checkBeforeWrite() {
	if s == nil || !s.mu.TryLock() {
		return
	}
	defer s.mu.Unlock()
	_ = s.measure()
}

// measure finds out whether the disk is low. It is one system call. s.mu must be held.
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

// snapshotFloor is how far this node's own snapshots may fill the disk.
func (s *diskSpace) snapshotFloor() int64 { return s.headroom / 2 }

// checkSpaceForSnapshot fails if the disk is too full for a snapshot or a history that arrives.
func (s *diskSpace) checkSpaceForSnapshot() error {
	if s == nil {
		return nil
	}
	if free, err := s.storage.Free(); err == nil && free < s.snapshotFloor() {
		return fmt.Errorf("%w (%d bytes are free)", errNoSpace, free)
	}
	return nil
}

// lowThreshold is below how many free bytes the disk is low.
func (s *diskSpace) lowThreshold() int64 {
	return s.headroom + min(s.historyBytes.Load()/4, maxCompactionSpace)
}

// recoveryThreshold is from how many free bytes on the disk is no longer low.
func (s *diskSpace) recoveryThreshold() int64 { return s.lowThreshold() + s.headroom/4 }

// boundedSnapshots is a snapshot store that leaves the lower half of the headroom to the
// log. A snapshot that is given up costs little, and Raft tries again later; a decision
// that finds no room ends the node.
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
		// Such a snapshot is usually small, and expired history is only freed after one.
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

// watchSpace begins to check the disk, if it has bounds.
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

// Disk reports the room on this node's disk, as checked a second ago at most or before
// the last write. It does not block.
func (n *Node) Disk() Disk { return n.space.disk() }

// yieldLeadership hands leadership to a node whose disk has room, where this one's is low:
// the cluster then admits transactions again. It does so once while the disk stays low,
// and reports whether it has; a leadership that comes back all the same stays.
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
		a, err := n.mux.askPeer(ctx, m.RaftAddress, n.infoRequest())
		if err != nil || a.ID != m.ID || a.DiskLow {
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
			switch a, err := n.mux.askPeer(ctx, m.RaftAddress, n.infoRequest()); {
			case err != nil || a.ID != m.ID:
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
