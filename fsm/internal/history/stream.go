package history

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"

	"github.com/decree-tx/decree/fsm/support/failpoints"
)

// A stream carries records to another node or into a backup. It is a sequence of frames, each a
// length (4 bytes), that many bytes, and their CRC-32C (4 bytes). The first frame holds two log
// indexes, after and through, and then the sender's checksums, if its level has them. The following
// frames hold records, each behind its length as a varint. An empty frame ends the stream.
const (
	// frameBytes is the size at which a frame ends.
	frameBytes = 256 << 10
	// maxFrameBytes leaves room for the largest record, and keeps a damaged length from
	// taking all memory.
	maxFrameBytes = frameBytes + 16<<20
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Export writes the records in c that were stored after a log index. It fails if some may already
// have been deleted. If it reads all the records that the checksums cover, it also verifies them.
// It reports a mismatch to Options.Fail and omits the stream's final frame.
func (s *Store) Export(w io.Writer, c Contents, after uint64) error {
	release, err := s.Hold(c.View)
	if err != nil {
		return err
	}
	defer release()
	after = min(after, c.Index)
	head := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, after), c.Index)
	if err := writeFrame(w, append(head, c.Checksums.Encode()...)); err != nil {
		return err
	}
	t := newTally(c.Checksums)
	var frame []byte
	err = s.walk(c.View, after, func(r Record) {
		t.addRecord(r)
		frame = appendRecord(binary.AppendUvarint(frame, uint64(recordHead+len(r.Data))), r)
	}, func() (err error) {
		if len(frame) > 0 {
			err, frame = writeFrame(w, frame), frame[:0]
		}
		return err
	})
	if err != nil {
		return err
	}
	if c.Checksums != nil && after <= c.Checksums.after {
		if err := t.check(0); err != nil {
			s.health.fail(err)
			return err
		}
	}
	return writeFrame(w, nil)
}

func writeFrame(w io.Writer, payload []byte) error {
	frame := binary.BigEndian.AppendUint32(make([]byte, 0, len(payload)+8), uint32(len(payload)))
	frame = binary.BigEndian.AppendUint32(append(frame, payload...), crc32.Checksum(payload, castagnoli))
	_, err := w.Write(frame)
	return err
}

// Import stores the records of a stream and makes them durable. has describes what the store
// already contains; see [Scan] for the verification. Index advances only after the whole stream is
// verified. Records from an interrupted stream stay in the store, which is harmless.
func (s *Store) Import(r io.Reader, has Contents) (Stream, error) {
	stream, err := Scan(r, has, func(records []Record) error {
		if trouble := s.health.trouble(); trouble.Err() != nil {
			return fmt.Errorf("write the history: %w", context.Cause(trouble))
		}
		keysDue, err := s.put(records, 0)
		failpoints.Hold("during-transfer")
		if keysDue {
			return s.flushKeys(0) // here and not in the background, so that the sender waits
		}
		return err
	})
	if err == nil {
		err = s.Put(nil, stream.Through)
	}
	if err != nil {
		return Stream{}, err
	}
	err = s.Sync()
	failpoints.Hold("after-transfer")
	return stream, err
}

// Stream describes a stream that was read.
type Stream struct {
	Through   uint64     // the log index of the sender's contents
	Checksums *Checksums // may be nil
	Counts
}

// Scan reads a stream to its end, and calls visit with each frame's records that the reader does not
// have yet. The records are valid only during the call. It fails with ErrMismatch unless these
// records and the reader's own checksums add up to the sender's checksums.
func Scan(r io.Reader, has Contents, visit func([]Record) error) (Stream, error) {
	frame, err := readFrame(r, nil)
	if err == nil && len(frame) < 16 {
		err = fmt.Errorf("the history begins with a frame of %d bytes, want at least 16", len(frame))
	}
	if err != nil {
		return Stream{}, err
	}
	after, through := binary.BigEndian.Uint64(frame), binary.BigEndian.Uint64(frame[8:])
	if after > has.Index {
		return Stream{}, fmt.Errorf("the received history begins after entry %d, but this node's history ends at entry %d", after, has.Index)
	}
	want, err := DecodeChecksums(frame[16:])
	if err != nil {
		return Stream{}, err
	}
	t := newTally(want)
	t.addEarlier(has.Checksums)
	var records []Record
	for {
		if frame, err = readFrame(r, frame); err != nil {
			return Stream{}, err
		} else if len(frame) == 0 {
			break
		}
		if records, err = parseFrame(records[:0], frame, after, through); err != nil {
			return Stream{}, err
		}
		records = slices.DeleteFunc(records, func(r Record) bool { return r.Index <= has.Index })
		for _, record := range records {
			t.addRecord(record)
		}
		if err := visit(records); err != nil {
			return Stream{}, err
		}
	}
	if has.Index < through { // otherwise the reader needed nothing, and its checksums may be the later ones
		err = t.check(0)
	}
	return Stream{Through: through, Checksums: want, Counts: t.Counts}, err
}

// parseFrame appends the records of a frame, whose indexes must be in (after, through].
func parseFrame(records []Record, frame []byte, after, through uint64) ([]Record, error) {
	for len(frame) > 0 {
		size, n := binary.Uvarint(frame)
		if n <= 0 || size <= uint64(recordHead) || size > uint64(len(frame)-n) {
			return nil, errors.New("a history record has an invalid length")
		}
		raw := frame[n : n+int(size)]
		record, err := parseRecord(raw[:recordKeyBytes], raw[recordKeyBytes:])
		if err := errors.Join(err, record.ID.Validate()); err != nil {
			return nil, err
		}
		if record.Index <= after || record.Index > through {
			return nil, fmt.Errorf("a history record of entry %d is not between entries %d and %d", record.Index, after, through)
		}
		records, frame = append(records, record), frame[n+int(size):]
	}
	return records, nil
}

// readFrame returns the next frame's payload, in buf if that is large enough.
func readFrame(r io.Reader, buf []byte) ([]byte, error) {
	var length [4]byte
	if _, err := io.ReadFull(r, length[:]); err != nil {
		return nil, truncated(err)
	}
	n := binary.BigEndian.Uint32(length[:])
	if n > maxFrameBytes {
		return nil, fmt.Errorf("a history frame of %d bytes exceeds the limit of %d", n, maxFrameBytes)
	}
	buf = slices.Grow(buf[:0], int(n)+4)[:n+4]
	if _, err := io.ReadFull(r, buf); err != nil {
		return nil, truncated(err)
	}
	if crc32.Checksum(buf[:n], castagnoli) != binary.BigEndian.Uint32(buf[n:]) {
		return nil, errors.New("history frame checksum mismatch")
	}
	return buf[:n], nil
}

func truncated(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf("the history is truncated: %w", io.ErrUnexpectedEOF)
	}
	return err
}
