package drive_test

// The simulator's participants and their network. Each participant durably keeps the records that package
// participants requires. Messages are lost, duplicated and delayed.

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

const clusterID = "c"

type branchID struct {
	txid   txn.TxID
	number int
}

// resource is a participant.
type resource struct {
	w               *world
	name            string
	canList         bool
	fence           participants.Fence
	records         map[branchID]participants.Record
	prepared        []branchID // sorted
	effects         map[branchID]int
	committedDigest map[branchID]txn.Digest // the content that took effect
	endedManually   map[branchID]bool
	results         map[branchID][]string // of all runs
	ranIn           map[branchID]uint64   // the epoch of the branch's latest run
	reruns          bool                  // it cannot repeat a prepared branch's result, so it reruns the branch for a new leader

	batches map[branchID][]batchedBranch // the contents of the batches that were sent to it

	reportsWaits bool
	queues       [hotRows][]branchID // by row; the first branch holds the lock
	requests     []*lockRequest      // in order of arrival
}

func newResource(w *world, name string) *resource {
	return &resource{
		w: w, name: name, canList: w.rng.IntN(4) > 0, batches: map[branchID][]batchedBranch{},
		records: map[branchID]participants.Record{}, effects: map[branchID]int{}, committedDigest: map[branchID]txn.Digest{}, endedManually: map[branchID]bool{},
		results: map[branchID][]string{}, ranIn: map[branchID]uint64{}, reruns: w.rng.IntN(4) == 0,
	}
}

func (w *world) resource(name string) *resource {
	i := slices.IndexFunc(w.resources, func(r *resource) bool { return r.name == name })
	return w.resources[i]
}

var errCut = errors.New("cut")

// send delivers a call to a participant and returns its response through back, at most once. Either may be
// lost, and the call may be delayed or duplicated.
func (w *world) send(r *resource, op txn.WorkKind, b participants.Branch, back func(participants.Vote, error)) {
	if w.chance(20) {
		return
	}
	delay := w.latency()
	if w.chanceEither(10, 200) {
		w.stats.late++
		delay = w.longDelay()
	}
	w.after(delay, func() {
		r.receive(op, b, func(vote participants.Vote, err error) {
			if !w.chance(20) {
				w.after(w.latency(), func() { back(vote, err) })
			}
		})
	})
	if w.chance(15) {
		w.after(w.longDelay(), func() { r.receive(op, b, func(participants.Vote, error) {}) })
	}
}

// handle executes a call that has arrived.
func (r *resource) handle(op txn.WorkKind, b participants.Branch) (vote participants.Vote, err error) {
	fence, err := r.fence.Admit(b)
	if err != nil {
		if b.Epoch == r.w.cluster.Epoch {
			r.w.violate("R15: %s rejects the current epoch %d, because it has seen %d", r.name, b.Epoch, r.fence.Epoch)
		}
		return vote, err
	}
	if fence.Horizon > r.fence.Horizon {
		r.forget(fence)
	}
	r.fence = fence
	k := branchID{b.TxID, b.Number}
	if r.inBatch(k) {
		return vote, errInBatch
	}
	before := r.records[k]
	switch op {
	case txn.PrepareBranch:
		vote = r.prepare(k, b)
	case txn.CommitBranch:
		var after participants.Record
		if after, err = before.Commit(fence, b); before.Status == participants.StatusPrepared {
			r.effects[k]++
			r.committedDigest[k] = before.Digest
		}
		r.remember(k, after)
	case txn.AbortBranch:
		var after participants.Record
		after, err = before.Abort(fence, b)
		r.remember(k, after)
	}
	if after := r.records[k].Status; after != before.Status {
		r.w.logf("%s: %s branch=%d %s -> %s", r.name, r.w.name(b.TxID), b.Number, before.Status, after)
	}
	if damage, ok := errors.AsType[*participants.Heuristic](err); ok && !r.endedManually[k] && !r.w.restoreExplains(k, damage) {
		r.w.violate("R9: %s reports damage for %s without manual interference: %s", r.name, r.w.name(b.TxID), damage.Detail)
	}
	return vote, err
}

