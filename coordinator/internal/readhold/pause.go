package readhold

import (
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// settleTime is how long the paused participants must be idle before the dump starts. A block that has just
// started from a template needs a moment to tell the leader.
const settleTime = 25 * time.Millisecond

var errNotChecked = errors.New("the server had not been checked for prepared branches yet")

// Transaction is what a pause needs to know about an unfinished transaction.
type Transaction struct {
	ID       txn.TxID
	Branches []txn.Branch
	Decided  bool
	Unsealed bool // it is interactive and undecided, and its client has not asked to commit it
}

// Activity describes the work in progress at a participant.
type Activity struct {
	// Transactions yields those that are undecided, or whose decision the participant has not acknowledged.
	Transactions iter.Seq[Transaction]
	// Preparing is set if a prepare is in flight. Its transaction may have ended already.
	Preparing bool
}

// Pause keeps new branches from being prepared at some participants. The caller limits its duration.
//
// A new transaction waits with all of its prepares. If it took locks in its other databases, it could block
// an older transaction that the pause is waiting for. Older transactions continue until the participants
// are idle. The pause is then closed, and their prepares at these participants wait too.
type Pause struct {
	participants []string
	older        map[txn.TxID]bool
	closed       bool
	ended        bool

	idleSince time.Time
	obstacle  error
}

// NewPause begins a pause. undecided lists the transactions that are undecided at this moment.
func NewPause(participants []string, undecided []txn.TxID, now time.Time) *Pause {
	p := &Pause{participants: participants, older: map[txn.TxID]bool{}, idleSince: now, obstacle: errNotChecked}
	for _, id := range undecided {
		p.older[id] = true
	}
	return p
}

// Covers reports whether a participant is one of those that are paused.
func (p *Pause) Covers(participant string) bool {
	return slices.Contains(p.participants, participant)
}

// HasExternal reports whether an application runs one of the branches at a paused participant.
func (p *Pause) HasExternal(branches []txn.Branch) bool {
	return slices.ContainsFunc(branches, func(b txn.Branch) bool { return b.External && p.Covers(b.Participant) })
}

// Delays reports whether a transaction must wait before it starts a branch at a participant.
func (p *Pause) Delays(tx Transaction, participant string) bool {
	if p.ended || tx.Decided {
		return false
	}
	if p.HasExternal(tx.Branches) { // An application's branch is running, and should end soon.
		return false
	}
	if p.older[tx.ID] {
		return p.closed && p.Covers(participant)
	}
	return p.Covers(participant) || slices.ContainsFunc(tx.Branches, func(b txn.Branch) bool { return p.Covers(b.Participant) })
}

// Poll closes the pause if its participants are idle. It reports whether they have been idle for long enough
// that the caller should ask their server for prepared branches.
func (p *Pause) Poll(activity func(participant string) Activity, now time.Time) (askServer bool) {
	for _, name := range p.participants {
		if err := p.checkIdle(name, activity(name)); err != nil {
			p.Busy(err, now)
			return false
		}
	}
	p.closed = true
	return now.Sub(p.idleSince) >= settleTime
}

// Busy reports that a branch is still in progress, such as one that only the server knows of.
func (p *Pause) Busy(why error, now time.Time) { p.obstacle, p.idleSince = why, now }

// Obstacle returns the latest reason why the dump could not start. It is never nil.
func (p *Pause) Obstacle() error { return p.obstacle }

// End lets the writers continue.
func (p *Pause) End() { p.ended, p.older = true, nil }

// Ended reports whether End has been called.
func (p *Pause) Ended() bool { return p.ended }

// checkIdle returns an error if a branch may be in progress at a participant.
func (p *Pause) checkIdle(participant string, a Activity) error {
	for tx := range a.Transactions {
		if !p.Delays(tx, participant) && tx.inProgressAt(participant) {
			return fmt.Errorf("transaction %s was still in progress at %q", tx.ID, participant)
		}
	}
	if a.Preparing {
		return fmt.Errorf("a prepare was still in progress at %q", participant)
	}
	return nil
}

// inProgressAt reports whether a branch at the participant is prepared, or may be without another request
// from a client.
func (tx Transaction) inProgressAt(participant string) bool {
	return slices.ContainsFunc(tx.Branches, func(b txn.Branch) bool {
		return b.Participant == participant && (!tx.Unsealed || b.External || b.Vote == txn.VoteCommit)
	})
}
