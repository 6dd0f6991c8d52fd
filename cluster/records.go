package cluster

import (
	"encoding/binary"
	"hash/crc32"
)

// recordStore is an optional part of a [Store] that keeps small records by name. The records only strengthen the
// node's checks, so a node starts without them.
type recordStore interface {
	// ReadRecord returns nil if the record is missing or unreadable.
	ReadRecord(name string) []byte
	// WriteRecord is never called concurrently for one name.
	WriteRecord(name string, data []byte) error
}

// readRecord returns nil unless this incarnation has written the record and it is intact.
func (d *disk) readRecord(name string) []byte {
	s, ok := d.store.(recordStore)
	if !ok {
		return nil
	}
	return d.identity().checkRecord(s.ReadRecord(name))
}

// checkRecord returns a record without its checksum, or nil if that does not match.
func (me identity) checkRecord(raw []byte) []byte {
	end := len(raw) - crc32.Size
	if end < 0 || binary.BigEndian.Uint32(raw[end:]) != me.recordChecksum(raw[:end]) {
		return nil
	}
	return raw[:end]
}

func (d *disk) writeRecord(name string, data []byte) error {
	s, ok := d.store.(recordStore)
	if !ok {
		return nil
	}
	return s.WriteRecord(name, binary.BigEndian.AppendUint32(data, d.identity().recordChecksum(data)))
}

// recordChecksum includes the incarnation, because an older release leaves the records behind when it recovers
// a directory.
func (me identity) recordChecksum(data []byte) uint32 {
	return crc32.Update(crc32.ChecksumIEEE([]byte(me.Incarnation)), crc32.IEEETable, data)
}
