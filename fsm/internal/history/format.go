package history

import (
	"encoding/binary"
	"fmt"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/decree-tx/decree/fsm/txn"
)

// The format on disk, which belongs to level 10. Numbers are big-endian.
//
//	records/  txid (16), index (8)             ->  expires (8), keyed (1), data
//	records/  a range key at byte 0xff         ->  the synced index, as a varint
//	keys/     txid[8:], txid[6:8], txid[:6]    ->  nothing
//	keys/     a zero byte                      ->  the synced index and syncState.deleted, as varints
//	postings/ 1, term (8), last (6), last - first (1), expires in seconds (varint)  ->  nothing
//	postings/ a zero byte                      ->  the log index that the postings cover, as a varint
//
// The postings belong to no level: each node derives its own, and older releases ignore the folder.
// A change to their format or to the terms needs a new folder name.
//
// Release 0.3.0 ignores the range key and the second varint, and writes neither.
//
// Encoded [Checksums] are the numbers after and from, and then each period's first, last, count and
// hash, in 8 bytes each. A record's hash is the XXH64 of its key and value.
//
// A txid has a second record when an abort of unknown content later adopts branches, or when an
// expired txid is decided again. The record with the greatest visible index counts.
const (
	recordsDir  = "records"
	keysDir     = "keys"
	postingsDir = "postings"

	idBytes        = len(txn.TxID{})
	recordKeyBytes = idBytes + 8
	recordHead     = recordKeyBytes + 8 + 1

	// keyHashAt and ownerHashAt are where txn.KeyedID puts the hashes of the key and the owner.
	keyHashAt    = 8
	ownerHashAt  = 6
	keyHashBytes = idBytes - keyHashAt

	// syncedKey cannot be a run's key, whose first byte holds the variant bits of a UUID.
	syncedKey = "\x00"
	// The range key lies after all txids, next to the newest records. At the other end it would make
	// every new table overlap all older ones.
	syncedFrom, syncedTo = "\xff", "\xff\x00"

	coveredKey    = "\x00"
	postingPrefix = 1
	// The offsets in a posting's key of the span's last millisecond, its length and the expiry.
	postingLastAt, postingLengthAt, postingExpiresAt = 9, 15, 16
)

func recordKey(id txn.TxID, index uint64) []byte {
	return binary.BigEndian.AppendUint64(append(make([]byte, 0, recordKeyBytes), id[:]...), index)
}

// appendRecord appends a record's key, of recordKeyBytes, and then its value.
func appendRecord(b []byte, r Record) []byte {
	b = binary.BigEndian.AppendUint64(append(b, r.ID[:]...), r.Index)
	b = binary.BigEndian.AppendUint64(b, uint64(r.Expires))
	keyed := byte(0)
	if r.Keyed {
		keyed = 1
	}
	return append(append(b, keyed), r.Data...)
}

// parseRecord returns a record whose data is a part of value.
func parseRecord(key, value []byte) (Record, error) {
	if len(key) != recordKeyBytes || len(key)+len(value) <= recordHead {
		return Record{}, fmt.Errorf("malformed history record %x with a value of %d bytes", key, len(value))
	}
	return Record{
		ID:      txn.TxID(key),
		Index:   binary.BigEndian.Uint64(key[idBytes:]),
		Expires: txn.Time(binary.BigEndian.Uint64(value)),
		Keyed:   value[8] != 0,
		Data:    value[recordHead-recordKeyBytes:],
	}, nil
}

// recordAt returns the record at an iterator. Its data is valid until the iterator moves.
func recordAt(it *pebble.Iterator) (Record, error) {
	value, err := it.ValueAndErr()
	if err != nil {
		return Record{}, err
	}
	return parseRecord(it.Key(), value)
}

func appendRunKey(b []byte, id txn.TxID) []byte {
	return append(append(append(b, id[keyHashAt:]...), id[ownerHashAt:keyHashAt]...), id[:ownerHashAt]...)
}

func parseRunKey(key []byte) (id txn.TxID, err error) {
	if len(key) != idBytes {
		return id, fmt.Errorf("malformed history key %x", key)
	}
	rest := key[copy(id[keyHashAt:], key):]
	copy(id[:ownerHashAt], rest[copy(id[ownerHashAt:keyHashAt], rest):])
	return id, nil
}

// firstKeyAfter is greater than the key of every record whose id is not later than t.
func firstKeyAfter(t txn.Time) []byte { return firstKeyAt(t.Std().UnixMilli() + 1) }

// firstKeyAt is greater than the key of every record whose id is before a millisecond.
func firstKeyAt(millis int64) []byte {
	var id txn.TxID
	binary.BigEndian.PutUint64(id[:], uint64(millis)<<16)
	return recordKey(id, 0)
}

// millisOf reads a timestamp of 48 bits, as at the start of a txid.
func millisOf(b []byte) int64 { return int64(binary.BigEndian.Uint64(b) >> 16) }

// appendPosting rounds the expiry up to a second.
func appendPosting(b []byte, p posting) []byte {
	b = binary.BigEndian.AppendUint64(append(b, postingPrefix), uint64(p.term))
	b = binary.BigEndian.AppendUint64(b, uint64(p.last)<<16|uint64(p.last-p.first)<<8)
	return binary.AppendUvarint(b[:len(b)-1], uint64(p.expires/txn.Time(time.Second))+1)
}

func parsePosting(key []byte) posting {
	last := millisOf(key[postingLastAt:])
	seconds, _ := binary.Uvarint(key[postingExpiresAt:])
	return posting{
		term:    Term(binary.BigEndian.Uint64(key[1:])),
		span:    span{last - int64(key[postingLengthAt]), last},
		expires: txn.Time(seconds) * txn.Time(time.Second),
	}
}

// postingsFrom sorts between a term's postings that end before a millisecond and its others.
func postingsFrom(term Term, millis int64) []byte {
	return appendPosting(nil, posting{term: term, span: span{millis, millis}})[:postingLengthAt]
}
