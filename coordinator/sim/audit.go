package sim

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/coordinator/linearizability"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// finish repairs all faults and waits until every transaction has finished.
func (w *World) finish() {
	w.log("end of run: all faults are repaired")
	w.repairAll()
	w.clients.Wait()
	w.sleep(maxMessageDelay)
	if !w.await(finishTimeout, func() bool { return w.leader() != nil }) {
		w.violation("there is no leader")
		return
	}
	w.reconcileMembers()
	if w.plan.Databases {
		w.settleDatabases()
	}
	if w.plan.Batches {
		w.settleBank()
	}
	w.settleXA()
	w.readAfterRepair()
	finished := func() bool {
		w.abortSuspectedCopies()
		return w.allFinished()
	}
	if !w.await(finishTimeout, finished) {
		w.violation("not finished after %s: %s", finishTimeout, w.unfinished())
	}
}

var suspectedCopy = regexp.MustCompile(`another copy of the cluster may have prepared it \(if there is none, run decree tx abort (\S+)\)`)

// abortSuspectedCopies is an operator who knows that the cluster has no copy, and follows the advice of decree status.
// If no request follows a full restart, the leader does not end an orphan whose txid is later than that restart (R19).
// A client whose clock is ahead can leave one.
func (w *World) abortSuspectedCopies() {
	leader := w.leader()
	if leader == nil {
		return
	}
	for _, load := range leader.node.Coordinator.Loads() {
		if advice := suspectedCopy.FindStringSubmatch(load.LeftExample); advice != nil {
			id, err := txn.ParseTxID(advice[1])
			if err != nil {
				w.violation("status advises to abort %q: %v", advice[1], err)
				return
			}
			w.log("an operator aborts %s, which another copy may have prepared", id)
			w.runAdminCall(func(ctx context.Context) {
				leader.node.Coordinator.Abort(ctx, id, "the cluster has no copy", coordinator.WaitDecision)
			})
			w.sleep(shortWait)
		}
	}
}

// reconcileMembers settles membership changes whose outcome was unknown. It stops the nodes that are not in the
// leader's configuration, and removes from the configuration those that gave up joining.
func (w *World) reconcileMembers() {
	w.repairAll()
	w.sleep(time.Second) // lets removed nodes exit
	leader := w.leader()
	if leader == nil {
		return
	}
	in := map[string]bool{}
	for _, m := range leader.node.Cluster.Status().Members {
		in[m.ID] = true
	}
	for _, m := range w.all() {
		if !in[m.id] {
			w.log("%s never became a member", m.id)
			if proc := w.processOf(m); proc != nil {
				w.crash(proc)
			}
			w.dropMember(m)
		}
		delete(in, m.id)
	}
	ctx, cancel := context.WithTimeout(context.Background(), leaderTimeout)
	defer cancel()
	for id := range in {
		w.log("%s gave up joining but is a member; removing it", id)
		leader.node.Cluster.RemoveNode(ctx, id)
	}
}

// allFinished reports whether all transactions have finished, no branch is prepared and every node has caught
// up.
func (w *World) allFinished() bool {
	leader := w.leader()
	if leader == nil || leader.node.Machine.Stats().Unfinished > 0 {
		return false
	}
	for _, f := range w.fakes {
		if f.Held() > 0 {
			return false
		}
	}
	for _, proc := range w.running() {
		if proc.node.Machine.AppliedIndex() != leader.node.Machine.AppliedIndex() {
			return false
		}
	}
	return true
}

func (w *World) unfinished() string {
	s := ""
	for _, proc := range w.running() {
		s += fmt.Sprintf("%s has applied %d, %+v; ", proc.member.id, proc.node.Machine.AppliedIndex(), proc.node.Machine.Stats())
	}
	for name, f := range w.fakes {
		s += fmt.Sprintf("%s holds %d; ", name, f.Held())
	}
	return s
}

// auditClient is the client number under which the audit records its observations in the history.
const auditClient = 0

// audit checks that all nodes and participants agree on every transaction, and that the history is
// linearizable.
func (w *World) audit() {
	procs := w.running()
	if len(procs) == 0 {
		w.violation("no node is running")
		return
	}
	for id, contents := range w.contents {
		tx := w.compareNodes(id, procs)
		w.auditTransaction(id, contents, tx)
	}
	for _, req := range w.keyedRequests {
		w.auditKeyedRequest(req, procs)
	}
	w.auditReads(procs[0])
	w.auditXA(procs)
	if w.plan.Batches {
		w.auditBank(procs)
	}
	for _, name := range participantNames {
		f := w.fakes[name]
		for _, v := range f.Violations() {
			w.violation("a call to %s violated the participant contract: %s", name, v)
		}
		w.LockTimeouts += f.LockTimeouts()
		if waits := f.Waiting(); len(waits) > 0 {
			w.violation("%d prepares still wait for locks at %s", len(waits), name)
		}
		if n := f.Held(); n > 0 {
			w.violation("%s still holds %d branches prepared", name, n)
		}
	}
	ops := refusedAsAborts(w.recorder.Ops())
	for _, v := range linearizability.Check(ops) {
		w.violation("%v", v)
	}
	w.Histories, w.Orders, w.Calls = len(w.contents), len(w.keyedRequests), len(ops)
	w.InOrder = int(w.sequential.Load())
}

