package txn

import "slices"

// At is the context in which a log entry is applied: the cluster state after its header, and its index.
type At struct {
	Cluster
	Index uint64
}

func (at At) stamp() Stamp { return Stamp{Index: at.Index, Epoch: at.Epoch, At: at.Now} }

// Step applies a command to a transaction. t is nil if the transaction is unknown. Step returns the new state,
// which is t itself if nothing changed, and the work that has become pending.
//
// Commands are idempotent, and the first decision wins (R1): a second decision succeeds but changes nothing.
// The caller must therefore read the outcome from the returned state, never from what it proposed. An error
// means that the command was rejected and changed nothing.
//
// The caller must have checked the entry's epoch with [Cluster.Admit]. A [CommitBatch] goes to [StepBatch] instead.
func Step(at At, t *Transaction, c Command) (*Transaction, []Work, error) {
	next, err := step(at, t, c)
	if err != nil {
		return t, nil, err
	}
	return next, newWork(t, next), nil
}

func step(at At, t *Transaction, c Command) (*Transaction, error) {
	if t == nil {
		if err := at.CheckGroup(c.Transaction()); err != nil {
			return nil, err // no command may create another group's transaction
		}
	}
	if at.Halted {
		return nil, HaltedError{}
	}
	switch c := c.(type) {
	case Stage:
		return stage(at, t, c)
	case Enlist:
		return enlist(at, t, c)
	case Prepare:
		return prepare(at, t, c)
	case Label:
		return label(t, c)
	case RecordVote:
		return recordVote(at, t, c)
	case SaveRecord:
		return saveRecord(at, t, c)
	case Decide:
		return decide(at, t, c)
	case Presume:
		return presume(at, t, c)
	case Arbitrate:
		return arbitrate(at, t, c)
	case Adopt:
		return adopt(at, t, c)
	case AbortHeld:
		return abortHeld(at, t)
	case Acknowledge:
		return acknowledge(at, t, c)
	case ReportLoss:
		return reportLoss(t, c)
	case Resolve:
		return resolve(at, t, c)
	case Resend:
		return resend(t, c)
	default:
		panic("txn: unknown command") // the decoder rejects anything else
	}
}

func stage(at At, t *Transaction, c Stage) (*Transaction, error) {
	fingerprint := ContentFingerprint(c.Interactive, c.Branches)
	if t != nil {
		if t.Tombstone() || t.Fingerprint == fingerprint && !t.Owner.Foreign(c.Owner) && (c.Key == "" || c.Key == t.Key() && c.Owner == t.Owner) {
			return t, nil
		}
		return nil, ErrContentMismatch
	}
	if err := at.CheckID(c.ID); err != nil {
		return nil, err
	}
	if c.Key != "" && (CheckKey(c.Key) != nil || !matchesKey(c.ID, c.Owner, c.Key)) {
		return nil, ErrInvalidKey
	}
	t = &Transaction{
		ID:          c.ID,
		State:       Active,
		Interactive: c.Interactive,
		Fingerprint: fingerprint,
		Timeout:     c.Timeout,
		Owner:       c.Owner,
		Staged:      at.stamp(),
	}
	t.setExtra(Extra{Key: c.Key, Secret: c.Secret, Labels: c.Labels})
	switch {
	case c.Abort != Reason{}:
		t = withDecision(at, t, Aborting)
		t.Reason = c.Abort
		return finishIfDelivered(at, t), nil
	case !c.Interactive:
		t.State = Preparing
	case len(c.Branches) == 0:
		return t, nil
	case slices.ContainsFunc(c.Branches, func(b Branch) bool { return !b.External }):
		return nil, ErrSealed
	}
	if err := checkBranches(c.Branches); err != nil {
		return nil, err
	}
	t.Branches = c.Branches
	return t, nil
}

func checkBranches(branches []Branch) error {
	switch {
	case len(branches) == 0:
		return ErrEmpty
	case len(branches) > MaxBranches:
		return ErrTooManyBranches
	}
	for i, b := range branches {
		for _, earlier := range branches[:i] {
			if b.Participant == earlier.Participant && !b.Missing() {
				return ErrDuplicateBranch
			}
		}
	}
	return nil
}

