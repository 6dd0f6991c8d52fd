package reads

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/coordinator/internal/readhold"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

const (
	// maxReads bounds the consistent reads and exports in progress (R14).
	maxReads = 256
	// DefaultExportTimeout is how long exported snapshots stay open unless the client says otherwise.
	DefaultExportTimeout = time.Hour
)

// Result is the result of a consistent read.
type Result struct {
	// Position is a log index. The read saw exactly the transactions whose commit decision is at
	// or before it.
	Position uint64
	// Results has an entry for each branch: its result, or the identifier of its exported snapshot.
	Results []string
}

// Error reports that a consistent read has failed. Nothing was changed.
type Error struct {
	Participant string // empty if no participant is the cause
	Retry       bool   // the same read may succeed later
	Err         error
}

func (e *Error) Error() string {
	if e.Participant == "" {
		return e.Err.Error()
	}
	return fmt.Sprintf("participant %q: %v", e.Participant, e.Err)
}

func (e *Error) Unwrap() error { return e.Err }

// Read runs the payloads of the branches in snapshots that agree with each other. Only their
// Participant and Payload are used, and a timeout of 0 means the default. The read is not
// a transaction in the log. Errors are ErrNotLeader, a [*Error], a [*leader.BusyError], and those
// that Submit has for an invalid request.
func (a API) Read(ctx context.Context, branches []txn.Branch, timeout time.Duration) (result Result, err error) {
	r := &read{j: a()}
	if r.j == nil {
		return result, leader.ErrNotLeader
	}
	if err := r.j.CheckRequest(branches, &timeout); err != nil {
		return result, err
	}
	for _, b := range branches {
		r.parts = append(r.parts, &part{name: b.Participant, request: participants.ReadRequest{Payload: b.Payload}})
	}
	err = r.runAndUse(ctx, timeout, timeout, func(_ context.Context, got Result) error {
		result = got
		return nil
	})
	return result, err
}

// Export opens snapshots that agree with each other, and passes their identifiers to ready. It then
// keeps them open, and returns nil when ctx ends. If the timeout, which defaults to
// DefaultExportTimeout, the leadership or one of the snapshots ends first, it returns an error as
// Read does.
func (a API) Export(ctx context.Context, names []string, timeout time.Duration, ready func(Result) error) error {
	return a.export(ctx, &read{}, names, timeout, func(_ context.Context, got Result) error { return ready(got) })
}

// export implements Export and ExportForDump. The context of ready ends when the snapshots are lost.
func (a API) export(ctx context.Context, r *read, names []string, timeout time.Duration, ready func(context.Context, Result) error) error {
	if r.j = a(); r.j == nil {
		return leader.ErrNotLeader
	}
	timeout = cmp.Or(timeout, min(DefaultExportTimeout, r.j.MaxInteractiveTimeout))
	switch err := r.j.CheckTimeout(&timeout, r.j.MaxInteractiveTimeout); {
	case err != nil:
		return err
	case len(names) == 0:
		return txn.ErrEmpty
	case len(names) > txn.MaxBranches:
		return txn.ErrTooManyBranches
	}
	for _, name := range names {
		r.parts = append(r.parts, &part{name: name, request: participants.ReadRequest{Export: true, Dump: r.maxPause > 0}})
	}
	return r.runAndUse(ctx, min(timeout, r.j.DefaultTimeout), timeout, func(open context.Context, got Result) error {
		if err := ready(open, got); err != nil {
			return err
		}
		if <-open.Done(); ctx.Err() != nil {
			return nil
		}
		return &Error{Retry: true, Err: fmt.Errorf("the exported snapshots were closed: %w", context.Cause(open))}
	})
}

// read is one call of Read or Export.
type read struct {
	j     *Job
	parts []*part

	// Used only by ExportForDump. pauseWriters sets pause, and the part whose reader watches the server.
	maxPause time.Duration
	pause    *pause
	watched  *part

	round *readhold.Read // set by joinRound
}

// part is a read's work at one participant.
type part struct {
	name    string
	request participants.ReadRequest
	// names lists all participants that use the same resource, sorted. The read sees their commits too.
	names  []string
	reader participants.Reader
	// repairs has the result of MarkRepairs for each name of the database; set by checkBefore.
	repairs map[string]uint64
}

