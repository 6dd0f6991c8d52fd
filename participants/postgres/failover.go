package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/postgres/pgerr"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// A primary that was replaced may still be running, and its connections keep working. So if the DSN
// lists several hosts, the driver surveys the others for a newer timeline.
const (
	// surveyInterval bounds how long a replaced primary stays in use. A survey costs each of the
	// other servers one connection.
	surveyInterval = 2 * time.Second
	// surveyReuse lets connections that are opened together share one survey.
	surveyReuse = 250 * time.Millisecond
	// surveyWait bounds how long a host that does not answer delays a new connection.
	surveyWait = time.Second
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
		if !slices.Contains([]string{permissionDenied, featureNotSupported, wrongObjectState, undefinedFunction, internalError}, pgerr.Code(err)) || s.conn.IsClosed() {
			return fmt.Errorf("read the server's timeline: %w", err)
		}
	}
	return nil
}

// primary is the server of the most recently admitted connection.
type primary struct {
	address  string
	timeline uint64
}

// admit checks that a session's server is the current primary, or records that it has taken over.
func (p *participant) admit(ctx context.Context, s *session) (err error) {
	s.generation, err = p.servers.Admit(ctx, sqldriver.Server{
		ID: "timeline " + strconv.FormatUint(s.timeline, 10), Timeline: s.timeline, Marks: marks{s, p.sql},
	})
	if err != nil {
		return p.explainTables(ctx, s, err)
	}
	p.primary.Store(&primary{s.conn.Conn().RemoteAddr().String(), s.timeline})
	return nil
}

// marks implements sqldriver.Marks.
type marks struct {
	s   *session
	sql marker.Postgres
}

func (m marks) HasMark(ctx context.Context, key string) (bool, error) {
	a, err := m.s.query(ctx, m.sql.States, "{"+key+"}")
	return len(a.rows) > 0, err
}

func (m marks) WriteMark(ctx context.Context, key string) error {
	_, err := m.s.query(ctx, m.sql.Mark, key)
	return err
}

// watchHosts surveys the hosts at intervals and on request, until Close.
func (p *participant) watchHosts() {
	var last time.Time
	for {
		done := make(chan struct{})
		select {
		case done = <-p.surveyWanted:
		case <-time.After(surveyInterval):
		case <-p.ctx.Done():
			return
		}
		if time.Since(last) >= surveyReuse {
			p.adoptNewest(p.ctx)
			last = time.Now()
		}
		close(done)
	}
}

// awaitSurvey runs before a new connection, which would otherwise settle for the first listed host
// although another has been promoted.
func (p *participant) awaitSurvey(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, surveyWait)
	defer cancel()
	done := make(chan struct{})
	select {
	case p.surveyWanted <- done:
	case <-ctx.Done():
	}
	select {
	case <-done:
	case <-ctx.Done():
	}
}

// adoptNewest switches to a listed host that has a newer timeline than the server in use.
func (p *participant) adoptNewest(ctx context.Context) {
	if !p.severalHosts.Load() {
		return
	}
	cc, err := connConfig(p.registration, p.cfg)
	if err != nil {
		return // the next connection reports it
	}
	current, connect := p.primary.Load(), cc.DialFunc
	cc.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		if address == current.address {
			return nil, errors.New("this server is already in use")
		}
		return connect(ctx, network, address)
	}
	found := survey(ctx, cc, p.registration.Identity)
	defer closeAll(ctx, found)
	ctx, cancel := context.WithTimeout(ctx, cc.ConnectTimeout)
	defer cancel()
	for _, s := range found {
		if s.timeline <= current.timeline {
			return
		}
		err := p.admit(ctx, s)
		if err == nil {
			return
		}
		if !errors.Is(err, sqldriver.ErrFormerPrimary) && p.ctx.Err() == nil {
			p.alarm.raise("cannot switch to the server with the newest timeline; will retry", "timeline", s.timeline, "error", err)
		}
	}
}

// survey connects to all hosts of a DSN at once. It returns a session on each writable server of one
// database, with the highest timeline first. An empty identity means the first database that is listed.
func survey(ctx context.Context, cc *pgx.ConnConfig, identity string) (found []*session) {
	hosts := splitHosts(cc)
	sessions, identities := make([]*session, len(hosts)), make([]string, len(hosts))
	var all sync.WaitGroup
	for i, host := range hosts {
		host.ValidateConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
			s := newSession(conn)
			info, err := s.identify(ctx, "")
			if err = cmp.Or(err, info.check(identity)); err != nil {
				return err
			}
			identities[i] = info.identity
			return s.readTimeline(ctx)
		}
		all.Go(func() {
			if conn, err := pgconn.ConnectConfig(ctx, host); err == nil {
				sessions[i] = sessionOf(conn)
			}
		})
	}
	all.Wait()
	for i, s := range sessions {
		switch {
		case s == nil:
		case len(found) == 0 || identities[i] == identity:
			found, identity = append(found, s), identities[i]
		default:
			closeAll(ctx, sessions[i:i+1])
		}
	}
	slices.SortStableFunc(found, func(a, b *session) int { return cmp.Compare(b.timeline, a.timeline) })
	return found
}

// splitHosts returns one configuration for each host of a DSN. A host may have several fallbacks,
// such as with and without TLS.
func splitHosts(cc *pgx.ConnConfig) (hosts []*pgconn.Config) {
	first := &pgconn.FallbackConfig{Host: cc.Host, Port: cc.Port, TLSConfig: cc.TLSConfig}
	for _, next := range append([]*pgconn.FallbackConfig{first}, cc.Fallbacks...) {
		if n := len(hosts) - 1; n >= 0 && hosts[n].Host == next.Host && hosts[n].Port == next.Port {
			hosts[n].Fallbacks = append(hosts[n].Fallbacks, next)
			continue
		}
		host := cc.Config.Copy()
		host.Host, host.Port, host.TLSConfig, host.Fallbacks = next.Host, next.Port, next.TLSConfig, nil
		hosts = append(hosts, host)
	}
	return hosts
}

func hasSeveralHosts(cc *pgx.ConnConfig) bool {
	return slices.ContainsFunc(cc.Fallbacks, func(f *pgconn.FallbackConfig) bool { return f.Host != cc.Host || f.Port != cc.Port })
}

func closeAll(ctx context.Context, sessions []*session) {
	for _, s := range sessions {
		s.close(ctx)
	}
}
