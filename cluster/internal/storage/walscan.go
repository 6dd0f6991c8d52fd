package storage

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
	"go.etcd.io/bbolt"
)

// A segment file, as raft-wal's README describes it, is a header followed by frames. A batch is what is
// written between two syncs: one frame for each entry, an index frame if the batch seals the segment, and a
// commit frame with the batch's checksum. The first batch includes the header.
const (
	segmentMagic  = 0x58eb6b0d // and version 0
	segmentHeader = 32
	frameHeader   = 8

	frameEntry  = 1
	frameIndex  = 2
	frameCommit = 3
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// segmentScan describes a segment up to its last complete batch.
type segmentScan struct {
	end     int64  // the offset after the last complete batch
	entries uint64 // the number of entries in complete batches
	index   uint64 // the offset of the index, or 0 if no complete batch has one
	torn    bool   // an incomplete batch follows
}

// errCorruptSegment reports damage that a crash cannot cause, such as a valid batch after an invalid one. Each
// batch is synced before the next is written, so a crash can tear only the last.
var errCorruptSegment = errors.New("the file is corrupt")

// scanSegment verifies every batch of a segment. raft-wal verifies only the last batch, and treats anything
// that it cannot read as the end of the log.
func scanSegment(file io.ReaderAt, size int64, info types.SegmentInfo) (segmentScan, error) {
	var s segmentScan
	in := &segmentReader{file: bufio.NewReaderSize(io.NewSectionReader(file, 0, size), 1<<18), rest: size}
	header := make([]byte, segmentHeader)
	if err := in.read(header); err != nil {
		return s, ignoreNoFrame(err)
	}
	sawBadBatch := false
	var pending segmentScan // s plus the batch being read
	for {
		kind, payload, err := in.frame()
		switch {
		case errors.Is(err, errNoFrame):
			if s.torn, err = in.readRest(s.end); s.torn && err == nil {
				err = checkTorn(io.NewSectionReader(file, s.end, size-s.end), s.end)
			}
			return s, err
		case err != nil:
			return s, err
		case kind == frameEntry:
			pending.entries++
		case kind == frameIndex:
			pending.index = uint64(in.at) - uint64(payload)
		case in.checksumOK:
			if sawBadBatch {
				return s, fmt.Errorf("%w at byte %d", errCorruptSegment, s.end)
			}
			if err := checkSegmentHeader(header, info); err != nil {
				return s, err
			}
			pending.end = in.at
			s = pending
		default:
			sawBadBatch = true
		}
	}
}

func checkSegmentHeader(header []byte, info types.SegmentInfo) error {
	if binary.LittleEndian.Uint64(header) != segmentMagic || binary.LittleEndian.Uint64(header[8:]) != info.BaseIndex ||
		binary.LittleEndian.Uint64(header[16:]) != info.ID || binary.LittleEndian.Uint64(header[24:]) != info.Codec {
		return fmt.Errorf("%w: its header does not match the expected segment", errCorruptSegment)
	}
	return nil
}

// segmentReader reads frames and computes the checksum of the current batch.
type segmentReader struct {
	file *bufio.Reader
	rest int64 // bytes to the end of the file
	at   int64
	sum  uint32
	// checksumOK reports whether the last commit frame matched its batch.
	checksumOK bool
}

// errNoFrame means that the next bytes are not a frame: they are zeros, garbage or the end of the file.
var errNoFrame = errors.New("no frame")

func ignoreNoFrame(err error) error {
	if errors.Is(err, errNoFrame) {
		return nil
	}
	return err
}

func (b *segmentReader) read(p []byte) error {
	if b.rest < int64(len(p)) {
		return errNoFrame
	}
	n, err := io.ReadFull(b.file, p)
	b.at, b.rest = b.at+int64(n), b.rest-int64(n)
	b.sum = crc32.Update(b.sum, castagnoli, p[:n])
	return err
}

// frame reads the next frame. It returns its kind, and the size of its payload with
// padding.
func (b *segmentReader) frame() (kind byte, payload uint32, err error) {
	header, err := b.file.Peek(frameHeader)
	if b.rest < frameHeader || errors.Is(err, io.EOF) {
		return 0, 0, errNoFrame
	}
	if err != nil {
		return 0, 0, err
	}
	kind, value := header[0], binary.LittleEndian.Uint32(header[4:])
	switch kind {
	case frameCommit:
		b.checksumOK = b.sum == value
		err := b.skip(frameHeader)
		b.sum = 0
		return kind, 0, err
	case frameEntry, frameIndex:
		padded := (int64(value) + frameHeader - 1) / frameHeader * frameHeader
		if padded+frameHeader > b.rest {
			return 0, 0, errNoFrame
		}
		return kind, uint32(padded), b.skip(frameHeader + padded)
	default:
		return 0, 0, errNoFrame
	}
}

// skip discards n bytes after adding them to the checksum.
func (b *segmentReader) skip(n int64) error {
	buf := make([]byte, min(n, 1<<16))
	for n > 0 {
		buf = buf[:min(n, int64(len(buf)))]
		if err := b.read(buf); err != nil {
			return err
		}
		n -= int64(len(buf))
	}
	return nil
}

// readRest scans the bytes after the last readable frame. torn reports whether there is any data after offset
// end. It returns errCorruptSegment if it finds a complete batch.
func (b *segmentReader) readRest(end int64) (torn bool, err error) {
	torn = b.at > end && b.at > segmentHeader
	var word [frameHeader]byte
	committed := false // a commit frame has been seen, so b.sum covers a possible batch
	b.sum = 0
	for {
		if err := b.skipZeros(); err != nil {
			return torn, err
		}
		sum := b.sum
		if err := b.read(word[:]); errors.Is(err, errNoFrame) {
			return torn, nil
		} else if err != nil {
			return torn, err
		}
		if word != [frameHeader]byte{} {
			torn = true
		}
		if word[0] != frameCommit || !bytes.Equal(word[1:4], []byte{0, 0, 0}) {
			continue
		}
		if committed && sum == binary.LittleEndian.Uint32(word[4:]) && sum != 0 {
			return true, fmt.Errorf("%w at byte %d", errCorruptSegment, end)
		}
		committed, b.sum = true, 0
	}
}

// sectorSize is the unit that a disk writes atomically.
const sectorSize = 512

// checkTorn verifies that the data after the last complete batch could be a torn write. A crash during an
// append leaves some sectors unwritten, and those read as zeros. If no sector is zero and the data ends in a
// commit frame, the batch was fully written and may have been acknowledged, so it is corrupt.
func checkTorn(file io.Reader, from int64) error {
	rest, err := io.ReadAll(file)
	if err != nil {
		return err
	}
	end := len(bytes.TrimRight(rest, "\x00"))
	end = (end + frameHeader - 1) / frameHeader * frameHeader
	if end <= frameHeader || end > len(rest) {
		return nil
	}
	rest = rest[:end]
	for at := 0; at < end; {
		next := min(at+sectorSize-int((from+int64(at))%sectorSize), end)
		if allZero(rest[at:next]) {
			return nil
		}
		at = next
	}
	batch, commit := rest[:end-frameHeader], rest[end-frameHeader:]
	if bytes.Equal(commit[:4], []byte{frameCommit, 0, 0, 0}) || crc32.Checksum(batch, castagnoli) == binary.LittleEndian.Uint32(commit[4:]) {
		return fmt.Errorf("%w at byte %d", errCorruptSegment, from)
	}
	return nil
}

var zeroBlock [1 << 12]byte

// skipZeros skips whole blocks of zeros, which make up most of a preallocated file. Reading them word by word
// takes ten times as long.
func (b *segmentReader) skipZeros() error {
	for b.at%int64(len(zeroBlock)) == 0 {
		block, err := b.file.Peek(len(zeroBlock))
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		if !bytes.Equal(block, zeroBlock[:]) {
			return nil
		}
		if _, err := b.file.Discard(len(block)); err != nil {
			return err
		}
		b.at, b.rest = b.at+int64(len(block)), b.rest-int64(len(block))
		b.sum = crc32.Update(b.sum, castagnoli, zeroBlock[:])
	}
	return nil
}

// inspectWAL verifies a WAL's metadata and every segment, and changes nothing.
func inspectWAL(dir string) (found logSummary, err error) {
	path := filepath.Join(dir, metadb.FileName)
	state, end, found, err := inspectMeta(path)
	if err != nil {
		return found, err
	}
	last := uint64(0)
	for i, info := range state.Segments {
		s, err := scanFile(dir, info)
		if err != nil {
			return found, err
		}
		tail := i == len(state.Segments)-1
		if !tail && info.SealTime.IsZero() || !info.SealTime.IsZero() && !s.isComplete(info) {
			return found, fmt.Errorf("%w: %s is missing entries", ErrCorruptDir, filepath.Join(dir, segment.FileName(info)))
		}
		if i > 0 && info.BaseIndex != state.Segments[i-1].MaxIndex+1 {
			return found, fmt.Errorf("%w: entries are missing before %s", ErrCorruptDir, filepath.Join(dir, segment.FileName(info)))
		}
		last = info.BaseIndex + s.entries - 1
		found.used = found.used || s.entries > 0 && info.BaseIndex+s.entries > info.MinIndex
	}
	if last < end {
		return found, fmt.Errorf("%w: the log in %s ends at entry %d, but previously ended at entry %d", ErrCorruptDir, dir, last, end)
	}
	found.index = last
	return found, nil
}

// isComplete reports whether a sealed segment has all the entries and the index that info lists.
func (s segmentScan) isComplete(info types.SegmentInfo) bool {
	return info.BaseIndex+s.entries > info.MaxIndex && s.index == info.IndexStart && s.index > 0
}

// inspectMeta reads the segment list, the term and vote, and the last index that Close recorded (or 0).
func inspectMeta(path string) (state types.PersistentState, end uint64, found logSummary, err error) {
	if info, err := os.Stat(path); err != nil || info.Size() == 0 {
		return state, 0, found, errors.Join(fmt.Errorf("%w: %s is missing", ErrCorruptDir, path), err)
	}
	err = inspectFile(path, func(tx *bbolt.Tx) error {
		if err := verifyChecksum(tx, metadb.StableBucket); err != nil {
			return err
		}
		meta, stable := tx.Bucket([]byte(metadb.MetaBucket)), tx.Bucket([]byte(metadb.StableBucket))
		if meta == nil || stable == nil {
			return fmt.Errorf("%w: %s is not a wal metadata file", ErrCorruptDir, path)
		}
		if key, _ := stable.Cursor().First(); key != nil {
			found.used = true
		}
		for _, key := range [][]byte{KeyCurrentTerm, KeyLastVoteTerm} {
			if value := stable.Get(key); len(value) == 8 {
				*found.field(key) = binary.LittleEndian.Uint64(value)
			}
		}
		if last := meta.Get(lastIndexKey); len(last) == 8 && hasCurrentChecksum(tx, stable) {
			end = binary.BigEndian.Uint64(last)
		}
		raw := meta.Get([]byte(metadb.MetaKey))
		if raw == nil {
			return nil
		}
		if err := json.Unmarshal(raw, &state); err != nil {
			return fmt.Errorf("%w: %s: %w", ErrCorruptDir, path, err)
		}
		return nil
	})
	return state, end, found, err
}

// scanFile opens a segment and calls scanSegment.
func scanFile(dir string, info types.SegmentInfo) (s segmentScan, err error) {
	path := filepath.Join(dir, segment.FileName(info))
	file, err := os.Open(path)
	if errors.Is(err, os.ErrNotExist) {
		return s, fmt.Errorf("%w: %s is missing", ErrCorruptDir, path)
	}
	if err != nil {
		return s, err
	}
	defer file.Close()
	stat, err := file.Stat()
	if err != nil {
		return s, err
	}
	s, err = scanSegment(file, min(stat.Size(), math.MaxUint32), info)
	if errors.Is(err, errCorruptSegment) {
		return s, fmt.Errorf("%w: %s: %w", ErrCorruptDir, path, err)
	}
	return s, err
}

// repair does two steps of crash recovery that raft-wal omits. It zeroes a torn append, whose remains could
// otherwise follow later appends. And if the tail segment is sealed on disk but not in the segment list, it
// completes the rotation. Without these, raft-wal rejects every append after a crash during or just after the
// append that fills a segment.
func (m *walMeta) repair(dir string) error {
	state, err := m.Load(dir)
	if err != nil {
		return err
	}
	n := len(state.Segments)
	if n == 0 || !state.Segments[n-1].SealTime.IsZero() {
		return nil
	}
	tail := &state.Segments[n-1]
	s, err := scanFile(dir, *tail)
	if err != nil {
		return err
	}
	if s.torn {
		if err := m.segments.zeroFrom(segment.FileName(*tail), s.end); err != nil {
			return err
		}
	}
	if s.index == 0 {
		return nil
	}
	tail.SealTime, tail.IndexStart, tail.MaxIndex = time.Now(), s.index, tail.BaseIndex+s.entries-1
	next := types.SegmentInfo{
		ID: state.NextSegmentID, BaseIndex: tail.MaxIndex + 1, MinIndex: tail.MaxIndex + 1,
		SizeLimit: uint32(m.segments.size), Codec: tail.Codec, CreateTime: time.Now(),
	}
	state.NextSegmentID++
	state.Segments = append(state.Segments, next)
	return m.CommitState(state)
}

// zeroFrom overwrites a file with zeros from an offset to its end.
func (s segments) zeroFrom(name string, from int64) error {
	file, err := s.OpenWriter(s.dir, name)
	if err != nil {
		return err
	}
	defer file.Close()
	buf := make([]byte, 1<<16)
	for {
		n, err := file.ReadAt(buf, from)
		if n > 0 && !allZero(buf[:n]) {
			if _, err := file.WriteAt(make([]byte, n), from); err != nil {
				return err
			}
		}
		from += int64(n)
		switch {
		case errors.Is(err, io.EOF):
			return file.Sync()
		case err != nil:
			return err
		}
	}
}

func allZero(p []byte) bool { return bytes.Count(p, []byte{0}) == len(p) }
