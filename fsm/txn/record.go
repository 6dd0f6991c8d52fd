package txn

import (
	"errors"
	"hash/crc32"
)

// MaxRecord bounds the record that a driver keeps about a branch, in bytes.
const MaxRecord = 32 << 10

// ErrRecordChanged rejects a SaveRecord whose driver has not seen the current record. Two calls for one branch
// can overlap, and only one of them may act on what it read.
var ErrRecordChanged = errors.New("another call has changed the branch's record")

// RecordSum is the checksum by which a SaveRecord names the record that it replaces.
func RecordSum(record string) uint32 { return crc32.ChecksumIEEE([]byte(record)) }

func saveRecord(at At, t *Transaction, c SaveRecord) (*Transaction, error) {
	switch {
	case t == nil:
		return nil, ErrUnknown
	case at.Held(t):
		return nil, ErrLost
	case c.Branch < 1 || c.Branch > len(t.Branches) || !t.Branches[c.Branch-1].Journaled:
		return nil, ErrNoSuchBranch
	case !t.Branches[c.Branch-1].Owed():
		return nil, ErrSettled
	case RecordSum(t.Branches[c.Branch-1].Record) != c.Replaces:
		return nil, ErrRecordChanged
	}
	next := t.clone()
	next.Branches[c.Branch-1].Record = c.Record
	return next, nil
}

// keepsRecord reports whether a driver or an operator may still need the branch's record.
func (b Branch) keepsRecord() bool {
	return b.Journaled && (b.Owed() || b.troubled()) || b.External && b.Owed()
}
