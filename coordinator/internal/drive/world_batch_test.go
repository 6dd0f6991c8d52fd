package drive_test

// In some of the simulator's worlds, the leader runs submissions with the same participants in batches (R18). A
// prepared batch hides its members' records until it ends. Members fail at random here; package coordinator/sim has
// the passes on real data.

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/drive"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// batchEvents must all happen in a long run.
var batchEvents = []string{
	"a member commits", "a member with a key commits", "a member runs alone", "a commit is refused",
	"a commit is unclear", "an orphan is aborted", "a restore loses a commit", "an operator decides",
}

func participantsOf(branches []txn.Branch) (names []string) {
	for _, b := range branches {
		names = append(names, b.Participant)
	}
	slices.Sort(names)
	return names
}

// join queues a member for a batch.
func (l *leader) join(d *txDrive) {
	l.members = append(l.members, d)
	l.w.after(l.w.upTo(20*time.Millisecond), func() { l.startBatch(participantsOf(d.Branches())) })
}

func (l *leader) runAlone(members ...*txDrive) {
	for _, m := range members {
		if m.AwaitsBatch() {
			l.w.stats.batches["a member runs alone"]++
			first := append(participantsOf(m.Branches()), "")
			l.execute(m, m.RunAlone(first[l.w.rng.IntN(len(first))]), nil)
		}
	}
}

// startBatch prepares a batch of the queued members that have these participants.
func (l *leader) startBatch(names []string) {
	w := l.w
	var members []*txDrive
	l.members = slices.DeleteFunc(l.members, func(m *txDrive) bool {
		switch {
		case l.over() || !m.AwaitsBatch():
		case !slices.Equal(participantsOf(m.Branches()), names):
			return false
		case w.chance(100):
			l.runAlone(m)
		default:
			members = append(members, m)
		}
		return true
	})
	w.batches++
	id := txn.BatchID(max(l.clock(), w.cluster.Restored.Until.Add(time.Millisecond)), w.batches)
	if len(members) == 0 {
		return
	}
	slices.SortFunc(members, func(a, b *txDrive) int { return slices.Compare(a.id[:], b.id[:]) })
	w.names[id] = fmt.Sprint("batch", w.batches)
	d := &txDrive{Drive: drive.Policy{}.OpenBatch(id, names), id: id, members: members}
	l.drives = append(l.drives, d)
	l.prepareBatch(d)
}

func (l *leader) prepareBatch(d *txDrive) {
	w, missing := l.w, len(d.Branches())
	results := make([][]txn.BranchResult, len(d.members))
	voted := func(yes bool) {
		if missing--; missing < 0 || l.over() {
			return
		}
		if !yes {
			missing = 0
			l.execute(d, d.AbortBatch(txn.Reason{Code: txn.ReasonUnavailable}), nil)
		} else if missing == 0 {
			var cores []*drive.Drive
			for _, m := range d.members {
				cores = append(cores, m.Drive)
			}
			l.execute(d, d.CommitBatch(cores, results), nil)
		}
		if missing == 0 {
			l.runAlone(d.members...)
		}
	}
	for n, b := range d.Branches() {
		r := w.resource(b.Participant)
		var work []batchedBranch
		for i, m := range d.members {
			number := 1 + slices.IndexFunc(m.Branches(), func(b txn.Branch) bool { return b.Participant == r.name })
			result := fmt.Sprintf("%s in %s at %s", w.name(m.id), w.name(d.id), r.name)
			work = append(work, batchedBranch{branchID{m.id, number}, m.Branches()[number-1].Digest, result})
			results[i] = append(results[i], txn.BranchResult{Branch: number, Result: []byte(result)})
		}
		r.batches[branchID{d.id, n + 1}] = work
		w.send(r, txn.PrepareBranch, l.branch(r, d.id, n+1, b.Digest), func(v participants.Vote, err error) {
			w.atStep(l, "a vote arrives")
			voted(err == nil && v.Kind == txn.VoteCommit)
		})
	}
	w.after(callTimeout, func() { voted(false) })
}

// onBatchResult passes the fate of a CommitBatch to its members.
func (l *leader) onBatchResult(d *txDrive, f drive.Fate) {
	if f == drive.Unclear {
		l.w.stats.batches["a commit is unclear"]++
	}
	for _, m := range d.members {
		l.execute(m, m.OnBatchResult(f, l.view(m.id)), nil)
	}
	l.runAlone(d.members...)
}

// stepBatch returns the states that a CommitBatch changes.
func stepBatch(at txn.At, states map[txn.TxID]*txn.Transaction, c txn.CommitBatch) ([]*txn.Transaction, error) {
	var members []*txn.Transaction
	for _, m := range c.Members {
		members = append(members, states[m.ID])
	}
	batch, committed, err := txn.StepBatch(at, states[c.ID], members, c)
	if err != nil || batch == states[c.ID] {
		return nil, err
	}
	return append(committed, batch), nil
}

func (w *world) applyBatch(at txn.At, c txn.CommitBatch) (*txn.Transaction, error) {
	changed, err := stepBatch(at, w.states, c)
	if err != nil {
		w.stats.batches["a commit is refused"]++
		w.logf("entry %d: the commit of %s is refused: %v", at.Index, w.name(c.ID), err)
	}
	for _, next := range changed {
		w.change(at, w.states[next.ID], next, c)
		if next.Key() != "" {
			w.stats.batches["a member with a key commits"]++
		} else if next.ID != c.ID {
			w.stats.batches["a member commits"]++
		}
	}
	return w.states[c.ID], err
}

// countIfBatch counts an event that has happened to a batch.
func (w *world) countIfBatch(id txn.TxID, event string) {
	if id.IsBatch() {
		w.stats.batches[event]++
	}
}

// batchedBranch is a member's work inside a branch of a batch.
type batchedBranch struct {
	branchID
	digest txn.Digest
	result string
}

var errInBatch = errors.New("a prepared batch has locked the branch's record")

// inBatch reports whether a prepared batch includes a branch.
func (r *resource) inBatch(k branchID) bool {
	return slices.ContainsFunc(r.prepared, func(batch branchID) bool {
		return slices.ContainsFunc(r.batches[batch], func(m batchedBranch) bool { return m.branchID == k })
	})
}

func (r *resource) prepareBatch(k branchID, b participants.Branch) participants.Vote {
	if v, known := r.records[k].Prepare(r.fence, b); known {
		return v
	}
	for _, m := range r.batches[k] {
		if r.records[m.branchID].Status != participants.StatusUnknown || r.inBatch(m.branchID) || r.fence.Expired(m.txid) {
			return participants.No("a member has already run")
		}
	}
	r.remember(k, b.Prepared())
	r.results[k] = []string{""}
	return participants.Yes()
}

// endMembers ends the members of a branch that is no longer prepared. An abort leaves no record of them.
func (r *resource) endMembers(k branchID) {
	for _, m := range r.batches[k] {
		r.endedManually[m.branchID] = r.endedManually[m.branchID] || r.endedManually[k]
		if r.records[k].Status == participants.StatusCommitted {
			r.records[m.branchID] = participants.Record{Status: participants.StatusCommitted, Digest: m.digest}
			r.effects[m.branchID]++
			r.committedDigest[m.branchID] = m.digest
			r.results[m.branchID] = append(r.results[m.branchID], m.result)
		}
	}
}
