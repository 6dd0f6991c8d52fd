package maintenance

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/commitcheck"
	"github.com/decree-tx/decree/coordinator/internal/commitcheck/rules"
	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file carries out the pause of a participant, which the log records. New work there is refused after a
// short wait. The leader connects to the participant only while a transaction is unfinished there or an operator's
// command needs it, so that maintenance meets no sessions, logins or checks of decree's. The exception is a pause that
// the leader began itself; see package commitcheck.

const (
	// drainPoll is how often Drain looks for unfinished work, and drainListPoll how often it asks a participant again.
	drainPoll     = 20 * time.Millisecond
	drainListPoll = 250 * time.Millisecond
)

// ErrNotDrained is wrapped by the error for a pause that has not seen the end of the work in progress.
var ErrNotDrained = errors.New("new work is paused, but maintenance is not safe yet")

// Resumption says what happens before a pause ends.
type Resumption int

const (
	// CheckFirst connects again, and checks a database's commits.
	CheckFirst Resumption = iota
	// SkipCheck ends the pause at once.
	SkipCheck
	// AcceptContents connects again, and gives up the commits that a database has acknowledged so far.
	AcceptContents
)

// Drain waits until some paused participants have no unfinished branch, according to both the leader and their own lists
// of prepared branches, and then closes their connections. Errors are ErrNotLeader and ErrNotDrained.
func (a API) Drain(ctx context.Context, names []string) error {
	j, ctx, done, err := leader.Enter(ctx, a())
	if err != nil {
		return err
	}
	defer done()
	release := j.pool.Connect(names...)
	if err = j.awaitDrained(ctx, names); err == nil {
		err = j.commits.EndWatching(ctx, names)
	}
	release()
	if j.Ctx.Err() != nil {
		return leader.ErrNotLeader
	}
	if err != nil {
		return fmt.Errorf("%w: %s", ErrNotDrained, err.Error())
	}
	for _, name := range names {
		j.pool.DisconnectIfIdle(name)
	}
	return nil
}

// awaitDrained returns the last obstacle if ctx ends first.
func (j *Job) awaitDrained(ctx context.Context, names []string) (obstacle error) {
	for {
		err, pause := j.checkFinished(names), drainPoll
		for _, name := range names {
			if err == nil {
				err, pause = j.checkNonePrepared(ctx, name), drainListPoll
			}
		}
		if err == nil {
			return nil
		}
		if ctx.Err() == nil || obstacle == nil {
			obstacle = err
		}
		if !async.Sleep(ctx, pause) {
			return obstacle
		}
	}
}

// checkFinished returns an error if a transaction may still call one of the participants.
func (j *Job) checkFinished(names []string) error {
	unfinished := func(id txn.TxID, name string) error {
		return fmt.Errorf("transaction %s is unfinished at %q", id, name)
	}
	for _, name := range names {
		if !j.Paused(name) {
			return fmt.Errorf("%q has been resumed", name)
		}
		switch work := j.term.Work(name); {
		case work.Unfinished && work.Deliveries.Failures > 0:
			return fmt.Errorf("%w, whose last call failed: %s", unfinished(work.Oldest, name), work.Deliveries.LastError)
		case work.Unfinished:
			return unfinished(work.Oldest, name)
		case work.Preparing:
			return fmt.Errorf("a prepare is still running at %q", name)
		}
	}
	for tx := range j.View.Open { // A branch that has just been added is in the log before its queue counts it.
		for i := range tx.Branches {
			if b := &tx.Branches[i]; slices.Contains(names, b.Participant) && (!tx.State.Decided() || b.Owed()) {
				return unfinished(tx.ID, b.Participant)
			}
		}
	}
	return nil
}

// checkNonePrepared asks a participant for its prepared branches, and ends the orphans among them.
func (j *Job) checkNonePrepared(ctx context.Context, name string) error {
	if r, _ := j.View.Participant(name); r.Mode == txn.Deferred || j.IsXA(name) {
		return nil
	}
	prepared, err := j.reconcile.ListPrepared(ctx, name)
	switch {
	case errors.Is(err, errors.ErrUnsupported):
		return nil
	case err != nil:
		return fmt.Errorf("cannot list the prepared branches of %q: %w", name, err)
	case len(prepared) == 0:
		return nil
	}
	_ = j.reconcile.Scan(ctx, name) // The next list shows what is left.
	return fmt.Errorf("a branch of transaction %s is prepared at %q", prepared[0].TxID, name)
}

