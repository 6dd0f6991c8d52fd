package fsm

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/decree-tx/decree/fsm/fsmpb"
	"github.com/decree-tx/decree/fsm/txn"
)

// commitBatch applies the only command that changes several transactions.
func (s *state) commitBatch(at txn.At, c txn.CommitBatch) (r Result, moved bool) {
	prev, err := s.reader().transaction(c.ID)
	if err != nil {
		return Result{Err: readError{err}}, false
	}
	members := make([]*txn.Transaction, len(c.Members))
	for i, m := range c.Members {
		members[i] = s.transactions.get(m.ID).live // A finished member is rejected like an unknown one.
	}
	next, committed, err := txn.StepBatch(at, prev, members, c)
	if err != nil || next == prev {
		return Result{Transaction: prev, Err: err}, false
	}
	s.put(nil, next)
	for i, m := range committed {
		s.put(members[i], m)
	}
	return Result{Transaction: next, Due: txn.Pending(next), Members: committed}, true
}

func commitBatchToProto(c txn.CommitBatch) *fsmpb.CommitBatch {
	pb := &fsmpb.CommitBatch{Txid: c.ID[:], Participants: c.Participants, Members: make([]*fsmpb.Member, len(c.Members))}
	for i := range c.Members {
		pb.Members[i] = &fsmpb.Member{Txid: c.Members[i].ID[:], Results: resultsToProto(c.Members[i].Results)}
	}
	return pb
}

func commitBatchFromProto(pb *fsmpb.CommitBatch) (c txn.CommitBatch, err error) {
	if n := len(pb.Members); n == 0 || n > txn.MaxMembers {
		return c, fmt.Errorf("%d members, expected 1 to %d", n, txn.MaxMembers)
	}
	c = txn.CommitBatch{Participants: pb.Participants, Members: make([]txn.Member, len(pb.Members))}
	c.ID, err = idFromProto(pb.Txid)
	for _, name := range c.Participants {
		err = cmp.Or(err, checkName("participant", name))
	}
	if err = cmp.Or(err, atMostBranches(len(c.Participants), "participants")); err != nil {
		return c, err
	}
	for i, m := range pb.Members {
		id, idErr := idFromProto(m.Txid)
		results, err := resultsFromProto(m.Results)
		if err = cmp.Or(idErr, err, known(m)); err != nil {
			return c, fmt.Errorf("member %d: %w", i+1, err)
		}
		if i > 0 && !c.Members[i-1].ID.Before(id) {
			return c, errors.New("the members are not sorted by txid, or one is repeated")
		}
		c.Members[i] = txn.Member{ID: id, Results: results}
	}
	return c, nil
}
