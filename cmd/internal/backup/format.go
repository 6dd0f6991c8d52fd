package backup

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
	"time"
)

// A file has three parts. The header identifies the cluster and the time of the backup. The state
// follows in chunks, each with a checksum, so that corruption can be reported with its offset. The
// trailer holds the size and digest of the state, and a file without one is truncated. The content
// of the chunks belongs to the state machine and is opaque to this package.
//
// The file layout is as follows. All numbers are big-endian.
//
//	magic    8 bytes
//	version  4
//	header   a frame of JSON
//	chunk    a frame of the state; as many as there are
//	         a frame of no bytes
//	end      a frame of JSON
//
// A frame consists of a 4-byte length, the data, and the CRC-32C of both.
const (
	magic   = "DECRSNAP"
	version = 1
	// maxFrame bounds the size of a frame, so that a corrupt length cannot exhaust memory.
	maxFrame = 4 << 20
	// chunkBytes is the size of the chunks that a Writer writes.
	chunkBytes = 1 << 20
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Header describes the state in a backup file.
type Header struct {
	Cluster string    `json:"cluster"`
	Index   uint64    `json:"index"` // of the last log entry in the state
	Epoch   uint64    `json:"epoch"`
	Time    time.Time `json:"cluster_time"`
	Node    string    `json:"node"`    // the node that took the snapshot
	Version string    `json:"version"` // of that node's binary
	Level   uint32    `json:"level"`   // the format level needed to restore it
	Saved   time.Time `json:"saved"`   // by the clock of the machine that saved it
}

// End is the file's trailer. It holds the size and digest of the state.
type End struct {
	Bytes  int64  `json:"bytes"`
	SHA256 string `json:"sha256"`
}

// ErrNotASnapshot means that a file does not start with the magic bytes.
var ErrNotASnapshot = errors.New("not a decree snapshot file")

// DamageError means that a file is corrupt or truncated.
type DamageError struct {
	Offset int64  // the file offset after which the corruption lies
	What   string // what is wrong there
}

func (e *DamageError) Error() string { return fmt.Sprintf("corrupt at byte %d: %s", e.Offset, e.What) }

// Writer writes a backup file. It cannot be used after an error.
type Writer struct {
	to  *bufio.Writer
	buf []byte
	sum hash.Hash
	n   int64
}

// NewWriter writes the header and returns a Writer for the state.
func NewWriter(to io.Writer, h Header) (*Writer, error) {
	w := &Writer{to: bufio.NewWriterSize(to, 64<<10), sum: sha256.New()}
	if _, err := w.to.WriteString(magic); err != nil {
		return nil, err
	}
	if _, err := w.to.Write(binary.BigEndian.AppendUint32(nil, version)); err != nil {
		return nil, err
	}
	return w, w.json(h)
}

// Write implements io.Writer.
func (w *Writer) Write(p []byte) (int, error) {
	w.sum.Write(p)
	w.n += int64(len(p))
	w.buf = append(w.buf, p...)
	for len(w.buf) >= chunkBytes {
		if err := w.frame(w.buf[:chunkBytes]); err != nil {
			return 0, err
		}
		w.buf = append(w.buf[:0], w.buf[chunkBytes:]...)
	}
	return len(p), nil
}

// Close writes the trailer. It does not close the underlying writer.
func (w *Writer) Close() (End, error) {
	if len(w.buf) > 0 {
		if err := w.frame(w.buf); err != nil {
			return End{}, err
		}
	}
	if err := w.frame(nil); err != nil {
		return End{}, err
	}
	end := End{Bytes: w.n, SHA256: hex.EncodeToString(w.sum.Sum(nil))}
	return end, errors.Join(w.json(end), w.to.Flush())
}

func (w *Writer) json(v any) error {
	raw, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return w.frame(raw)
}

func (w *Writer) frame(p []byte) error {
	length := binary.BigEndian.AppendUint32(nil, uint32(len(p)))
	sum := crc32.Update(crc32.Checksum(length, castagnoli), castagnoli, p)
	for _, part := range [][]byte{length, p, binary.BigEndian.AppendUint32(nil, sum)} {
		if _, err := w.to.Write(part); err != nil {
			return err
		}
	}
	return nil
}

// Reader reads the state from a backup file. It verifies each chunk's checksum before returning its
// data, and returns io.EOF only if the state matches the trailer.
type Reader struct {
	Header Header

	from *bufio.Reader
	at   int64 // bytes read from the file
	rest []byte
	sum  hash.Hash
	n    int64
	end  *End // nil until the whole state has been read
}

// NewReader reads the header. It returns ErrNotASnapshot, a DamageError, or an error from the
// underlying reader.
func NewReader(from io.Reader) (*Reader, error) {
	r := &Reader{from: bufio.NewReaderSize(from, 64<<10), sum: sha256.New()}
	start := make([]byte, len(magic)+4)
	if _, err := io.ReadFull(r.from, start); err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
		return nil, err
	} else if err != nil || !bytes.HasPrefix(start, []byte(magic)) {
		return nil, ErrNotASnapshot
	}
	r.at = int64(len(start))
	if v := binary.BigEndian.Uint32(start[len(magic):]); v != version {
		return nil, fmt.Errorf("%w: this binary reads format version %d, but the file has version %d", ErrNotASnapshot, version, v)
	}
	return r, r.json("the header", &r.Header)
}

