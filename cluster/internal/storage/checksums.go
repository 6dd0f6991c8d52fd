package storage

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"slices"

	"github.com/hashicorp/raft"
)

// Entries, terms and votes have a checksum of their own in either log store. A release
// without checksums reads past it, so that a node may go back while it is upgraded.

// errEntryChecksum: an entry is not what was written.
var errEntryChecksum = errors.New("log entry checksum mismatch")

// withChecksums are entries as they are stored, with a checksum at the end of Extensions.
// Neither Raft nor other nodes ever see it there.
func withChecksums(ls []*raft.Log) []*raft.Log {
	copies, all := make([]raft.Log, len(ls)), make([]*raft.Log, len(ls))
	for i, l := range ls {
		copies[i] = *l
		copies[i].Extensions = binary.BigEndian.AppendUint32(slices.Clip(l.Extensions), checksumLog(l))
		all[i] = &copies[i]
	}
	return all
}

// stripChecksum removes the checksum of an entry that was read, and reports whether it is
// the entry that was written at this index. One without Extensions is an older release's.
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
	binary.BigEndian.PutUint64(header[16:], uint64(l.AppendedAt.UnixNano())) //nolint:gosec // only its bits
	binary.BigEndian.PutUint64(header[24:], uint64(len(l.Data)))
	header[32] = byte(l.Type)
	sum := crc32.Update(crc32.Checksum(header[:], castagnoli), castagnoli, l.Data)
	return crc32.Update(sum, castagnoli, l.Extensions)
}

// checksumSeparator stands between a value and its checksum. No value contains it: terms are
// small numbers, and addresses are text.
const checksumSeparator = 0xFF

// withValueChecksum adds a checksum to a term or a vote. An older release still reads the
// term, and takes the vote for one for another node, which is safe.
func withValueChecksum(key, value []byte) []byte {
	return binary.BigEndian.AppendUint32(append(slices.Clip(value), checksumSeparator), checksumValue(key, value))
}

// stripValueChecksum removes the checksum, and reports whether the value is what was
// written. An older release wrote none: its numbers have eight bytes, and all else is text.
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
