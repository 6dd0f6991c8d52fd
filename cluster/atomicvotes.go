package cluster

import (
	"encoding/binary"

	"github.com/decree-tx/decree/cluster/internal/storage"
)

// atomicVotes reorders the two writes of a vote, so that a crash between them cannot produce a false vote.
//
// Raft stores a vote's term first and its candidate second. A crash in between would pair the previous
// candidate with the new term. Raft would then repeat that vote without checking the candidate's log, and
// could elect a node that lacks committed entries. atomicVotes stores the candidate first. A crash then pairs
// it with the old term, which is harmless: Raft has already stored the new current term, so it rejects vote
// requests for the old one.
type atomicVotes struct {
	stores
	term []byte // term of the vote in progress; used only by Raft's main loop
}

// SetUint64 implements [raft.StableStore].
func (v *atomicVotes) SetUint64(key []byte, value uint64) error {
	if string(key) == string(storage.KeyLastVoteTerm) {
		v.term = binary.BigEndian.AppendUint64(nil, value)
		return nil
	}
	return v.stores.SetUint64(key, value)
}

// Set implements [raft.StableStore].
func (v *atomicVotes) Set(key, value []byte) error {
	if err := v.stores.Set(key, value); err != nil || string(key) != string(storage.KeyLastVoteCand) {
		return err
	}
	return v.stores.SetUint64(storage.KeyLastVoteTerm, binary.BigEndian.Uint64(v.term))
}