// Reconnect opens new connections to some paused participants, and checks the commits of those that are databases. The
// result is nil if none is. With a newcomer, it refuses a database that a registration would refuse for another cluster's
// commits. Errors are ErrNotLeader and ErrUnverified.
func (a API) Reconnect(ctx context.Context, names []string, newcomer *participants.Newcomer) (total *rules.Verification, err error) {
	j, ctx, done, err := leader.Enter(ctx, a())
	if err != nil {
		return nil, err
	}
	defer done()
	for _, name := range names {
		j.pool.Get(name).Disconnect()
	}
	defer j.pool.Connect(names...)()
	for _, name := range names {
		if err := j.checkUsable(ctx, name, newcomer); err != nil {
			return nil, err
		}
	}
	for _, name := range names {
		if !j.commits.CanVerify(ctx, name) {
			continue
		}
		// This ends the wait for a database that was paused during a full restart. Only a halt keeps it paused.
		if err := j.reconcile.CheckComplete(ctx, name); err != nil && j.View.Cluster().Halted {
			return nil, err
		}
		_ = j.reconcile.Scan(ctx, name) // A restore may have brought branches back. The regular scan tries again.
		found, err := j.commits.Verify(ctx, name)
		if err == nil {
			err = j.commits.ResolveGivenUp(ctx, name)
		}
		if err != nil {
			return nil, err
		}
		total = cmp.Or(total, &rules.Verification{})
		total.Add(found)
	}
	return total, j.commits.EndRestore(ctx, names)
}

// checkUsable runs a participant's check, and looks for other clusters' commits unless newcomer is nil.
func (j *Job) checkUsable(ctx context.Context, name string, newcomer *participants.Newcomer) error {
	_, err := j.check(ctx, name)
	if err == nil && newcomer != nil {
		err = j.pool.Get(name).Call(ctx, func(p participants.Participant) error {
			if checker, ok := p.(participants.ClusterChecker); ok {
				if err := checker.CheckClusters(ctx, newcomer); err != nil {
					return fmt.Errorf("%w; if the database is a copy whose keys will not be retried, resume it with --accept-contents", err)
				}
			}
			return nil
		})
	}
	switch {
	case j.Ctx.Err() != nil:
		return leader.ErrNotLeader
	case err != nil:
		return unusableError{name, err.Error()}
	}
	return nil
}

// unusableError is ErrUnverified for a participant that fails its check.
type unusableError struct{ participant, problem string }

func (e unusableError) Error() string {
	return fmt.Sprintf("cannot use %s: %s", e.participant, e.problem)
}
func (unusableError) Unwrap() error { return commitcheck.ErrUnverified }

// VerifyCommits runs the full check for every name of a participant's database, and waits for it. Errors are
// ErrNotLeader, ErrUnknownParticipant, ErrInvalid for a participant that is not a database, and ErrUnverified.
func (a API) VerifyCommits(ctx context.Context, name string) (rules.Verification, error) {
	j := a()
	if j == nil || !j.commits.Enabled() {
		return rules.Verification{}, leader.ErrNotLeader
	}
	if _, ok := j.View.Participant(name); !ok {
		return rules.Verification{}, fmt.Errorf("%w %q", leader.ErrUnknownParticipant, name)
	}
	if j.Paused(name) {
		defer j.pool.Connect(append(j.commits.OtherNames(name), name)...)()
	}
	if ctx, done, err := j.Enter(ctx); err == nil {
		_ = j.commits.FollowDSN(ctx, name) // If that pauses the database, the check fails.
		done()
	}
	total, err := j.commits.Verify(ctx, name)
	if err == nil {
		err = j.reconcile.CheckComplete(ctx, name)
	}
	for _, other := range j.commits.OtherNames(name) {
		if err == nil {
			var found rules.Verification
			found, err = j.commits.Verify(ctx, other)
			total.Add(found)
		}
	}
	return total, err
}
