package storage

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"slices"

	"github.com/hashicorp/raft"
)

// Entries have checksums in both log stores, and so do the term and vote in the bbolt store. Releases without
// checksums can still read the data, so a node can be downgraded.

var errEntryChecksum = errors.New("log entry checksum mismatch")

// withChecksums returns copies of the entries with a checksum appended to Extensions. stripChecksum removes it
// on every read, so neither Raft nor other nodes see it.
func withChecksums(ls []*raft.Log) []*raft.Log {
	copies, all := make([]raft.Log, len(ls)), make([]*raft.Log, len(ls))
	for i, l := range ls {
		copies[i] = *l
		copies[i].Extensions = binary.BigEndian.AppendUint32(slices.Clip(l.Extensions), checksumLog(l))
		all[i] = &copies[i]
	}
	return all
}

// stripChecksum removes an entry's checksum, and reports whether the entry is intact and has the expected
// index. An entry without Extensions was written by an older release and has no checksum.
func stripChecksum(l *raft.Log, index uint64) bool {
	if l.Index != index {
		return false
	}
	if len(l.Extensions) == 0 {
		return true
	}
	end := len(l.Extensions) - crc32.Size
	if end < 0 {
		return false
	}
	sum := binary.BigEndian.Uint32(l.Extensions[end:])
	if l.Extensions = l.Extensions[:end]; end == 0 {
		l.Extensions = nil
	}
	return sum == checksumLog(l)
}

func checksumLog(l *raft.Log) uint32 {
	var header [33]byte
	binary.BigEndian.PutUint64(header[:], l.Index)
	binary.BigEndian.PutUint64(header[8:], l.Term)
	binary.BigEndian.PutUint64(header[16:], uint64(l.AppendedAt.UnixNano()))
	binary.BigEndian.PutUint64(header[24:], uint64(len(l.Data)))
	header[32] = byte(l.Type)
	sum := crc32.Update(crc32.Checksum(header[:], castagnoli), castagnoli, l.Data)
	return crc32.Update(sum, castagnoli, l.Extensions)
}

// checksumSeparator separates a value from its checksum. A value without a checksum never has this byte in
// that position, because terms are small numbers and addresses are text.
const checksumSeparator = 0xFF

// withValueChecksum appends a checksum to a term or a vote. An older release still reads the term correctly.
// It reads the vote as a vote for some other node, which is safe.
func withValueChecksum(key, value []byte) []byte {
	return binary.BigEndian.AppendUint32(append(slices.Clip(value), checksumSeparator), checksumValue(key, value))
}

// stripValueChecksum removes a value's checksum, and reports whether the value is intact. A value from an
// older release has none, so only its form is checked: eight bytes for a term, and ASCII for a candidate.
func stripValueChecksum(key, stored []byte) (value []byte, ok bool) {
	end := len(stored) - crc32.Size - 1
	if end >= 0 && stored[end] == checksumSeparator {
		return stored[:end], binary.BigEndian.Uint32(stored[end+1:]) == checksumValue(key, stored[:end])
	}
	if string(key) != string(KeyLastVoteCand) {
		return stored, len(stored) == 8
	}
	return stored, !slices.ContainsFunc(stored, func(b byte) bool { return b < ' ' || b > '~' })
}

func checksumValue(key, value []byte) uint32 {
	return crc32.Update(crc32.Checksum(key, castagnoli), castagnoli, value)
}
