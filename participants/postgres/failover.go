package postgres

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/postgres/pgerr"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// timelineQueries return the timeline in hexadecimal. The name of the current WAL file changes with
// the promotion itself. The control file follows only at the next checkpoint, so it is for services
// that withhold the WAL functions.
var timelineQueries = []string{
	`SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)`,
	`SELECT to_hex(timeline_id) FROM pg_control_checkpoint()`,
}

// readTimeline sets the timeline of a session on a primary. It stays 0 if the server does not reveal it.
func (s *session) readTimeline(ctx context.Context) error {
	for _, query := range timelineQueries {
		a, err := s.query(ctx, query)
		if err == nil {
			s.timeline, err = strconv.ParseUint(a.rows[0].text(0), 16, 32)
			return err
		}
		if !s.withheld(err) {
			return fmt.Errorf("read the server's timeline: %w", err)
		}
	}
	return nil
}

// withheld reports whether an error means that the server does not offer a function to this role.
func (s *session) withheld(err error) bool {
	return !s.conn.IsClosed() &&
		slices.Contains([]string{permissionDenied, featureNotSupported, wrongObjectState, undefinedFunction, internalError}, pgerr.Code(err))
}

// readInstance sets the timeline, instance and location of a session on a primary.
func (s *session) readInstance(ctx context.Context) error {
	if err := s.readTimeline(ctx); err != nil {
		return err
	}
	a, err := s.query(ctx, `SELECT system_identifier, (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint,`+
		` current_database(), inet_server_addr(), current_setting('port'), host(inet_server_addr()) FROM pg_control_system()`)
	if s.withheld(err) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("identify the server: %w", err)
	}
	r := a.rows[0]
	s.instance = sqldriver.Fingerprint(r.text(0), r.text(1), r.text(2), s.timeline)
	if s.name = net.JoinHostPort(r.text(5), r.text(4)); r.text(5) == "" {
		s.name = s.conn.Conn().RemoteAddr().String() // a Unix socket
	}
	s.location = sqldriver.Fingerprint(r.text(3), r.text(4))
	s.server.Process, s.server.Location = sqldriver.Fingerprint(r.text(0), r.text(1), r.text(4)), s.location
	return nil
}

func (p *participant) serverOf(s *session) sqldriver.Server {
	seen := sqldriver.Server{
		ID: "timeline " + strconv.FormatUint(s.timeline, 10), Timeline: s.timeline,
		Instance: s.instance, Location: s.location, Host: s.name, DSN: s.dsn, Marks: marks{s, p},
	}
	if registered := p.registration.Identity; registered != "" && s.databaseID != registered {
		seen.OtherIdentity = s.databaseID
	}
	return seen
}

// admit checks that a session's server is the current primary, or records that it has taken over.
func (p *participant) admit(ctx context.Context, s *session) (err error) {
	if err := s.readInstance(ctx); err != nil {
		return err
	}
	seen := p.serverOf(s)
	if s.instance != "" && p.servers.Recorded(seen) {
		seen.Marks = briefMarks{marks{s, p}}
	}
	s.generation, err = p.servers.Admit(ctx, seen)
	if err == nil {
		if p.severalHosts.Load() {
			s.server.Address = s.conn.Conn().RemoteAddr().String()
		}
		s.uncount = p.share.Opened(s.server)
		p.label(ctx, s)
	}
	return p.explainTables(ctx, s, err)
}

// PrimaryState implements [participants.PrimaryWitness].
func (p *participant) PrimaryState(ctx context.Context, key string) participants.PrimaryState {
	return p.servers.PrimaryState(ctx, key)
}

// likelyPrimary picks the server that a registration inspects: the recorded instance, or else one with
// its synchronous standbys, or else the newest. The open driver makes its own choice.
func likelyPrimary(ctx context.Context, sessions []*session, recorded string) *session {
	if at := slices.IndexFunc(sessions, func(s *session) bool { return len(sessions) == 1 || recorded != "" && s.instance == recorded }); at >= 0 {
		return sessions[at]
	}
	newest := sessions[0]
	for _, s := range sessions {
		if found, err := s.readReplication(ctx); err == nil && found.names != "" && found.check() == nil {
			return s
		}
		if s.timeline > newest.timeline {
			newest = s
		}
	}
	return newest
}

// receivesMarkers reports whether a subscription to the marker table is connected to its publisher.
func (s *session) receivesMarkers(ctx context.Context, schema string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	a, err := s.query(ctx, `SELECT 1 FROM pg_stat_subscription s JOIN pg_subscription_rel r ON r.srsubid = s.subid`+
		` JOIN pg_class c ON c.oid = r.srrelid JOIN pg_namespace n ON n.oid = c.relnamespace`+
		` WHERE s.received_lsn IS NOT NULL AND n.nspname = $1 AND c.relname = 'decree_branch'`, schema)
	return len(a.rows) > 0, err
}

// checkCutOver refuses to move a participant to a logical replica that is still subscribed. Commits that
// have yet to arrive there would be reported as lost.
func (i *inspection) checkCutOver(ctx context.Context) error {
	if i.previous == "" || i.previous == i.identity {
		return nil
	}
	a, err := i.query(ctx, `SELECT quote_ident(s.subname) FROM pg_subscription_rel r JOIN pg_subscription s ON s.oid = r.srsubid`+
		` JOIN pg_class c ON c.oid = r.srrelid JOIN pg_namespace n ON n.oid = c.relnamespace`+
		` WHERE s.subenabled AND n.nspname = $1 AND c.relname = 'decree_branch'`, i.cfg.Schema)
	if err != nil && !i.withheld(err) {
		return fmt.Errorf("list the subscriptions: %w", err)
	}
	for _, r := range a.rows {
		i.problem("the database is still replicating from another server: stop the writes, let it catch up, and run ALTER SUBSCRIPTION %s DISABLE", r.text(0))
	}
	return nil
}