// Read implements io.Reader.
func (r *Reader) Read(p []byte) (int, error) {
	for len(r.rest) == 0 {
		if r.end != nil {
			return 0, io.EOF
		}
		chunk, err := r.frame("the state")
		if err != nil {
			return 0, err
		}
		if len(chunk) == 0 {
			if err := r.finish(); err != nil {
				return 0, err
			}
			continue
		}
		r.sum.Write(chunk)
		r.n += int64(len(chunk))
		r.rest = chunk
	}
	n := copy(p, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}

// End returns the trailer. It is valid once Read has returned io.EOF.
func (r *Reader) End() End {
	if r.end == nil {
		return End{}
	}
	return *r.end
}

func (r *Reader) finish() error {
	var end End
	if err := r.json("the trailer", &end); err != nil {
		return err
	}
	if got := (End{r.n, hex.EncodeToString(r.sum.Sum(nil))}); got != end {
		return &DamageError{r.at, fmt.Sprintf("the trailer records %d bytes with SHA-256 %s, but the file has %d bytes with SHA-256 %s", end.Bytes, end.SHA256, got.Bytes, got.SHA256)}
	}
	if _, err := r.from.ReadByte(); err == nil {
		return &DamageError{r.at, "unexpected data after the trailer"}
	} else if !errors.Is(err, io.EOF) {
		return err
	}
	r.end = &end
	return nil
}

func (r *Reader) json(what string, v any) error {
	raw, err := r.frame(what)
	if err != nil {
		return err
	}
	d := json.NewDecoder(bytes.NewReader(raw))
	d.DisallowUnknownFields()
	if err := d.Decode(v); err != nil {
		return &DamageError{r.at, fmt.Sprintf("cannot read %s: %v", what, err)}
	}
	return nil
}

func (r *Reader) frame(what string) ([]byte, error) {
	start := r.at
	var length [4]byte
	if err := r.full(what, start, length[:]); err != nil {
		return nil, err
	}
	n := binary.BigEndian.Uint32(length[:])
	if n > maxFrame {
		return nil, &DamageError{start, fmt.Sprintf("%s has a chunk of %d bytes, but the limit is %d", what, n, maxFrame)}
	}
	p := make([]byte, int(n)+4)
	if err := r.full(what, start, p); err != nil {
		return nil, err
	}
	content := p[:n]
	if sum := crc32.Update(crc32.Checksum(length[:], castagnoli), castagnoli, content); sum != binary.BigEndian.Uint32(p[n:]) {
		return nil, &DamageError{start, fmt.Sprintf("checksum mismatch in %s, within the next %d bytes", what, n+8)}
	}
	return content, nil
}

// full reads a part of the frame that begins at start.
func (r *Reader) full(what string, start int64, p []byte) error {
	n, err := io.ReadFull(r.from, p)
	r.at += int64(n)
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return &DamageError{start, fmt.Sprintf("the file ends at byte %d, inside %s: it is truncated, or a length field is corrupt", r.at, what)}
	}
	return err
}