func enlist(at At, t *Transaction, c Enlist) (_ *Transaction, err error) {
	switch {
	case t == nil:
		return nil, ErrUnknown
	case at.Held(t):
		return nil, ErrLost
	}
	if n := t.Branch(c.Branch.Participant); n != 0 {
		if b := t.Branches[n-1]; b.Contains(c.Branch.Digest) && b.External == c.Branch.External && b.Joined == c.Branch.Joined {
			return t, nil
		}
		if !c.Branch.Appendable {
			return nil, ErrDuplicateBranch
		}
	}
	if t.State != Active {
		return nil, ErrSealed
	}
	next := t.clone()
	if next.Branches, err = AddBranch(next.Branches, c.Branch); err != nil {
		return nil, err
	}
	return next, nil
}

func prepare(at At, t *Transaction, c Prepare) (_ *Transaction, err error) {
	switch {
	case t == nil:
		return nil, ErrUnknown
	case at.Held(t):
		return nil, ErrLost
	case t.State != Active:
		return t, nil
	}
	next := t.clone()
	next.State = Preparing
	for _, b := range c.Branches {
		if next.Branches, err = AddBranch(next.Branches, b); err != nil {
			return nil, err
		}
	}
	if err := checkBranches(next.Branches); err != nil {
		return nil, err
	}
	extra := t.extra()
	extra.Value = c.Value
	next.setExtra(extra)
	var results []BranchResult
	for _, v := range c.Votes {
		if v.Branch < 1 || v.Branch > len(next.Branches) || !next.Branches[v.Branch-1].External {
			return nil, ErrNoSuchBranch
		}
		b := &next.Branches[v.Branch-1]
		if b.Vote != VoteNone && b.Vote != v.Vote {
			return nil, ErrVotedTwice
		}
		b.Vote, b.Record = v.Vote, v.Record
		if v.Result != nil {
			results = append(results, BranchResult{Branch: v.Branch, Result: v.Result})
		}
	}
	if err := next.addResults(results); err != nil {
		return nil, err
	}
	for i, b := range next.Branches {
		if b.External && b.Vote == VoteNone {
			next.Branches[i].Vote = VoteAbort // the vote can no longer arrive
		}
	}
	if c.CommitBranches == len(next.Branches) && allVotedYes(next.Branches) {
		return decideCommit(at, next, Decide{})
	}
	return next, nil
}

// BranchesToCommit returns the value of CommitBranches with which c would commit the Active transaction t. It
// returns 0 if c would be rejected, or if a branch would not have voted yes after it.
func (c Prepare) BranchesToCommit(t *Transaction) int {
	sealed, err := prepare(At{}, t, c)
	if err != nil || !allVotedYes(sealed.Branches) {
		return 0
	}
	return len(sealed.Branches)
}

// allVotedYes reports whether the replicated votes of a sealed transaction are enough to commit it. A deferred
// branch is not prepared, and so needs no vote.
func allVotedYes(branches []Branch) bool {
	for i := range branches {
		if b := &branches[i]; b.Mode != Deferred && (b.Vote == VoteNone || b.Vote == VoteAbort) {
			return false
		}
	}
	return true
}

func recordVote(at At, t *Transaction, c RecordVote) (*Transaction, error) {
	switch {
	case t == nil:
		return nil, ErrUnknown
	case at.Held(t):
		return nil, ErrLost
	case t.State != Active:
		return t, nil
	case c.Branch < 1 || c.Branch > len(t.Branches) || !t.Branches[c.Branch-1].PreparedByLeader():
		return nil, ErrNoSuchBranch
	case t.Branches[c.Branch-1].Vote != VoteNone:
		return t, nil // the first vote stands
	}
	next := t.clone()
	next.Branches[c.Branch-1].Vote = c.Vote
	if len(c.Result) == 0 {
		return next, nil
	}
	return next, next.addResults([]BranchResult{{Branch: c.Branch, Result: c.Result}})
}

