package txn

// This file has the part of a Drive that follows a Contention: it holds back the prepares of
// participants that are in order until those before them have voted.

// heldBack reports whether a branch's prepare must wait for the vote of another branch.
func (d *Drive) heldBack(branch int) bool {
	participant := d.branches[branch-1].Participant
	if !d.contention.Sequential(participant) {
		return false
	}
	for i := range d.branches {
		if d.contention.before(d.branches[i].Participant, participant) && !d.ballot.heard(i+1) {
			d.inOrder = true
			return true
		}
	}
	return false
}

// release asks for the prepares that were held back and need not wait any longer.
func (d *Drive) release() (calls []Work) {
	if !d.inOrder || !d.preparing() {
		return nil
	}
	for i := range d.branches {
		if !d.ballot.heard(i + 1) {
			calls = d.ask(calls, Work{PrepareBranch, i + 1})
		}
	}
	return calls
}

// HeldBack reports whether a branch's prepare is waiting for the vote of another branch now.
func (d *Drive) HeldBack(branch int) bool {
	return d.inOrder && d.preparing() && d.asked[branch-1] == 0 && !d.ballot.heard(branch)
}

// PreparedSequentially reports whether the drive has held back a prepare until another branch had voted.
func (d *Drive) PreparedSequentially() bool { return d.inOrder }

// preparing reports whether the drive is collecting votes, and may still commit.
func (d *Drive) preparing() bool {
	return !d.stopped && !d.proposing && !d.Decided() && d.ballot.abort.Code == ReasonNone && len(d.ballot.votes) == len(d.branches)
}

// outstanding reports whether a branch has been asked to prepare and has not voted.
func (d *Drive) outstanding(branch int) bool {
	return d.asked[branch-1] == PrepareBranch && !d.ballot.heard(branch)
}

// holds reports whether a branch is prepared, and so keeps its locks until the decision.
func (d *Drive) holds(branch int) bool {
	return d.branches[branch-1].Mode != Deferred && d.ballot.votes[branch-1] == VoteCommit
}

// held lists the participants at which a transaction that is collecting votes is prepared.
func (d *Drive) held() (participants []string) {
	if !d.preparing() {
		return nil
	}
	for i := range d.branches {
		if d.holds(i + 1) {
			participants = append(participants, d.branches[i].Participant)
		}
	}
	return participants
}

// mayHoldLocks reports whether a branch at a participant may have started and has not ended.
func (d *Drive) mayHoldLocks(participant string) bool {
	for i, b := range d.branches {
		if b.Participant == participant {
			return d.heard[i] == ReceiptNone && (b.External || d.asked[i] != 0)
		}
	}
	return false
}
