package commitcheck

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/commitcheck/rules"
	"github.com/decree-tx/decree/coordinator/internal/leader"
)

// This file lets operators run the check for lost commits and see its state.

// ErrUnverified is wrapped by the error for a full check of a participant's commits that has not finished.
var ErrUnverified = errors.New("cannot verify the commits")

// registrationCheckTimeout bounds how long a registration waits for the full check, which then continues.
const registrationCheckTimeout = 2 * time.Second

// CommitCheckError returns why this leader has been unable to check a participant's commits for some time, or nil.
func (a API) CommitCheckError(name string) error {
	j := a()
	if j == nil || !j.Enabled() {
		return nil
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if w := j.coreOf(name); w != nil {
		return w.Err(time.Now())
	}
	return nil
}

// LossWarnings waits briefly for the full check after a database was registered again, and describes the result.
func (a API) LossWarnings(ctx context.Context, name string) (warnings []string) {
	j := a()
	if j == nil || !j.Enabled() || j.Paused(name) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, registrationCheckTimeout)
	defer cancel()
	found, uncheckable, err := j.verify(ctx, name)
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

// CanVerify reports whether a participant is a database whose commits the job checks. It opens the driver.
func (j *Job) CanVerify(ctx context.Context, name string) bool {
	_, err := j.statuses(ctx, name, nil)
	return j.Enabled() && !errors.Is(err, errors.ErrUnsupported)
}

// Verify runs a full check of one participant, and waits for it. The job must be enabled. Errors are ErrNotLeader,
// ErrUnknownParticipant, ErrInvalid for a participant that is not a database, and ErrUnverified.
func (j *Job) Verify(ctx context.Context, name string) (rules.Verification, error) {
	found, _, err := j.verify(ctx, name)
	return found, err
}

func (j *Job) verify(ctx context.Context, name string) (found rules.Verification, uncheckable int, err error) {
	db := j.state.Database(name)
	if db.Name == "" {
		return found, 0, fmt.Errorf("%w %q", leader.ErrUnknownParticipant, name)
	}
	if _, err = j.statuses(ctx, name, nil); errors.Is(err, errors.ErrUnsupported) {
		return found, 0, fmt.Errorf("%w: %q has the driver %s, and only PostgreSQL, MySQL and MariaDB can be verified", leader.ErrInvalid, name, db.Driver)
	}
	if w := j.watch(db); w == nil {
		err = errors.New("decree has not used its database yet; run decree participant check " + name)
	} else if err == nil {
		found, uncheckable, err = w.checkOnRequest(ctx)
	}
	if err != nil && !errors.Is(err, leader.ErrNotLeader) {
		err = fmt.Errorf("%w of %s: %s", ErrUnverified, name, err.Error())
	}
	return found, uncheckable, err
}