// runAndUse runs a read within timeout, and then calls use. The snapshots stay open until use returns, but at
// most for lifetime.
func (r *read) runAndUse(ctx context.Context, timeout, lifetime time.Duration, use func(context.Context, Result) error) error {
	ctx, done, err := r.j.Enter(ctx)
	if err != nil {
		return err
	}
	defer done()
	if err := r.admit(); err != nil {
		return err
	}
	defer r.j.active.Add(-1)
	open, revoke := context.WithCancelCause(ctx)
	defer revoke(nil)
	open, cancel := context.WithTimeoutCause(open, lifetime, fmt.Errorf("the timeout of %s has passed", lifetime))
	defer cancel()
	work, cancel := context.WithTimeoutCause(open, timeout, fmt.Errorf("the timeout of %s has passed", timeout))
	defer cancel()

	// Connections are reserved in alphabetical order, so that two reads cannot deadlock.
	for _, p := range slices.SortedFunc(slices.Values(r.parts), func(a, b *part) int { return strings.Compare(a.name, b.name) }) {
		end, err := r.begin(work, p, revoke)
		if err != nil {
			return r.failure(work, p.name, err)
		}
		defer end()
	}
	defer r.endPause()
	if err := r.pauseWriters(work, revoke); err != nil {
		return err
	}
	result, err := r.run(work)
	if err != nil {
		return err
	}
	return use(open, result)
}

// admit validates a read without calling a participant, and counts it as active.
func (r *read) admit() error {
	if g := r.j.View.Cluster().Group; g.Of > 1 {
		return &Error{Err: fmt.Errorf("this cluster is one of %d groups, and it cannot hold back the commits of the others", g.Of)}
	}
	all := r.j.View.Participants()
	for i, p := range r.parts {
		if slices.ContainsFunc(r.parts[:i], func(earlier *part) bool { return earlier.name == p.name }) {
			return fmt.Errorf("%w: %q", txn.ErrDuplicateBranch, p.name)
		}
		if p.names = resourceNames(all, p.name); p.names == nil {
			return fmt.Errorf("%w %q", leader.ErrUnknownParticipant, p.name)
		}
	}
	if r.j.active.Add(1) > maxReads {
		r.j.active.Add(-1)
		return &leader.BusyError{What: "too many consistent reads are in progress", RetryAfter: time.Second}
	}
	return nil
}

// resourceNames returns the participants that use the same resource as the named one, or nil if that is not
// registered.
func resourceNames(all []participants.Registration, name string) (names []string) {
	at := slices.IndexFunc(all, func(other participants.Registration) bool { return other.Name == name })
	if at < 0 {
		return nil
	}
	for _, other := range all {
		if other.Name == name || other.Identity != "" && other.Identity == all[at].Identity ||
			other.Database != "" && other.Database == all[at].Database {
			names = append(names, other.Name)
		}
	}
	return names
}

// begin reserves a part's connection, until end is called.
func (r *read) begin(ctx context.Context, p *part, revoke context.CancelCauseFunc) (end func(), err error) {
	opened, endLease, err := r.j.pool.Get(p.name).Lease(ctx, revoke)
	if err != nil {
		return nil, err
	}
	if s, ok := opened.(participants.Snapshotter); ok {
		p.request.Lost = func(why error) { revoke(fmt.Errorf("participant %q: %s", p.name, why.Error())) }
		p.reader, err = s.BeginRead(ctx, p.request)
	} else {
		err = &participants.ReadRejected{Reason: "it cannot take a snapshot; consistent reads work with PostgreSQL, MySQL and MariaDB"}
	}
	if err != nil {
		endLease()
		return nil, err
	}
	return func() {
		p.reader.Close()
		endLease()
	}, nil
}