// decide is the commit point. Its entry is durable on a majority, and every node applies it identically, so
// after any crash the next leader delivers the decision. A crash before a majority has the entry may lose it.
// The next leader then prepares the transaction again or, if the Stage entry was lost too, leaves the prepared
// branches to the client's retry or the orphan scan.
func decide(at At, t *Transaction, c Decide) (*Transaction, error) {
	switch c.Decision {
	case Commit:
		return decideCommit(at, t, c)
	case Abort:
		return decideAbort(at, t, c)
	default:
		panic("txn: a decision is commit or abort") // the decoder rejects anything else
	}
}

func decideCommit(at At, t *Transaction, c Decide) (*Transaction, error) {
	switch {
	case t == nil:
		return nil, ErrUnknown
	case t.State.Decided():
		return t, nil // R1: the first decision wins
	case at.Held(t):
		return nil, ErrLost // a restore may have lost an earlier decision
	case t.State != Preparing:
		return nil, ErrNotPrepared
	case votedNo(t.Branches):
		return nil, ErrAgainstVote
	}
	next := withDecision(at, t, Committing)
	for _, n := range c.ReadOnly {
		if n < 1 || n > len(next.Branches) {
			return nil, ErrNoSuchBranch
		}
		b := &next.Branches[n-1]
		if b.Vote == VoteCommit || b.Mode == Deferred {
			return nil, ErrAgainstVote // the branch would never receive the commit
		}
		b.Vote = VoteReadOnly
	}
	if err := next.addResults(c.Results); err != nil {
		return nil, err
	}
	return finishIfDelivered(at, next), nil
}

// addResults adds branch results to t, which must be an unshared copy.
func (t *Transaction) addResults(more []BranchResult) error {
	if len(more) == 0 {
		return nil
	}
	extra := t.extra()
	extra.Results = slices.Concat(extra.Results, more)
	slices.SortStableFunc(extra.Results, func(a, b BranchResult) int { return a.Branch - b.Branch })
	t.setExtra(extra)
	return t.checkResults()
}

// votedNo reports whether any branch has a replicated no vote. The leader's ballot checks this too, but the
// state machine does not rely on it.
func votedNo(branches []Branch) bool {
	for _, b := range branches {
		if b.Vote == VoteAbort {
			return true
		}
	}
	return false
}

func decideAbort(at At, t *Transaction, c Decide) (*Transaction, error) {
	if len(c.Branches) > 0 {
		if err := checkBranches(c.Branches); err != nil {
			return nil, err
		}
	}
	switch {
	case t == nil && at.Lost(c.ID), t != nil && at.Held(t):
		return nil, ErrLost // a restore may have lost an earlier decision
	case t == nil && len(c.Branches) == 0:
		if err := at.CheckID(c.ID); err != nil {
			return nil, err // no branch can have prepared, so there is nothing to abort
		}
		fallthrough
	case t == nil:
		t = &Transaction{ID: c.ID, Staged: at.stamp()}
	case !t.Tombstone() && len(c.Branches) > 0:
		return nil, ErrContentMismatch // another submission staged this txid, and the proposer may not abort it
	case t.Tombstone() && t.Decision() == Abort && len(t.Branches) == 0 && len(c.Branches) > 0:
		return finishIfDelivered(at, adoptBranches(t, c.Branches)), nil
	case t.State.Decided():
		return t, nil // R1: the first decision wins
	}
	next := withDecision(at, t, Aborting)
	next.Reason = c.Reason
	next.Reason.Final = lastMayHaveActed(t, c.Reason)
	if t.Tombstone() {
		next = adoptBranches(next, c.Branches)
	}
	return finishIfDelivered(at, next), nil
}

// lastMayHaveActed reports whether a branch that is prepared last may have taken effect before an abort. Its
// driver saves a record before it sends the prepare, and sends nothing once the transaction is decided. A
// retryable no vote is the driver's guarantee that the prepare had no effect.
func lastMayHaveActed(t *Transaction, why Reason) bool {
	for i, b := range t.Branches {
		rejected := why.Code == ReasonVote && why.Retry && why.Branch == i+1
		if b.Last && b.Record != "" && !rejected {
			return true
		}
	}
	return false
}

