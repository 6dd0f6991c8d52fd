package raftwal

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math"

	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
)

// Sizes in bytes. A segment is a header followed by frames, each padded to a multiple of frameHeader.
const (
	segmentHeader = 32
	frameHeader   = 8
)

// indexingMeta gives every sealed segment an index. When the library deletes the end of the log, it lists the
// tail segment as sealed without writing its index, and cannot read that segment after a restart.
type indexingMeta struct {
	types.MetaStore
	dir   string
	files types.VFS

	// added maps a segment's ID to the offset of the index that CommitState wrote, which the library does not
	// learn until it is reopened. It is guarded by the library's write lock.
	added map[uint64]uint64
}

// CommitState implements [types.MetaStore]. It syncs an index before it commits the list that refers to it. A
// crash between the two leaves a tail with an index, as a crash before any rotation does, and deletes nothing.
func (m *indexingMeta) CommitState(s types.PersistentState) error {
	added := map[uint64]uint64{}
	for i := range s.Segments { // the library builds this slice for each call
		info := &s.Segments[i]
		if info.SealTime.IsZero() || info.IndexStart != 0 {
			continue
		}
		if info.IndexStart = m.added[info.ID]; info.IndexStart == 0 {
			var err error
			if info.IndexStart, err = m.appendIndex(*info); err != nil {
				return fmt.Errorf("write the index of %s: %w", segment.FileName(*info), err)
			}
		}
		added[info.ID] = info.IndexStart
	}
	m.added = added
	return m.MetaStore.CommitState(s)
}

// appendIndex appends an index frame and a commit frame to a segment, and syncs it. It returns the offset of
// the index's first element.
func (m *indexingMeta) appendIndex(info types.SegmentInfo) (start uint64, err error) {
	file, err := m.files.OpenWriter(m.dir, segment.FileName(info))
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	offsets, end, err := entryOffsets(file)
	if err != nil {
		return 0, err
	}
	if info.BaseIndex+uint64(len(offsets)) <= info.MaxIndex {
		return 0, fmt.Errorf("%w: entry %d is missing", ErrCorrupt, info.MaxIndex)
	}
	batch := appendFrameHeader(nil, segment.FrameIndex, uint32(4*len(offsets)))
	for _, offset := range offsets {
		batch = binary.LittleEndian.AppendUint32(batch, offset)
	}
	batch = append(batch, make([]byte, padded(len(batch))-len(batch))...)
	batch = appendFrameHeader(batch, segment.FrameCommit, crc32.Checksum(batch, crc32.MakeTable(crc32.Castagnoli)))
	if _, err := file.WriteAt(batch, end); err != nil {
		return 0, err
	}
	return uint64(end + frameHeader), file.Sync()
}

// entryOffsets returns the offset of each entry in a segment without an index, and the end of its last frame.
func entryOffsets(file io.ReaderAt) (offsets []uint32, end int64, err error) {
	in := bufio.NewReaderSize(io.NewSectionReader(file, segmentHeader, math.MaxUint32), 1<<16)
	end = segmentHeader
	for {
		header, err := in.Peek(frameHeader)
		if errors.Is(err, io.EOF) { // the file was not preallocated
			return offsets, end, nil
		} else if err != nil {
			return nil, 0, err
		}
		size := frameHeader
		switch header[0] {
		case segment.FrameInvalid:
			return offsets, end, nil
		case segment.FrameEntry:
			offsets = append(offsets, uint32(end))
			size += padded(int(binary.LittleEndian.Uint32(header[4:])))
		case segment.FrameCommit:
		case segment.FrameIndex:
			return nil, 0, errors.New("the segment is full, and the next one could not be started")
		default:
			return nil, 0, fmt.Errorf("%w: unexpected frame of type %d at byte %d", ErrCorrupt, header[0], end)
		}
		if _, err := in.Discard(size); err != nil {
			return nil, 0, fmt.Errorf("read the frame at byte %d: %w", end, err)
		}
		end += int64(size)
	}
}

// appendFrameHeader appends a frame's type and its length, or for a commit frame its checksum.
func appendFrameHeader(to []byte, kind byte, value uint32) []byte {
	return binary.LittleEndian.AppendUint32(append(to, kind, 0, 0, 0), value)
}

func padded(size int) int { return (size + frameHeader - 1) / frameHeader * frameHeader }