// run takes the snapshots and runs the statements.
func (r *read) run(ctx context.Context) (Result, error) {
	if err := r.each(ctx, r.awaitBacklog); err != nil {
		return Result{}, err
	}
	if err := r.joinRound(ctx); err != nil {
		return Result{}, r.failure(ctx, "", err)
	}
	if err := r.each(ctx, r.snapshot); err != nil {
		return Result{}, err
	}
	// A newer leader would have sent commits that no hold here could stop. The barrier shows that
	// there was none when the last snapshot was taken.
	if err := r.j.Log.Barrier(ctx); err != nil {
		return Result{}, r.failure(ctx, "", fmt.Errorf("cannot confirm that this node still leads: %w", err))
	}
	if r.j.View.Cluster().Epoch != r.j.Epoch {
		return Result{}, leader.ErrNotLeader
	}
	// If the database was registered under another name after the read began, the commits under that name
	// were not held back.
	all := r.j.View.Participants()
	for _, p := range r.parts {
		if !slices.Equal(resourceNames(all, p.name), p.names) {
			return Result{}, r.failure(ctx, p.name, errors.New("the participants that use its database changed during the read"))
		}
	}
	result := Result{Position: r.round.Position, Results: make([]string, len(r.parts))}
	if err := r.each(ctx, func(ctx context.Context, p *part) (err error) {
		if err := r.checkAfter(ctx, p); err != nil {
			return err
		}
		result.Results[slices.Index(r.parts, p)], err = p.reader.Run(ctx)
		return err
	}); err != nil {
		return Result{}, err
	}
	size := 0
	for _, one := range result.Results {
		size += len(one)
	}
	if size > participants.MaxReadResult {
		return Result{}, &Error{Err: fmt.Errorf("the results total %d bytes, and the limit is %d: return fewer rows, or export the snapshots", size, participants.MaxReadResult)}
	}
	return result, nil
}

// each runs a step for all parts in parallel, and returns the first failure.
func (r *read) each(ctx context.Context, step func(context.Context, *part) error) (first error) {
	steps, cancel := context.WithCancel(ctx)
	defer cancel()
	var once sync.Once
	var all sync.WaitGroup
	for _, p := range r.parts {
		all.Go(func() {
			if err := step(steps, p); err != nil {
				once.Do(func() { first = r.failure(ctx, p.name, err) })
				cancel()
			}
		})
	}
	all.Wait()
	return first
}

// failure classifies an error for the client. It does not wrap the cause, which could be mistaken
// for the unknown outcome of a write.
func (r *read) failure(ctx context.Context, participant string, err error) error {
	var rejected *participants.ReadRejected
	switch {
	case errors.As(err, &rejected):
		return &Error{Participant: participant, Err: rejected}
	case r.j.Ctx.Err() != nil, errors.Is(err, leader.ErrNotLeader):
		return leader.ErrNotLeader
	case ctx.Err() != nil && !errors.Is(err, context.Cause(ctx)):
		err = fmt.Errorf("%w: %w", context.Cause(ctx), err)
	}
	// Clients must not repeat an export that has paused writers, because each attempt pauses them again.
	return &Error{Participant: participant, Retry: r.pause == nil, Err: errors.New(err.Error())}
}

// awaitBacklog waits for the commits that are pending now, before any hold begins. A participant that is not
// accepting commits therefore fails the read without delaying writers.
func (r *read) awaitBacklog(ctx context.Context, p *part) error {
	// This comes after BeginRead, whose connection may be the first to reach a promoted standby.
	// Snapshot fails if there is another failover from here on.
	if err := r.checkBefore(ctx, p); err != nil {
		return err
	}
	return r.j.term.AwaitBacklog(ctx, p.names)
}

// joinRound waits until the read has a position and its holds. After a nil error, the caller must call
// snapshot for each part.
func (r *read) joinRound(ctx context.Context) (err error) {
	var databases []readhold.Database
	for _, p := range r.parts {
		databases = append(databases, p.names)
	}
	r.round, err = r.j.term.Join(ctx, databases)
	return err
}

// snapshot opens a part's snapshot once exactly the commits up to the position have arrived, and leaves
// the part's hold.
func (r *read) snapshot(ctx context.Context, p *part) error {
	hold := r.round.Holds[slices.Index(r.parts, p)]
	err := r.j.term.AwaitReady(ctx, hold)
	if err == nil {
		err = p.reader.Snapshot(ctx)
	}
	expired := r.j.term.Leave(hold)
	return cmp.Or(err, expired)
}
