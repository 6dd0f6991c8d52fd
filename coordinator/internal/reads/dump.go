package reads

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/participants"
)

// This file gives a dump of MySQL or MariaDB a moment with no prepared branch. The pause only makes such a moment
// likely. The proof comes from the database, which also sees the branches that this leader does not control.

// MaxDumpPause is the longest pause that an export may ask for. It is well below the time that a
// node allows for Begin and Enlist, which wait for the pause.
const MaxDumpPause = 5 * time.Second

// ExportForDump is Export that also accepts the participants of one MySQL or MariaDB server. If there are
// any, it pauses their writers, waits until the server has no prepared branch, and passes the ID of the
// pause to ready. Their entries in Results are empty. The client then starts its dump, and calls EndPause
// once that has a snapshot. If maxPause passes first, the writers continue and the export fails.
func (a API) ExportForDump(ctx context.Context, names []string, timeout, maxPause time.Duration, ready func(r Result, pauseID string) error) error {
	if maxPause <= 0 || maxPause > MaxDumpPause {
		return fmt.Errorf("%w: a pause must be positive and at most %s, got %s", leader.ErrInvalid, MaxDumpPause, maxPause)
	}
	r := &read{maxPause: maxPause}
	return a.export(ctx, r, names, timeout, func(open context.Context, got Result) error {
		if r.pause == nil {
			return ready(got, "")
		}
		if err := ready(got, r.pause.id); err != nil {
			return err
		}
		return r.confirmPause(open)
	})
}

// EndPause lets the writers continue. It returns nil only if the server has had no prepared branch from
// before ExportForDump called ready until this call. A repeated call returns the same result, unless
// another pause has begun. Errors are ErrNotLeader and a [*Error].
func (a API) EndPause(ctx context.Context, id string) error {
	j := a()
	if j == nil {
		return leader.ErrNotLeader
	}
	p := j.latest.Load()
	if p == nil || p.id != id {
		return &Error{Err: errors.New("the pause is unknown, because the leader has changed or another pause has begun")}
	}
	p.requestEnd()
	select {
	case <-p.done:
		if p.err != nil {
			return &Error{Err: errors.New(p.err.Error())}
		}
		return nil
	case <-ctx.Done():
		return &Error{Retry: true, Err: context.Cause(ctx)}
	}
}

// pauseWriters returns once the server to be dumped has no prepared branch. It does nothing if the read has
// no such server. The caller must call endPause, also after an error.
//
// The read's position is chosen afterwards. The server neither prepares nor commits a branch from here
// until its dump has a snapshot, so the dump has exactly the commits up to that position.
func (r *read) pauseWriters(ctx context.Context, revoke context.CancelCauseFunc) error {
	var first *part
	var watcher participants.PrepareWatcher
	var names []string
	for _, p := range r.parts {
		switch w, ok := p.reader.(participants.PrepareWatcher); {
		case !ok:
			continue
		case first == nil:
			first, watcher = p, w
		case w.Server() != watcher.Server():
			return &Error{Err: fmt.Errorf("participants %q and %q are on different MySQL or MariaDB servers; dump one server at a time", first.name, p.name)}
		}
		names = append(names, p.names...)
	}
	if first == nil {
		return nil
	}
	// A database that is not accepting commits fails the export before any writer has to wait.
	err := r.each(ctx, r.awaitBacklog)
	if err != nil {
		return err
	}
	if r.pause, err = r.j.beginPause(names, r.maxPause, revoke); err != nil {
		return err
	}
	if err := r.pause.awaitNonePrepared(ctx, watcher); err != nil {
		return r.failure(ctx, first.name, err)
	}
	r.watched = first
	return nil
}

// confirmPause waits for EndPause, and asks the server what has happened while writers are still paused.
func (r *read) confirmPause(ctx context.Context) (err error) {
	select {
	case <-r.pause.endRequested:
		err = r.watched.reader.(participants.PrepareWatcher).CheckWatch(ctx)
	case <-ctx.Done():
		err = errors.New("the dump had not reported its snapshot")
	}
	if err != nil {
		err = r.failure(ctx, r.watched.name, err)
	}
	r.pause.finish(err)
	for _, p := range r.parts { // The rest of the export can take hours, and does not need these connections.
		if w, ok := p.reader.(participants.PrepareWatcher); ok {
			w.Close()
		}
	}
	return err
}

// endPause ends the read's pause, if it has one that has not ended.
func (r *read) endPause() {
	if r.pause != nil {
		r.pause.finish(errors.New("the export ended before the pause was confirmed"))
	}
}
