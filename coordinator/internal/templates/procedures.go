package templates

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/participants"
)

// This file decides whether a participant's templates call a stored procedure.
//
// They do so only after the leader has found the procedure in the database. If it disappears, a branch fails to
// begin, so its library aborts and asks for a new template. The leader looks again before it answers that request.

const (
	// procedureTimeout limits how long a request for a template waits for a database.
	procedureTimeout = 500 * time.Millisecond
	// procedureMaxAge is how long an answer is used at most, even if no client aborts.
	procedureMaxAge = time.Minute
)

// procedureState is what the leader knows about the procedure of one registration.
type procedureState struct {
	revision uint64 // set once
	found    atomic.Bool

	mu      sync.Mutex // guards the fields below; held during a check, so that concurrent requests share it
	checked time.Time
	aborts  uint64 // Job.aborts when the check started
}

// RefreshTemplate is Template for a client that lacks the current template. It may first wait briefly for the
// participants' databases, to learn which form of the statements they can run.
func (a API) RefreshTemplate(ctx context.Context, external []string, o participants.BranchOptions) (Template, error) {
	// Other requests use the answer too, so this one must not cancel the check.
	j, ctx, done, err := leader.Enter(context.WithoutCancel(ctx), a())
	if err != nil {
		return Template{}, err
	}
	defer done()
	var checks sync.WaitGroup
	for _, name := range external {
		r, _ := j.View.Participant(name)
		if state := j.procedure(r); state != nil {
			checks.Go(func() { j.checkProcedure(ctx, name, state) })
		}
	}
	checks.Wait()
	return j.template(external, o)
}

// checkProcedure asks the database, unless the last answer is still good. A failure counts as a missing procedure.
func (j *Job) checkProcedure(ctx context.Context, participant string, state *procedureState) {
	aborts := j.aborts.Load()
	state.mu.Lock()
	defer state.mu.Unlock()
	if doubted := state.found.Load() && state.aborts < aborts; !doubted && time.Since(state.checked) < procedureMaxAge {
		return
	}
	state.checked, state.aborts = time.Now(), j.aborts.Load()
	ctx, cancel := context.WithTimeout(ctx, procedureTimeout)
	defer cancel()
	found := false
	err := j.pool.Get(participant).Call(ctx, func(p participants.Participant) (err error) {
		if checker, ok := p.(participants.ProcedureChecker); ok {
			found, err = checker.HasProcedure(ctx)
		}
		return err
	})
	if err != nil {
		j.Logger.Debug("cannot look for a participant's stored procedure, so blocks use plain statements", "participant", participant, "error", err)
	}
	state.found.Store(found && err == nil)
}

// procedure returns the state for a registration, or nil if its driver has no procedure.
func (j *Job) procedure(r participants.Registration) *procedureState {
	if _, ok := j.Drivers[r.Driver].(participants.ProcedureDriver); !ok {
		return nil
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.procedures == nil {
		j.procedures = map[string]*procedureState{}
	}
	if state := j.procedures[r.Name]; state == nil || state.revision != r.Revision {
		j.procedures[r.Name] = &procedureState{revision: r.Revision}
	}
	return j.procedures[r.Name]
}
