package postgres

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/decree-tx/decree/fsm/async"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/postgres/pgerr"
)

// replication is what any role can see of a primary's standbys.
type replication struct {
	names     string   // synchronous_standby_names
	commit    string   // synchronous_commit, before the driver raises it
	connected []string // the application_name of each replication client that may confirm writes
	standbys  int      // physical standbys
	stalled   bool     // a session has waited too long for a confirmation
}

// readReplication needs no privileges. Without pg_read_all_stats, the state of a standby is NULL and
// only the waits of the role's own sessions are visible. Logical replication has a database.
func (s *session) readReplication(ctx context.Context) (replication, error) {
	b := s.batch(ctx)
	b.query(`SELECT current_setting('synchronous_standby_names'), reset_val, EXISTS (SELECT FROM pg_stat_activity` +
		` WHERE wait_event = 'SyncRep' AND query_start < now() - interval '` + stalledAfter + `' - current_setting('lock_timeout')::interval)` +
		` FROM pg_settings WHERE name = 'synchronous_commit'`)
	b.query(`SELECT r.application_name, coalesce(r.state, 'streaming') IN ('streaming', 'stopping'), a.datid IS NULL` +
		` FROM pg_stat_replication r JOIN pg_stat_activity a USING (pid) WHERE r.application_name <> 'pg_basebackup'`)
	responses, err := sendAll(b)
	if pgerr.Code(err) == permissionDenied {
		return replication{}, nil // an administrator has revoked access to the views
	}
	if err != nil {
		return replication{}, fmt.Errorf("read the state of replication: %w", err)
	}
	settings := responses[0].rows[0]
	found := replication{names: settings.text(0), commit: settings.text(1), stalled: settings.bool(2)}
	for _, r := range responses[1].rows {
		if r.bool(1) {
			found.connected = append(found.connected, r.text(0))
		}
		if r.bool(2) {
			found.standbys++
		}
	}
	return found, nil
}

// stalledAfter is far longer than a working standby needs to confirm a write. The server only shows
// when a statement began, so the time that it may have waited for a lock is added.
const stalledAfter = "5s"

var _ participants.ReplicationChecker = (*participant)(nil)

// CheckReplication implements [participants.ReplicationChecker].
func (p *participant) CheckReplication(ctx context.Context) (warnings []string, err error) {
	err = p.withSession(ctx, func(s *session) error {
		found, err := s.readReplication(ctx)
		warnings = append(found.warnings(p.severalHosts.Load()), p.servers.Warnings()...)
		return err
	})
	return warnings, err
}

// warnings describes the commits that a failover can lose.
func (r replication) warnings(severalHosts bool) []string {
	switch {
	case r.standbys == 0 && !severalHosts:
	case r.names == "":
		return []string{participants.ReplicationWarning + "is asynchronous (synchronous_standby_names is empty), so a failover to a standby can lose committed branches: " +
			"set synchronous_standby_names, or enable synchronous_mode and synchronous_mode_strict in Patroni"}
	case r.commit == "off" || r.commit == "local":
		return []string{participants.ReplicationWarning + "is asynchronous for this role (synchronous_commit = " + r.commit + "). decree's own sessions wait for the standbys anyway, " +
			"but a failover can lose the role's other commits: set synchronous_commit = on for the server, the database and the role"}
	}
	return nil
}

var (
	standbyQuorum = regexp.MustCompile(`(?is)^\s*(?:any|first)?\s*(\d+)\s*\((.*)\)\s*$`)
	standbyName   = regexp.MustCompile(`"(?:[^"]|"")*"|[^\s,"]+`)
)

// errNoStandby is wrapped by the error for a primary with too few synchronous standbys.
var errNoStandby = errors.New("a synchronous standby is missing, so nothing can commit")

// check returns an error if commits wait for a standby that does not confirm them.
func (r replication) check() error {
	const advice = "start or repair the standby, or change synchronous_standby_names"
	needed, list := 1, r.names
	if m := standbyQuorum.FindStringSubmatch(list); m != nil {
		needed, _ = strconv.Atoi(m[1]) // the server has validated it
		list = m[2]
	}
	listed := standbyName.FindAllString(list, -1)
	present := 0
	for _, standby := range r.connected {
		if slices.ContainsFunc(listed, func(name string) bool {
			name = strings.ReplaceAll(strings.TrimSuffix(strings.TrimPrefix(name, `"`), `"`), `""`, `"`)
			return name == "*" || strings.EqualFold(name, standby)
		}) {
			present++
		}
	}
	switch {
	case len(listed) > 0 && present < needed:
		return fmt.Errorf("%w (synchronous_standby_names = '%s' needs %d, and has %d): %s", errNoStandby, r.names, needed, present, advice)
	case r.stalled:
		return fmt.Errorf("a synchronous standby has not confirmed a write for more than %s (synchronous_standby_names = '%s'): %s", stalledAfter, r.names, advice)
	}
	return nil
}

const (
	// standbyPause is the time between two checks while a synchronous standby is missing.
	standbyPause = 500 * time.Millisecond
	// suspicionTimeout bounds how long prepares fail after one timeout. A service that hides its
	// standbys from the role must not be blocked permanently.
	suspicionTimeout = 15 * time.Second
)

// suspectStandbys reports that a call may have timed out waiting for a standby. It does not block.
func (p *participant) suspectStandbys() { async.Signal(p.standbysSuspected) }

// watchStandbys follows up each suspicion, until Close. While a standby is missing, prepares fail at
// once with that reason, instead of timing out and leaving a prepared branch behind.
func (p *participant) watchStandbys() {
	for {
		select {
		case <-p.standbysSuspected:
		case <-p.ctx.Done():
			return
		}
		for missing, end := true, time.Now().Add(suspicionTimeout); missing; {
			ctx, cancel := context.WithTimeout(p.ctx, connectTimeout)
			err := p.CheckResource(ctx)
			cancel()
			if missing = errors.Is(err, errNoStandby) && time.Now().Before(end); missing {
				p.noStandby.Store(&err)
			} else {
				p.noStandby.Store(nil)
			}
			if !async.Sleep(p.ctx, standbyPause) {
				return
			}
		}
	}
}
