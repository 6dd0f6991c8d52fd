package mysql

import (
	"context"
	"errors"
	"fmt"

	"github.com/decree-tx/decree/participants"
)

// prepareWatcher implements [participants.PrepareWatcher]. It uses one session throughout, so a restart,
// which resets the server's counters, fails the watch.
type prepareWatcher struct {
	// set once by beginDump
	p      *participant
	server string

	session *session // nil after Close
	before  xaCounts // set by StartWatch
}

// xaCounts has the number of XA statements that all sessions of the server have started. Commits are
// counted too, to catch a branch that was prepared in a way that the other checks do not recognize.
type xaCounts struct{ prepares, commits int64 }

func (p *participant) beginDump(ctx context.Context) (participants.Reader, error) {
	s, err := p.readPool.take(ctx)
	if err != nil {
		return nil, err
	}
	w := &prepareWatcher{p: p, session: s}
	// Unrelated MariaDB servers often have the same server_id.
	row, err := s.row(ctx, "SELECT CONCAT_WS(' ', @@hostname, @@port, @@datadir, @@global."+s.server.idVariable+")")
	if err == nil {
		err = row.scan(&w.server)
	}
	if err != nil {
		w.Close()
		return nil, fmt.Errorf("identify the server: %w", err)
	}
	return w, nil
}

// Server implements [participants.PrepareWatcher].
func (w *prepareWatcher) Server() string { return w.server }

// StartWatch implements [participants.PrepareWatcher]. The order matters. The server counts a statement
// when it starts, so an XA PREPARE that is in the first count is either still in the process list, or has
// finished before XA RECOVER runs. Every later one changes the count.
func (w *prepareWatcher) StartWatch(ctx context.Context) (err error) {
	if w.before, err = w.count(ctx); err != nil {
		return err
	}
	running, err := w.session.number(ctx, "SELECT COUNT(*) FROM "+sessionList+" WHERE id <> CONNECTION_ID() AND UPPER(info) LIKE '%XA PREPARE%'")
	if err != nil {
		return fmt.Errorf("read the process list: %w", err)
	}
	if running > 0 {
		return fmt.Errorf("%w: an XA PREPARE has not returned; see SHOW PROCESSLIST", participants.ErrBranchPrepared)
	}
	return w.checkNoneListed(ctx)
}

// CheckWatch implements [participants.PrepareWatcher].
func (w *prepareWatcher) CheckWatch(ctx context.Context) error {
	if err := w.checkNoneListed(ctx); err != nil {
		return err
	}
	after, err := w.count(ctx)
	if err != nil {
		return err
	}
	if after != w.before {
		return fmt.Errorf("%w: it ran %d XA PREPARE and %d XA COMMIT statements during the pause; %s",
			participants.ErrBranchPrepared, after.prepares-w.before.prepares, after.commits-w.before.commits, unpausedAdvice)
	}
	return w.Snapshot(ctx)
}

const unpausedAdvice = "name every participant on this server, and look for applications that prepare branches themselves"

// checkNoneListed covers all databases and all users of XA, because a replica stops at any XA COMMIT
// whose branch it lacks.
func (w *prepareWatcher) checkNoneListed(ctx context.Context) error {
	rows, err := w.session.query(ctx, "XA RECOVER")
	if err != nil {
		return fmt.Errorf("XA RECOVER: %w", err)
	}
	if len(rows) > 0 {
		return fmt.Errorf("%w: XA RECOVER lists %d; %s", participants.ErrBranchPrepared, len(rows), unpausedAdvice)
	}
	return nil
}

func (w *prepareWatcher) count(ctx context.Context) (c xaCounts, err error) {
	rows, err := w.session.query(ctx, "SHOW GLOBAL STATUS WHERE Variable_name IN ('Com_xa_prepare', 'Com_xa_commit')")
	if err == nil && len(rows) != 2 {
		err = errors.New("the server does not report them")
	}
	for _, r := range rows {
		var name string
		var n int64
		if err = errors.Join(err, r.scan(&name, &n)); name == "Com_xa_prepare" {
			c.prepares = n
		} else {
			c.commits = n
		}
	}
	if err != nil {
		return c, fmt.Errorf("read Com_xa_prepare and Com_xa_commit: %w", err)
	}
	return c, nil
}

// Snapshot implements [participants.Reader]. The dump opens its own, so this only checks the server.
func (w *prepareWatcher) Snapshot(ctx context.Context) error {
	return w.session.runOnPrimary(ctx, "check the server", "")
}

// Run implements [participants.Reader].
func (w *prepareWatcher) Run(context.Context) (string, error) { return "", nil }

// Close implements [participants.Reader].
func (w *prepareWatcher) Close() {
	if w.session != nil {
		w.p.readPool.put(w.session)
		w.session = nil
	}
}
