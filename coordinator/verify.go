package coordinator

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/commitcheck"
)

// This file lets operators run the check for lost commits and see its state. It requires Config.Databases.

// ErrUnverified is wrapped by the error for a full check of a participant's commits that has not finished.
var ErrUnverified = errors.New("cannot verify the commits")

type (
	// Verification is the result of a full check.
	Verification = commitcheck.Verification
	// CommitCheck counts the commits that were not intact.
	CommitCheck = commitcheck.CommitCheck
)

// registrationCheckTimeout bounds how long a registration waits for the full check, which then continues.
const registrationCheckTimeout = 2 * time.Second

// currentChecks returns the checks of the present term, or nil.
func (c *Coordinator) currentChecks() *commitChecks {
	if t := c.current(); t != nil {
		return t.checks
	}
	return nil
}

// CommitCheckError returns why this leader has been unable to check a participant's commits for some time, or nil.
func (c *Coordinator) CommitCheckError(name string) error {
	checks := c.currentChecks()
	if checks == nil {
		return nil
	}
	checks.t.mu.Lock()
	defer checks.t.mu.Unlock()
	if w := checks.coreOf(name); w != nil {
		return w.Err(time.Now())
	}
	return nil
}

// VerifyCommits runs the full check for every name of a participant's database, and waits for it. The cluster's
// level must allow it. Errors are ErrNotLeader, ErrUnknownParticipant, ErrInvalid for a participant that is not a
// database, and ErrUnverified.
func (c *Coordinator) VerifyCommits(ctx context.Context, name string) (Verification, error) {
	checks := c.currentChecks()
	if checks == nil {
		return Verification{}, ErrNotLeader
	}
	if checks.t.Paused(name) {
		defer checks.t.pool.Connect(append(checks.otherNames(name), name)...)()
	}
	c.FollowDSN(ctx, name) // If that pauses the database, the check fails.
	total, _, err := checks.verify(ctx, name)
	if err == nil {
		err = checks.t.checkComplete(ctx, name)
	}
	for _, other := range checks.otherNames(name) {
		if err == nil {
			var found Verification
			found, _, err = checks.verify(ctx, other)
			total.Add(found)
		}
	}
	return total, err
}

// LossWarnings waits briefly for the full check after a database was registered again, and describes the result.
func (c *Coordinator) LossWarnings(ctx context.Context, name string) (warnings []string) {
	checks := c.currentChecks()
	if checks == nil || checks.t.Paused(name) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, registrationCheckTimeout)
	defer cancel()
	found, uncheckable, err := checks.verify(ctx, name)
	if errors.Is(err, ErrUnverified) {
		return []string{err.Error()}
	}
	if err == nil && found.Lost > 0 {
		warnings = append(warnings, fmt.Sprintf("the database lacks %d of the commits that it acknowledged since %s: list them with decree tx lost-commits --participant %s",
			found.Lost, found.Oldest.Std().UTC().Format(time.RFC3339), name))
	}
	if err == nil && uncheckable > 0 {
		warnings = append(warnings, fmt.Sprintf("decree cannot check %d of the earlier commits, because the new marker table has none that old. "+
			"If this database is a copy of the previous one, it may lack them: see decree tx list --participant %s --state committed", uncheckable, name))
	}
	return warnings
}

func (c *commitChecks) verify(ctx context.Context, name string) (found Verification, uncheckable int, err error) {
	db := c.state.Database(name)
	if db.Name == "" {
		return found, 0, fmt.Errorf("%w %q", ErrUnknownParticipant, name)
	}
	if _, err = c.t.CommitStatuses(ctx, name, nil); errors.Is(err, errors.ErrUnsupported) {
		return found, 0, fmt.Errorf("%w: %q has the driver %s, and only PostgreSQL, MySQL and MariaDB can be verified", ErrInvalid, name, db.Driver)
	}
	if w := c.watch(db); w == nil {
		err = errors.New("decree has not used its database yet; run decree participant check " + name)
	} else if err == nil {
		found, uncheckable, err = w.checkOnRequest(ctx)
	}
	if err != nil && !errors.Is(err, ErrNotLeader) {
		err = fmt.Errorf("%w of %s: %s", ErrUnverified, name, err.Error())
	}
	return found, uncheckable, err
}