// compareNodes checks that all nodes have the same record of a transaction and returns it, or nil if it is
// unknown.
func (w *World) compareNodes(id txn.TxID, procs []*process) (tx *txn.Transaction) {
	for i, proc := range procs {
		mine, known := proc.node.Machine.Transaction(id)
		if known && mine.State.Decided() {
			w.recordDecision(mine, proc.member.id)
		}
		if i == 0 {
			tx = mine
			continue
		}
		if (mine == nil) != (tx == nil) || mine != nil && (mine.State != tx.State || mine.Decided != tx.Decided || mine.Fingerprint != tx.Fingerprint || !sameResults(mine, tx)) {
			w.violation("%s records %s as %v, but %s records it as %v", procs[0].member.id, id, describe(tx), proc.member.id, describe(mine))
		}
	}
	return tx
}

func sameResults(a, b *txn.Transaction) bool {
	return slices.EqualFunc(a.Results(), b.Results(), func(a, b txn.BranchResult) bool { return a.Branch == b.Branch && bytes.Equal(a.Result, b.Result) })
}

// recordDecision adds an observed decision to the history. For a keyed request, only a run that cannot be
// followed by another one counts as the decision.
func (w *World) recordDecision(tx *txn.Transaction, where string) {
	switch {
	case tx.Key() == "":
		w.recorder.Found(auditClient, tx.ID.String(), answer(tx.Decision()), where)
	case tx.NextRun(tx.Fingerprint) != nil:
		w.recorder.Found(auditClient, (&keyedRequest{owner: tx.Owner, key: tx.Key()}).String(), answer(tx.Decision()), where)
	}
}

func describe(tx *txn.Transaction) string {
	if tx == nil {
		return "nothing"
	}
	return fmt.Sprintf("%s, decided at %+v, %s", tx.State, tx.Decided, tx.Reason)
}

func (w *World) auditTransaction(id txn.TxID, contents []content, tx *txn.Transaction) {
	switch {
	case tx == nil:
		w.Never++
	case !tx.State.Finished():
		w.violation("%s is %s at the end", id, tx.State)
	case tx.Decision() == txn.Commit:
		w.Committed++
		w.countBlock(tx)
		if w.neverSealed[id] {
			w.violation("%s is committed, but no client requested the commit", id)
		}
	default:
		w.Aborted++
		w.auditAbort(tx)
	}
	for _, c := range contents {
		ran := tx != nil && tx.Decision() == txn.Commit && tx.Fingerprint == c.fingerprint() && sameBranches(tx, c)
		for i, b := range c.branches {
			w.auditBranch(id, i+1, b, ran, tx)
		}
	}
	if tx != nil && tx.Decision() == txn.Commit && !w.submitted(contents, tx) {
		w.violation("%s is committed with content that no client submitted", id)
	}
}

func (w *World) submitted(contents []content, tx *txn.Transaction) bool {
	for _, c := range contents {
		if tx.Fingerprint == c.fingerprint() && sameBranches(tx, c) {
			return true
		}
	}
	return false
}

// sameBranches reports whether a transaction has the branches of c. The fingerprint of an interactive
// transaction does not cover them.
func sameBranches(tx *txn.Transaction, c content) bool {
	if len(tx.Branches) != len(c.branches) {
		return false
	}
	for i, b := range tx.Branches {
		if b.Digest != c.branches[i].Digest {
			return false
		}
	}
	return true
}

// auditBranch checks a participant's state against the decision. A branch must have taken effect once if its
// content committed and it was not read-only, and never otherwise.
func (w *World) auditBranch(id txn.TxID, number int, b txn.Branch, ran bool, tx *txn.Transaction) {
	branch := w.branch(id, number)
	f := w.fakes[b.Participant]
	state, effects := f.State(branch), f.Effects(branch)
	payload, took := w.effects[effect{b.Participant, id, number}]
	want := 0
	if ran && tx.Branches[number-1].Vote != txn.VoteReadOnly {
		want = 1
	}
	own := tx != nil && tx.Branch(b.Participant) == number && !ran // different content ran under this branch name
	switch {
	case own && tx.Decision() == txn.Commit:
		return
	case effects != want:
		w.violation("%s took effect %d times at %s, expected %d: %v, participant state %s", branch.Name(), effects, b.Participant, want, describe(tx), state)
	case want == 1 && state != participants.StatusCommitted, want == 0 && state == participants.StatusCommitted, state == participants.StatusPrepared:
		w.violation("%s is %s at %s: %v", branch.Name(), state, b.Participant, describe(tx))
	case want == 1 && payload != string(b.Payload), want == 0 && took:
		w.violation("%s applied %q at %s, but its payload is %q", branch.Name(), payload, b.Participant, b.Payload)
	}
	if state == participants.StatusCommitted && (tx == nil || tx.Key() == "") {
		w.recorder.Found(auditClient, id.String(), linearizability.Committed, b.Participant)
	}
}

// stopAll stops all nodes and participants, and advances virtual time until their goroutines have exited.
func (w *World) stopAll() {
	for _, proc := range w.running() {
		w.crash(proc)
	}
	w.exits.Wait()
	for _, f := range w.fakes {
		f.Close()
	}
	time.Sleep(goroutineTimeout)
}

// Save writes the world's event log, its history and the linearizability violations to dir.
func (w *World) Save(dir, replay string) error {
	ops := refusedAsAborts(w.recorder.Ops())
	if err := linearizability.Save(dir, replay, ops, linearizability.Check(ops)); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, "story.txt"), []byte(w.Story()), 0o644)
}
