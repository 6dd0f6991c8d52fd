// Package group maps transaction ids to groups. A group is one of several clusters across which an
// application shards its transactions when one leader is not enough.
//
// Clients use the mapping to choose a cluster, and servers use it to reject the transactions of
// other groups. Each computes it independently, so it must never change. DESIGN.md
// explains why this mapping was chosen.
package group

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// Slots is the number of hash slots, and so the maximum number of groups. Each of n groups has
// Slots/n slots, rounded up or down. Their sizes differ by at most 0.3% with 3 groups, and by 10%
// with 100.
const Slots = 1024

// ErrInvalid is wrapped by the errors of [Group.Validate].
var ErrInvalid = errors.New("invalid group")

// Group identifies one group among several. The zero value means that no group is set, and accepts
// every id.
type Group struct {
	Number int // from 1
	Of     int // the number of groups, from 1 to Slots
}

// Validate returns an error that wraps ErrInvalid if g is out of range or is the zero Group.
func (g Group) Validate() error {
	switch {
	case g.Of < 1 || g.Of > Slots:
		return fmt.Errorf("%w: got %d groups, expected 1 to %d", ErrInvalid, g.Of, Slots)
	case g.Number < 1 || g.Number > g.Of:
		return fmt.Errorf("%w: group %d of %d", ErrInvalid, g.Number, g.Of)
	}
	return nil
}

// Takes reports whether txid belongs to the group.
func (g Group) Takes(txid [16]byte) bool {
	return g.Of <= 1 || Number(txid, g.Of) == g.Number
}

// String returns text such as "group 2 of 3", or "" for the zero Group.
func (g Group) String() string {
	if g == (Group{}) {
		return ""
	}
	return fmt.Sprintf("group %d of %d", g.Number, g.Of)
}

// Number returns the group that txid belongs to, counting from 1. groups must be between 1 and
// Slots. The result is slot * groups / Slots + 1, with integer division.
func Number(txid [16]byte, groups int) int {
	return Slot(txid)*groups/Slots + 1
}

// Slot returns the hash slot of txid, counting from 0. It reads the last eight bytes as a
// big-endian number, mixes them with the 64-bit finalizer of MurmurHash3 (public domain), and takes
// the top ten bits. The first eight bytes hold the time, and would put all ids of one millisecond
// in the same slot. The last eight are mixed because they may be a counter instead of random.
func Slot(txid [16]byte) int {
	x := binary.BigEndian.Uint64(txid[8:])
	x ^= x >> 33
	x *= 0xff51afd7ed558ccd
	x ^= x >> 33
	x *= 0xc4ceb9fe1a85ec53
	x ^= x >> 33
	return int(x >> 54)
}
