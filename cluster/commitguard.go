package cluster

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster/internal/storage"
)

// commitGuard stops the node if a leader's log contradicts an entry that this node knows to be committed (R1).
//
// Raft guarantees that this never happens, so the library does not check, and would replace the entry. The
// guarantee rests on the assumptions in DESIGN.md. If one of them fails, this node may hold the last copy of
// decisions that clients have received. The guard relies on nothing but the node's own disk.
type commitGuard struct {
	save func([]byte) // stores the mark, without a sync
	stop func(error)  // ends the process, which can take a few seconds; called at most once

	failure atomic.Pointer[error] // the first conflict

	mu   sync.Mutex
	mark commitMark // guarded by mu
}

// position identifies a log entry.
type position struct{ Index, Term uint64 }

// contradicts reports whether two entries cannot be in one log, in which terms never decrease.
func (p position) contradicts(other position) bool {
	return p.Index <= other.Index && p.Term > other.Term || p.Index >= other.Index && p.Term < other.Term
}

// termStart describes the first entry of a term that the state machine has applied. Unlike the entry, it
// outlasts the compaction of the log.
type termStart struct {
	Index uint64 `json:"index"`
	Term  uint64 `json:"term"`
	// After is the previous entry that was applied. Those in between are Raft's no-ops and barriers.
	After    uint64 `json:"after"`
	Checksum uint32 `json:"checksum"` // of the entry's data
}

// keptTerms keeps a commitMark within one disk sector.
const keptTerms = 16

// commitMark is stored in big-endian order. A committed entry stays committed, so an outdated mark is still true.
type commitMark struct {
	Last         position             // the newest entry that was applied
	FromSnapshot bool                 // Last is the end of a snapshot, so it may be a no-op or a barrier
	Terms        [keptTerms]termStart // newest first; the unused ones are zero
}

func loadCommitGuard(d *disk, stop func(error)) *commitGuard {
	// If a write fails, the node knows less after a restart, as it does after a power cut.
	g := &commitGuard{stop: stop, save: func(raw []byte) { _ = d.writeRecord(storage.AppliedRecord, raw) }}
	_, _ = binary.Decode(d.readRecord(storage.AppliedRecord), binary.BigEndian, &g.mark) // without a record it stays zero
	return g
}

// onApply records committed entries before the state machine applies them.
func (g *commitGuard) onApply(ls []*raft.Log) {
	m := g.current()
	if ls[len(ls)-1].Index <= m.Last.Index {
		return // the log is being replayed after a restart
	}
	for _, l := range ls {
		if l.Index <= m.Last.Index {
			continue
		}
		// Each founder writes entry 1 itself, and lists the members in its own order.
		if l.Term > m.Last.Term && l.Index > 1 {
			copy(m.Terms[1:], m.Terms[:])
			m.Terms[0] = termStart{l.Index, l.Term, m.Last.Index, crc32.ChecksumIEEE(l.Data)}
		}
		m.Last, m.FromSnapshot = position{l.Index, l.Term}, false
	}
	g.set(m)
}

// onRestore records a snapshot that the state machine has loaded. It never runs concurrently with onApply.
func (g *commitGuard) onRestore(s raft.SnapshotMeta) {
	if m := g.current(); s.Index > m.Last.Index {
		m.Last, m.FromSnapshot = position{s.Index, s.Term}, true
		g.set(m)
	}
}

func (g *commitGuard) current() commitMark {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.mark
}

func (g *commitGuard) set(m commitMark) {
	g.mu.Lock()
	g.mark = m
	g.mu.Unlock()
	raw, _ := binary.Append(nil, binary.BigEndian, &m) // fails only for a type without a fixed size
	g.save(raw)
}

// terms returns the starts of the latest terms.
func (g *commitGuard) terms() []termStart {
	m := g.current()
	return slices.DeleteFunc(m.Terms[:], func(t termStart) bool { return t.Term == 0 })
}

// checkRPC checks an append or a snapshot before Raft sees it. A leader of an earlier term may lack committed
// entries, but Raft rejects its messages.
func (g *commitGuard) checkRPC(r *raft.Raft, log raft.LogStore, command any) error {
	if err := g.tripped(); err != nil {
		return err
	}
	last := g.current().Last
	committed := max(last.Index, r.CommitIndex())
	term := r.CurrentTerm() // read last, so that it is at least the term in which those entries were committed
	switch c := command.(type) {
	case *raft.InstallSnapshotRequest:
		if end := (position{c.LastLogIndex, c.LastLogTerm}); c.Term >= term && end.contradicts(last) {
			return g.conflict(string(c.ID), end, last)
		}
	case *raft.AppendEntriesRequest:
		if c.Term < term {
			return nil
		}
		if prev := (position{c.PrevLogEntry, c.PrevLogTerm}); prev.contradicts(last) {
			return g.conflict(string(c.ID), prev, last)
		}
		for _, e := range c.Entries {
			theirs := position{e.Index, e.Term}
			if theirs.contradicts(last) {
				return g.conflict(string(c.ID), theirs, last)
			}
			if e.Index == 1 || e.Index > committed { // see onApply for entry 1
				continue
			}
			var mine raft.Log
			if log.GetLog(e.Index, &mine) == nil && (mine.Term != e.Term || !bytes.Equal(mine.Data, e.Data)) {
				return g.conflict(string(c.ID), theirs, position{mine.Index, mine.Term})
			}
		}
	}
	return nil
}

// checkTerms compares a leader's committed terms with this node's. It finds two faults that Raft's messages do
// not show: a snapshot that reaches beyond the entries that it replaces, and two leaders that had the same term.
func (g *commitGuard) checkTerms(leader string, terms []termStart) error {
	m := g.current()
	for _, t := range terms {
		theirs := position{t.Index, t.Term}
		if theirs.contradicts(m.Last) || !m.FromSnapshot && m.Last.Term < t.Term && m.Last.Index > t.After {
			return g.conflict(leader, theirs, m.Last)
		}
		for _, mine := range m.Terms {
			if mine.Term == t.Term && (mine.Index != t.Index || mine.Checksum != t.Checksum) {
				return g.conflict(leader, theirs, position{mine.Index, mine.Term})
			}
		}
	}
	return nil
}

// tripped returns the conflict for which the node is stopping, or nil.
func (g *commitGuard) tripped() error {
	if err := g.failure.Load(); err != nil {
		return *err
	}
	return nil
}

// conflict stops the node, unless it is already stopping.
func (g *commitGuard) conflict(leader string, theirs, mine position) error {
	err := fmt.Errorf("%w: entry %d of term %d is committed on this node, but leader %s has a different log, with entry %d of term %d. "+
		"This node has kept its log, and may have the only copy of some decisions. Stop all nodes, keep every data directory, "+
		`and follow "If a node stops to protect a committed entry" in docs/operate/backup-and-recovery.md`,
		ErrCommitConflict, mine.Index, mine.Term, leader, theirs.Index, theirs.Term)
	if g.failure.CompareAndSwap(nil, &err) {
		g.stop(err)
	}
	return err
}