// forget drops the records before the horizon, except those of prepared branches (R11).
func (r *resource) forget(f participants.Fence) {
	for k, record := range r.records {
		if f.Expired(k.txid) && record.Status != participants.StatusPrepared {
			delete(r.records, k)
		}
	}
}

// endManually ends a prepared branch as a database administrator might: it commits it, or rolls it back without
// leaving a record.
func (r *resource) endManually() {
	if len(r.prepared) == 0 {
		return
	}
	k := r.prepared[r.w.rng.IntN(len(r.prepared))]
	r.endedManually[k] = true
	record := participants.Record{}
	if r.w.rng.IntN(2) == 0 {
		record = participants.Record{Status: participants.StatusCommitted, Digest: r.records[k].Digest}
		r.effects[k]++
	}
	r.w.logf("%s: an operator ends branch=%d of %s by hand, which is %s now", r.name, k.number, r.w.name(k.txid), record.Status)
	r.set(k, record)
}

func (r *resource) prepare(k branchID, b participants.Branch) participants.Vote {
	if k.txid.IsBatch() {
		return r.prepareBatch(k, b)
	}
	v, known := r.records[k].Prepare(r.fence, b)
	switch {
	case known && v.Kind == txn.VoteCommit && r.reruns && r.records[k].Status == participants.StatusPrepared && b.Epoch > r.ranIn[k]:
		return r.run(k, b)
	case known:
		return v
	case b.Digest[0] < 16, r.w.reusesTxids && b.Digest[0] < 64: // this content is always read-only, and leaves no record
		v := participants.ReadOnly()
		v.Result = r.newResult(k, b)
		return v
	case r.w.rng.IntN(10) == 0:
		v := participants.No("there is not enough")
		if r.w.rng.IntN(2) == 0 {
			v = participants.Conflict("a row is locked")
		}
		r.remember(k, participants.Refused(v))
		return v
	default:
		return r.run(k, b)
	}
}

// run executes a branch's work and leaves it prepared.
func (r *resource) run(k branchID, b participants.Branch) participants.Vote {
	record := b.Prepared()
	record.Result = r.newResult(k, b)
	r.remember(k, record)
	r.ranIn[k] = b.Epoch
	return participants.Vote{Kind: txn.VoteCommit, Result: record.Result}
}

// newResult returns a result that is unique to this run, or "" if the content has none.
func (r *resource) newResult(k branchID, b participants.Branch) (result string) {
	if b.Digest[1]%2 == 0 {
		result = fmt.Sprintf("run %d of branch %d of %s at %s", len(r.results[k])+1, k.number, r.w.name(k.txid), r.name)
	}
	r.results[k] = append(r.results[k], result)
	return result
}

// returned reports whether a client may receive this result for a branch. It must come from the run that took
// effect or, for a read-only branch, from any run.
func (r *resource) returned(k branchID, result string, readOnly bool) bool {
	runs := r.results[k]
	if !readOnly && len(runs) > 0 {
		runs = runs[len(runs)-1:]
	}
	return slices.Contains(runs, result)
}

func (r *resource) remember(k branchID, after participants.Record) {
	if after.Status != participants.StatusUnknown {
		r.set(k, after)
	}
}

func (r *resource) set(k branchID, after participants.Record) {
	before := r.records[k]
	r.records[k] = after
	if r.w.lockTimeout > 0 {
		r.w.after(0, r.grant)
	}
	was, is := before.Status == participants.StatusPrepared, after.Status == participants.StatusPrepared
	if was == is {
		return
	}
	place, _ := slices.BinarySearchFunc(r.prepared, k, func(a, b branchID) int {
		return cmp.Or(slices.Compare(a.txid[:], b.txid[:]), cmp.Compare(a.number, b.number))
	})
	if is {
		r.prepared = slices.Insert(r.prepared, place, k)
	} else {
		r.prepared = slices.Delete(r.prepared, place, place+1)
		r.endMembers(k)
	}
}
