package postgres

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/sqldriver"
)

var (
	_ participants.HolderLister  = (*participant)(nil)
	_ participants.SessionFinder = (*participant)(nil)
)

// holders lists other clients' sessions that hold a table lock which can block a writer, and are not waiting
// for a lock themselves. Columns that the role may not see are NULL.
const holders = `SELECT pid, concat_ws(', ', usename, nullif(application_name, ''), host(client_addr)),` +
	` ceil(extract(epoch FROM clock_timestamp() - xact_start))::bigint FROM pg_stat_activity` +
	` WHERE pid <> pg_backend_pid() AND usename IS NOT NULL AND NOT starts_with(application_name, 'decree/')` +
	` AND (xact_start IS NULL OR xact_start < clock_timestamp() - $1::interval)` +
	` AND EXISTS (SELECT FROM pg_locks l WHERE l.pid = pg_stat_activity.pid AND granted AND relation >= 16384` +
	` AND database = (SELECT oid FROM pg_database WHERE datname = current_database())` +
	` AND mode NOT IN ('AccessShareLock', 'ShareUpdateExclusiveLock'))` +
	` AND NOT EXISTS (SELECT FROM pg_locks l WHERE l.pid = pg_stat_activity.pid AND NOT granted)` +
	` ORDER BY xact_start LIMIT $2`

// Holders implements participants.HolderLister.
func (p *participant) Holders(ctx context.Context) (found []participants.Holder, err error) {
	err = p.withSession(ctx, func(s *session) error {
		a, err := s.query(ctx, holders, time.Duration(p.cfg.LockTimeout).String(), participants.HoldersTold)
		found = nil
		for _, r := range a.rows {
			seconds, _ := r.number(2) // the query casts it to bigint
			found = append(found, participants.Holder{
				Session: r.text(0), Who: strings.ReplaceAll(r.text(1), ". ", " "), Open: time.Duration(seconds) * time.Second,
				End: "SELECT pg_terminate_backend(" + r.text(0) + ")",
			})
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("list sessions that hold locks: %w", err)
	}
	return found, nil
}

// SessionOf implements participants.SessionFinder.
func (p *participant) SessionOf(ctx context.Context, b participants.Branch) (id string, err error) {
	name, err := sqldriver.NameOf(b)
	if err != nil {
		return "", err
	}
	err = p.withSession(ctx, func(s *session) error {
		a, err := s.query(ctx, p.sql.Holders, name.GID(), name.PostgresLock(), name.PostgresContentLock(b.Digest))
		if err != nil || a.rows[0].text(2) == "0" {
			return err
		}
		pid := a.rows[0].text(2)
		waits, err := s.query(ctx, "SELECT pid FROM pg_locks WHERE pid::text = $1 AND NOT granted", pid)
		if err == nil && len(waits.rows) == 0 {
			id = pid
		}
		return err
	})
	return id, err
}
