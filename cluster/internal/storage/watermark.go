package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"sync"
	"syscall"

	"github.com/hashicorp/raft"
)

// watermarkFile records the node's progress outside the files that hold its log and vote. Checksums cannot
// reveal that one of those was truncated or replaced by an older copy, and the node could then help to elect a
// leader that lacks committed entries.
//
// The watermark is never ahead of the synced state. It is raised after a write, without a sync, and lowered,
// with a sync, before a write that removes entries. So it is exact after the process is killed, and may be a
// few seconds old after a power cut. If it is missing or unreadable, nothing is checked.
const watermarkFile = "watermark"

// progress summarizes the durable Raft state that a node must never lose.
type progress struct {
	term     uint64
	voteTerm uint64 // the term of the latest vote
	index    uint64 // the last index in the log or in a snapshot
}

const progressBytes = 3 * 8

func (p progress) String() string {
	return fmt.Sprintf("entry %d, term %d and a vote in term %d", p.index, p.term, p.voteTerm)
}

// field returns the field that a key of the stable store sets, or nil.
func (p *progress) field(key []byte) *uint64 {
	switch string(key) {
	case string(KeyCurrentTerm):
		return &p.term
	case string(KeyLastVoteTerm):
		return &p.voteTerm
	}
	return nil
}

// behind reports whether any field of p is lower than in other.
func (p progress) behind(other progress) bool {
	return p.term < other.term || p.voteTerm < other.voteTerm || p.index < other.index
}

// rolledBack reports whether a directory that holds p has lost part of what its watermark records.
// A watermark of an earlier term proves nothing: a release that does not maintain it may have
// removed entries since.
func (p progress) rolledBack(mark progress) bool { return p.term <= mark.term && p.behind(mark) }

// readWatermark returns the zero value if there is no valid watermark.
func (d Dir) readWatermark() progress {
	raw, err := os.ReadFile(d.path(watermarkFile))
	if err != nil || len(raw) != progressBytes+crc32.Size ||
		binary.BigEndian.Uint32(raw[progressBytes:]) != crc32.Checksum(raw[:progressBytes], castagnoli) {
		return progress{}
	}
	return progress{binary.BigEndian.Uint64(raw), binary.BigEndian.Uint64(raw[8:]), binary.BigEndian.Uint64(raw[16:])}
}

// checkWatermark compares the progress of the log store and the snapshots with the watermark.
func (d Dir) checkWatermark(found progress) error {
	found.index = max(found.index, d.newestSnapshot())
	if mark := d.readWatermark(); found.rolledBack(mark) {
		return fmt.Errorf("%w: %s ends with %s, but the node had reached %s, so a file was truncated, deleted or replaced by an older copy",
			ErrCorruptDir, d.dir, found, mark)
	}
	return nil
}

// watermark is the open watermark file. A nil watermark does nothing.
type watermark struct {
	file *os.File

	mu       sync.Mutex
	at       progress // guarded by mu
	snapshot uint64   // guarded by mu: the index of the newest snapshot
}

// openWatermark returns nil if the disk has no space for the file, because the node must still start.
func (d Dir) openWatermark(log raftStore) (_ *watermark, err error) {
	defer ExplainPanic(d.dir, &err)()
	w := &watermark{at: d.readWatermark(), snapshot: d.newestSnapshot()}
	var found progress
	if found.index, err = log.LastIndex(); err != nil {
		return nil, err
	}
	found.index = max(found.index, w.snapshot)
	// Inspect has verified both values, so an error only means that the key was never set.
	found.term, _ = log.GetUint64(KeyCurrentTerm)
	found.voteTerm, _ = log.GetUint64(KeyLastVoteTerm)
	w.file, err = os.OpenFile(d.path(watermarkFile), os.O_CREATE|os.O_WRONLY, 0o600)
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	if found.rolledBack(w.at) && exists(d.path(IdentityFile)) {
		return w, nil // keep the evidence: a recovery is reading the directory, and may yet be declined
	}
	_ = w.file.Truncate(progressBytes + crc32.Size) // a file of another size would stay unreadable
	if err := w.update(func(p *progress) { *p = found }); err != nil {
		return nil, errors.Join(err, w.close())
	}
	return w, nil
}

// update changes the watermark. It syncs, and can fail, only if the change lowers it.
func (w *watermark) update(change func(*progress)) error {
	if w == nil {
		return nil
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	before := w.at
	if change(&w.at); w.at == before {
		return nil
	}
	raw := make([]byte, 0, progressBytes+crc32.Size)
	for _, n := range [...]uint64{w.at.term, w.at.voteTerm, w.at.index} {
		raw = binary.BigEndian.AppendUint64(raw, n)
	}
	_, err := w.file.WriteAt(binary.BigEndian.AppendUint32(raw, crc32.Checksum(raw, castagnoli)), 0)
	if !w.at.behind(before) {
		return nil // if the write failed, the old watermark is still a valid lower bound
	}
	if err != nil {
		err = w.file.Truncate(0) // this needs no free space
	}
	return errors.Join(err, w.file.Sync())
}

func (w *watermark) recordSnapshot(index uint64) error {
	return w.update(func(p *progress) { w.snapshot, p.index = max(w.snapshot, index), max(p.index, index) })
}

func (w *watermark) close() error {
	if w == nil {
		return nil
	}
	_ = w.file.Sync() // a stale watermark is still a valid lower bound
	return w.file.Close()
}

// StoreLog implements [raft.LogStore].
func (o *dirStore) StoreLog(l *raft.Log) error { return o.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements [raft.LogStore].
func (o *dirStore) StoreLogs(ls []*raft.Log) error {
	if err := o.raftStore.StoreLogs(ls); err != nil || len(ls) == 0 {
		return err
	}
	return o.mark.update(func(p *progress) { p.index = max(p.index, ls[len(ls)-1].Index) })
}

// DeleteRange implements [raft.LogStore].
func (o *dirStore) DeleteRange(from, to uint64) error {
	err := o.mark.update(func(p *progress) {
		if from <= p.index && p.index <= to {
			p.index = max(max(from, 1)-1, o.mark.snapshot)
		}
	})
	if err != nil {
		return err
	}
	return o.raftStore.DeleteRange(from, to)
}

// SetUint64 implements [raft.StableStore]. The term can decrease when an interrupted bootstrap is repeated.
func (o *dirStore) SetUint64(key []byte, value uint64) error {
	set := func(to func(old uint64) uint64) error {
		return o.mark.update(func(p *progress) {
			if field := p.field(key); field != nil {
				*field = to(*field)
			}
		})
	}
	if err := set(func(old uint64) uint64 { return min(old, value) }); err != nil {
		return err
	}
	if err := o.raftStore.SetUint64(key, value); err != nil {
		return err
	}
	return set(func(uint64) uint64 { return value })
}