// adoptBranches adds to an aborted tombstone the branches whose prepares were sent, so that they receive the
// abort.
func adoptBranches(t *Transaction, branches []Branch) *Transaction {
	next := t.clone()
	next.State = Aborting
	next.Finished = Stamp{}
	next.Branches = append([]Branch(nil), branches...)
	skipDeferred(next)
	dropPayloads(next)
	return next
}

func presume(at At, t *Transaction, c Presume) (*Transaction, error) {
	if t != nil {
		return t, nil
	}
	return decideAbort(at, nil, Decide{ID: c.ID, Decision: Abort, Reason: Reason{Code: ReasonPresumed}})
}

func acknowledge(at At, t *Transaction, c Acknowledge) (*Transaction, error) {
	switch {
	case t == nil:
		return nil, ErrUnknown
	case !t.State.Decided():
		return nil, ErrUndecided
	}
	next := t.clone()
	changed := false
	for _, r := range c.Receipts {
		if r.Branch < 1 || r.Branch > len(next.Branches) {
			return nil, ErrNoSuchBranch
		}
		if b := &next.Branches[r.Branch-1]; b.Owed() && r.Receipt != ReceiptNone {
			b.Receipt = normalizeReceipt(next.Decision(), r.Receipt)
			b.Unconfirmed = r.Receipt == Unconfirmed && next.Decision() == Commit
			changed = true
		}
	}
	if !changed {
		return t, nil
	}
	return finishIfDelivered(at, next), nil
}

// resolve ends delivery to a branch, or marks its damage as handled. It rejects a branch that has applied the
// decision or had nothing to apply.
func resolve(at At, t *Transaction, c Resolve) (*Transaction, error) {
	switch {
	case t == nil:
		return nil, ErrUnknown
	case !t.State.Decided():
		return nil, ErrUndecided
	case c.Branch < 1 || c.Branch > len(t.Branches):
		return nil, ErrNoSuchBranch
	}
	b := t.Branches[c.Branch-1]
	switch {
	case b.Resolved == c.As:
		return t, nil
	case b.Resolved != Undecided:
		return nil, ErrResolved
	case !b.Owed() && !b.Receipt.Heuristic():
		return nil, ErrSettled
	}
	next := t.clone()
	next.Branches[c.Branch-1].Resolved = c.As
	if t.State.Finished() {
		dropPayloads(next)
		return next, nil
	}
	return finishIfDelivered(at, next), nil
}

// normalizeReceipt turns a receipt that agrees with the decision into Done, because it is not damage.
func normalizeReceipt(d Decision, r Receipt) Receipt {
	if r == Unconfirmed || r == HeuristicCommit && d == Commit || r == HeuristicAbort && d == Abort {
		return Done
	}
	return r
}

// withDecision returns a copy of t in the decided state s, without the payloads that only phase one needs.
func withDecision(at At, t *Transaction, s State) *Transaction {
	next := t.clone()
	next.State = s
	next.Decided = at.stamp()
	if s == Aborting {
		next.dropResults()
		skipDeferred(next)
	}
	dropPayloads(next)
	return next
}

// skipDeferred excludes deferred branches from the delivery of an abort, because they were never contacted.
func skipDeferred(t *Transaction) {
	for i := range t.Branches {
		if b := &t.Branches[i]; b.Mode == Deferred {
			b.Vote = VoteReadOnly
		}
	}
}

// dropPayloads drops the payloads and records that phase two does not need.
func dropPayloads(t *Transaction) {
	for i := range t.Branches {
		b := &t.Branches[i]
		if !b.keepsPayload() {
			b.Payload, b.Trace = nil, ""
		}
		if !b.keepsRecord() {
			b.Record = ""
		}
	}
}

// finishIfDelivered finishes a decided transaction once no branch awaits delivery. It modifies next, which must
// be an unshared copy.
func finishIfDelivered(at At, next *Transaction) *Transaction {
	dropPayloads(next)
	for _, b := range next.Branches {
		if b.Owed() {
			return next
		}
	}
	switch next.State {
	case Committing:
		next.State = Committed
	case Aborting:
		next.State = Aborted
	}
	next.Finished = at.stamp()
	return next
}
