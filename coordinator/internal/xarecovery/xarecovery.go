// Package xarecovery finishes the branches at XA participants, which the leader cannot call.
//
// Every instance of the application regularly reports the branches that the resource has prepared. The leader responds
// with their decisions, and turns the instance's acknowledgements into receipts. These calls replace both the
// deliveries and the orphan scan. The reports are kept in memory only, because the instances repeat them to a new
// leader. DESIGN.md has the invariants.
package xarecovery

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/commitcheck"
	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// Term is what XA recovery needs from the term, in which a branch at an XA participant has a delivery that is never sent.
type Term interface {
	// Propose logs a command, and returns the transaction's state once it is applied.
	Propose(ctx context.Context, c txn.Command) (*txn.Transaction, error)
	// Horizon returns the cluster's horizon, or the time of the participant's oldest unfinished txid if that is earlier.
	Horizon(participant string) txn.Time
	// Stalled returns up to limit of the transactions after a txid whose delivery to the participant is stalled, in order.
	Stalled(participant string, after txn.TxID, limit int) []txn.TxID
	// Progress describes a transaction. The error says why the log has no outcome for it.
	Progress(participant string, id txn.TxID) (Progress, error)
	// AwaitDecision returns a transaction's state once the term has seen its decision.
	AwaitDecision(ctx context.Context, id txn.TxID) (*txn.Transaction, error)
	// Attempted records that an instance was given a delivery.
	Attempted(participant string, id txn.TxID)
	// Stall records why a delivery has not been made. failed means that this was the result of an attempt.
	Stall(participant string, id txn.TxID, why string, failed bool)
	// Acknowledge ends a delivery with a receipt, or with damage if that is set. It returns a replicated state in which
	// the branch is no longer owed. taken is false if the delivery had already ended.
	Acknowledge(ctx context.Context, participant string, id txn.TxID, receipt txn.Receipt, damage *participants.Heuristic) (tx *txn.Transaction, taken bool, err error)
}

// Progress is how far the term has come with a transaction.
type Progress struct {
	Transaction *txn.Transaction // nil while it is undecided
	Owed        bool             // the participant has yet to acknowledge the decision
	Uncommitted []string         // the participants at which a prepared branch of a commit is not known to have committed
}

// API has the calls that package coordinator offers for this job. It returns the job of the current term, or nil on a
// follower.
type API func() *Job

// Job has the reports that one term has received. It is safe for concurrent use.
type Job struct {
	// set once by New
	*leader.Env
	leader.OnRequest
	term    Term
	commits *commitcheck.Job

	// mu is held during calls to the term, so that two scans cannot get the same branch. The term must therefore not
	// hold its lock while it calls the job.
	mu        sync.Mutex
	resources map[string]*resource // by participant; guarded by mu
}

// resource is what the reports have shown of one participant.
type resource struct {
	Tracker
	orphans Orphans
}

// Orphans are the prepared branches that a scan has found and no delivery accounts for.
type Orphans struct {
	At      time.Time           // zero before the first scan
	Left    map[txn.TxID]string // those that need an operator, with the reason; must not be modified
	Unknown int                 // those whose abort is being presumed
}

// New returns the job of a term.
func New(env *leader.Env, term Term, commits *commitcheck.Job) *Job {
	return &Job{Env: env, term: term, commits: commits, resources: map[string]*resource{}}
}

// Forget implements leader.Job. It cannot wait for mu, because the term holds its lock.
func (j *Job) Forget(participant string) {
	j.Go(func() {
		j.mu.Lock()
		defer j.mu.Unlock()
		delete(j.resources, participant)
	})
}

// Grace returns how long an instance has to finish a branch before another one gets it. It takes no lock.
func (j *Job) Grace() time.Duration { return 2 * j.OrphanGrace }

// resource returns a participant's state. mu is held.
func (j *Job) resource(participant string) *resource {
	if j.resources[participant] == nil {
		j.resources[participant] = &resource{Tracker: Tracker{Grace: j.Grace()}}
	}
	return j.resources[participant]
}

// checkParticipant returns an error unless an application may report on a participant.
func (j *Job) checkParticipant(participant string) error {
	switch r, ok := j.View.Participant(participant); {
	case j.Halted:
		return j.HaltedError()
	case !ok:
		return fmt.Errorf("%w %q", leader.ErrUnknownParticipant, participant)
	case !j.IsXA(participant):
		return fmt.Errorf("%w: %q has the driver %s, but an XA resource needs a participant with the driver xa", leader.ErrInvalid, participant, r.Driver)
	}
	return nil
}

// Retry lets the next scan have a branch, even if another instance was just given it.
func (j *Job) Retry(participant string, id txn.TxID) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if r := j.resources[participant]; r != nil {
		r.Forget(id)
	}
}

// Orphans returns the result of a participant's last successful scan.
func (j *Job) Orphans(participant string) Orphans {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.resource(participant).orphans
}

// Unattended returns an error if no instance is scanning an XA participant, and the time of the last scan.
func (j *Job) Unattended(participant string) (since time.Time, err error) {
	if !j.IsXA(participant) || time.Since(j.Began) < j.Grace() {
		return since, nil
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	r := j.resource(participant)
	return r.Scanned, r.Check(time.Now())
}
