// Package reads serves consistent reads and dumps, whose snapshots of several databases agree (R16).
//
// One leader sends every commit, so it can make the databases agree for a moment. A read takes these steps:
//
//  1. It reserves a connection at each database, and waits for the commits that are already owed there.
//  2. It gets the applied index as its position, and the term begins a hold at each database, which delays later
//     commits. A hold covers every participant that is registered for that database.
//  3. When a database has acknowledged every commit up to the position, the read opens its snapshot there, and that
//     database's hold ends.
//  4. A barrier confirms that no other leader can have sent commits meanwhile. The read also confirms that no database
//     has lost a recent commit, and that no branch was resolved or committed outside the hold. Then the statements run.
//
// The pure package readhold makes the decisions of the first three steps. DESIGN.md has the rejected alternatives.
package reads

import (
	"context"
	"sync/atomic"

	"github.com/decree-tx/decree/coordinator/internal/drivers"
	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/coordinator/internal/readhold"
)

// Term is what reads need from the term, which alone can delay commits and prepares. The values of package readhold
// identify a wait or a pause, and belong to the term.
type Term interface {
	// AwaitBacklog waits for the commits that a database is owed now.
	AwaitBacklog(ctx context.Context, db readhold.Database) error
	// Join waits for the next round, which has a position and holds back the commits after it. After a nil error, the
	// caller must leave each of its holds.
	Join(ctx context.Context, databases []readhold.Database) (*readhold.Read, error)
	// AwaitReady waits until a hold's database has every commit up to the position.
	AwaitReady(ctx context.Context, h *readhold.Hold) error
	// Leave ends a read's use of a hold, and returns an error if the hold has expired.
	Leave(h *readhold.Hold) error

	// PauseWriters delays new branches at some participants. It returns a BusyError during another pause. Otherwise
	// the caller must call ResumeWriters exactly once.
	PauseWriters(names []string) (*readhold.Pause, error)
	// PollPause reports whether the participants have been idle for long enough to ask their server.
	PollPause(p *readhold.Pause) (askServer bool)
	// PauseObstacle returns the latest reason why they were not idle. Unless found is nil, it records that as one first.
	PauseObstacle(p *readhold.Pause, found error) error
	ResumeWriters(p *readhold.Pause)
}

// Commits is the part of commitcheck.Job that reads use. The methods are documented there.
type Commits interface {
	Recovering(participant string) bool
	Confirm(ctx context.Context, participant string) error
	MarkRepairs(ctx context.Context, participant string) (mark uint64, err error)
	RepairedSince(participant string, mark uint64) bool
}

// API has the calls that package coordinator offers for this job. It returns the job of the current term, or nil on a
// follower.
type API func() *Job

// Job serves the consistent reads and dumps of one term. It is safe for concurrent use.
type Job struct {
	// set once by New
	*leader.Env
	leader.OnRequest
	term    Term
	pool    *drivers.Pool
	commits Commits

	active atomic.Int32          // reads in progress
	latest atomic.Pointer[pause] // nil before the first
}

// New returns the job of a term.
func New(env *leader.Env, term Term, pool *drivers.Pool, commits Commits) *Job {
	return &Job{Env: env, term: term, pool: pool, commits: commits}
}
