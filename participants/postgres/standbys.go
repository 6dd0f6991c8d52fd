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

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/postgres/pgerr"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// replication is what any role can see of a primary's standbys.
type replication struct {
	names     string   // synchronous_standby_names
	connected []string // the application_name of each replication client that may confirm writes
	standbys  int      // physical standbys
	hidden    bool     // an administrator has revoked access to the views, so only names is known
	stalled   bool     // a session has waited too long for a confirmation
}

// backupTools matches the application_name of the programs that copy the WAL but cannot be promoted.
const backupTools = `^(pg_receivewal|barman_receive_wal|barman_streaming_backup)$`

// readReplication needs no privileges. Without pg_read_all_stats, the state of a standby is NULL and
// only the waits of the role's own sessions are visible. Logical replication has a database.
func (s *session) readReplication(ctx context.Context) (replication, error) {
	b := s.batch(ctx)
	b.query(`SELECT current_setting('synchronous_standby_names'), EXISTS (SELECT FROM pg_stat_activity` +
		` WHERE wait_event = 'SyncRep' AND query_start < now() - interval '` + stalledAfter + `' - current_setting('lock_timeout')::interval)`)
	b.query(`SELECT r.application_name, coalesce(r.state, 'streaming') IN ('streaming', 'stopping'),` +
		` a.datid IS NULL AND r.state IS DISTINCT FROM 'backup' AND r.application_name !~ '` + backupTools + `'` +
		` FROM pg_stat_replication r JOIN pg_stat_activity a USING (pid) WHERE r.application_name <> 'pg_basebackup'`)
	responses, err := sendAll(b)
	if pgerr.Code(err) == permissionDenied {
		a, err := s.query(ctx, `SELECT current_setting('synchronous_standby_names')`)
		if err != nil {
			return replication{}, fmt.Errorf("read the state of replication: %w", err)
		}
		return replication{names: a.rows[0].text(0), hidden: true}, nil
	}
	if err != nil {
		return replication{}, fmt.Errorf("read the state of replication: %w", err)
	}
	settings := responses[0].rows[0]
	found := replication{names: settings.text(0), stalled: settings.bool(1)}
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

// findings reports whether a failover can lose commits. decree follows a failover automatically only if the DSN lists
// several hosts. Even then, a server that has never had a standby is no reason to stop, because every promotion of the
// only standby leaves one. hadStandby says that one was connected earlier.
func (r replication) findings(severalHosts, hadStandby bool) []participants.Finding {
	if r.names != "" || r.standbys == 0 && !severalHosts {
		return nil
	}
	return []participants.Finding{{
		Name: sqldriver.AsyncStandby, Latent: !severalHosts || r.standbys == 0 && !hadStandby,
		Detail: "replication is asynchronous (synchronous_standby_names is empty), so a failover to a standby can lose committed branches: " +
			"set synchronous_standby_names, or enable synchronous_mode and synchronous_mode_strict in Patroni",
	}}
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
	case r.hidden:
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
			_, err := p.CheckFitness(ctx)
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
