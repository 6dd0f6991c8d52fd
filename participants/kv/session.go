package kv

import (
	"bytes"

	"go.etcd.io/bbolt"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

const (
	// maxPrepared limits the prepared branches in a file, and therefore the locks in memory and the
	// result of Recover. It is far more than a coordinator has in flight. At the limit, Prepare
	// votes no.
	maxPrepared = 16384
	// maxExpiredPerCall is the maximum number of expired outcomes that one call deletes. It is more
	// than a call adds, so the backlog shrinks, and small enough not to delay the call noticeably.
	maxExpiredPerCall = 16
)

// session is one bbolt transaction, which the calls of one batch share.
type session struct {
	store   *Store
	data    *bbolt.Bucket
	staged  *bbolt.Bucket
	ended   *bbolt.Bucket
	meta    *bbolt.Bucket
	dirty   bool  // something was written
	failure error // set if the transaction must not be committed
}

func newSession(s *Store, tx *bbolt.Tx) *session {
	return &session{
		store:  s,
		data:   tx.Bucket(dataBucket),
		staged: tx.Bucket(stagedBucket),
		ended:  tx.Bucket(outcomeBucket),
		meta:   tx.Bucket(metaBucket),
	}
}

// fail marks the transaction as broken, so that the partial writes of a failed call are not
// committed with the rest of the batch.
func (s *session) fail(err error) error {
	s.failure = err
	return err
}

func (s *session) put(b *bbolt.Bucket, key []byte, row any) error {
	s.dirty = true
	if err := put(b, key, row); err != nil {
		return s.fail(err)
	}
	return nil
}

func (s *session) remove(b *bbolt.Bucket, key []byte) error {
	s.dirty = true
	if err := b.Delete(key); err != nil {
		return s.fail(err)
	}
	return nil
}

// admit checks b against its cluster's fence, and raises the fence.
func (s *session) admit(b participants.Branch) (participants.Fence, error) {
	key := fenceKey(b.Cluster)
	row, known, err := get[fenceRow](s.meta, key)
	if err != nil {
		return participants.Fence{}, err
	}
	before := participants.Fence(row)
	fence, err := before.Admit(b)
	if err != nil {
		return fence, err
	}
	if fence != before || !known {
		if err := s.put(s.meta, key, fenceRow(fence)); err != nil {
			return fence, err
		}
	}
	return fence, s.dropExpired(b.Cluster, fence)
}

// dropExpired deletes some of the outcomes that are older than the horizon. Prepared branches are
// never deleted, and keep waiting for their decision (R7, R10).
func (s *session) dropExpired(cluster string, fence participants.Fence) error {
	prefix := clusterPrefix(cluster)
	var past [][]byte
	c := s.ended.Cursor()
	for key, _ := c.Seek(prefix); key != nil && bytes.HasPrefix(key, prefix) && len(past) < maxExpiredPerCall; key, _ = c.Next() {
		b, err := parseBranchKey(key)
		if err != nil {
			return err
		}
		if !fence.Expired(b.TxID) {
			break
		}
		past = append(past, bytes.Clone(key)) // Deleting here would move the cursor.
	}
	for _, key := range past {
		if err := s.remove(s.ended, key); err != nil {
			return err
		}
	}
	return nil
}

// load returns a branch's record and its staged changes.
func (s *session) load(b participants.Branch) (participants.Record, stage, error) {
	key := branchKey(b)
	staged, ok, err := get[stage](s.staged, key)
	if err != nil {
		return participants.Record{}, stage{}, err
	}
	if ok {
		r := participants.Record{Status: participants.StatusPrepared, Result: staged.Result}
		copy(r.Digest[:], staged.Digest)
		return r, staged, nil
	}
	ended, ok, err := get[outcome](s.ended, key)
	if err != nil {
		return participants.Record{}, stage{}, err
	}
	if !ok {
		return participants.Record{}, stage{}, nil
	}
	return ended.record(), stage{}, nil
}

// saveOutcome writes the outcome of a branch.
func (s *session) saveOutcome(b participants.Branch, r participants.Record) error {
	row := outcome{Committed: r.Status == participants.StatusCommitted, Reason: r.Reason, Retry: r.Retry}
	if row.Committed {
		row.Digest = r.Digest[:]
	}
	return s.put(s.ended, branchKey(b), row)
}

// prepare votes on a branch. ops and malformed are the results of parsing its payload.
func (s *session) prepare(b participants.Branch, ops []op, malformed error) (participants.Vote, error) {
	fence, err := s.admit(b)
	if err != nil {
		return participants.Vote{}, err
	}
	r, _, err := s.load(b)
	if err != nil {
		return participants.Vote{}, err
	}
	if vote, known := r.Prepare(fence, b); known {
		return vote, nil
	}
	next, vote := s.assess(b.TxID, ops, malformed)
	switch vote.Kind {
	case txn.VoteAbort:
		return vote, s.saveOutcome(b, participants.Refused(vote))
	case txn.VoteReadOnly:
		return vote, nil
	}
	next.Digest = b.Digest[:]
	if err := s.put(s.staged, branchKey(b), next); err != nil {
		return participants.Vote{}, err
	}
	if err := s.store.hold(holderOf(b), next); err != nil {
		return participants.Vote{}, s.fail(err)
	}
	return vote, nil
}

// assess computes the changes and the vote of a new branch. A branch with a result holds its read
// locks until the decision, so that the result stays true and can be returned again after a crash.
func (s *session) assess(id txn.TxID, ops []op, malformed error) (stage, participants.Vote) {
	if malformed != nil {
		return stage{}, participants.No("%v", malformed)
	}
	if no := s.store.locks.refuse(ops, id); no.Kind != txn.VoteNone {
		return stage{}, no
	}
	next, err := evaluate(ops, func(key string) (string, bool) {
		v := s.data.Get([]byte(key))
		return string(v), v != nil
	})
	switch {
	case err != nil:
		return stage{}, participants.No("%v", err)
	case len(next.Changes) == 0 && next.Result == "":
		return stage{}, participants.ReadOnly()
	case s.store.prepared >= maxPrepared:
		return stage{}, participants.Conflict("the store has reached its limit of %d prepared branches", maxPrepared)
	default:
		return next, participants.Yes().With(next.Result)
	}
}

// decision is participants.Record.Commit or participants.Record.Abort.
type decision func(participants.Record, participants.Fence, participants.Branch) (participants.Record, error)

// end commits or aborts a branch.
func (s *session) end(b participants.Branch, decide decision) error {
	fence, err := s.admit(b)
	if err != nil {
		return err
	}
	before, staged, err := s.load(b)
	if err != nil {
		return err
	}
	after, verdict := decide(before, fence, b)
	if after.Status == before.Status {
		return verdict
	}
	if before.Status == participants.StatusPrepared {
		if err := s.release(b, staged, after.Status == participants.StatusCommitted); err != nil {
			return err
		}
	}
	if err := s.saveOutcome(b, after); err != nil {
		return err
	}
	return verdict
}

// release removes a branch's staged row and its locks. It first applies the changes if the branch
// is committed.
func (s *session) release(b participants.Branch, staged stage, committed bool) error {
	for _, c := range staged.Changes {
		if !committed {
			break
		}
		if err := s.apply(c); err != nil {
			return err
		}
	}
	s.store.unhold(holderOf(b), staged)
	return s.remove(s.staged, branchKey(b))
}

func (s *session) apply(c change) error {
	if c.Value == nil {
		return s.remove(s.data, []byte(c.Key))
	}
	s.dirty = true
	if err := s.data.Put([]byte(c.Key), []byte(*c.Value)); err != nil {
		return s.fail(err)
	}
	return nil
}
