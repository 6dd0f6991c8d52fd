package postgres

import (
	"cmp"
	"context"
	"errors"
	"net"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/decree-tx/decree/participants/postgres/pgerr"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// locateWait bounds how long a driver's first connections wait to learn which host is the primary.
const locateWait = time.Second

// hosts implements sqldriver.Hosts, and remembers which host of the DSN is the primary.
type hosts struct {
	// Set once by newHosts.
	p          *participant
	located    chan struct{} // closed when a survey has found the primary or has ended
	setLocated func()

	primary    atomic.Value // the result of hostName
	replicated atomic.Value // the instance of the last primary that was seen with a standby
}

func newHosts(p *participant) *hosts {
	h := &hosts{p: p, located: make(chan struct{})}
	h.setLocated = sync.OnceFunc(func() { close(h.located) })
	return h
}

func hostName(host string, port uint16) string {
	return net.JoinHostPort(host, strconv.Itoa(int(port)))
}

func (h *hosts) isPrimary(host string, port uint16) bool {
	return h.primary.Load() == hostName(host, port)
}

// primaryFirst reorders the hosts, so that a new connection does not wait for those that are down.
func (h *hosts) primaryFirst(ctx context.Context, cc *pgx.ConnConfig) {
	select {
	case <-h.located:
	default:
		h.p.servers.RequestSurvey()
		select {
		case <-h.located:
		case <-time.After(locateWait):
		case <-ctx.Done():
		}
	}
	var ordered, rest []*pgconn.FallbackConfig
	for _, f := range allFallbacks(cc) {
		if h.isPrimary(f.Host, f.Port) {
			ordered = append(ordered, f)
		} else {
			rest = append(rest, f)
		}
	}
	ordered = append(ordered, rest...)
	cc.Host, cc.Port, cc.TLSConfig, cc.Fallbacks = ordered[0].Host, ordered[0].Port, ordered[0].TLSConfig, ordered[1:]
}

func (h *hosts) Several() bool { return h.p.severalHosts.Load() }

func (h *hosts) Survey(ctx context.Context, _ bool, visit func([]sqldriver.Server)) {
	if dsn, err := h.p.cfg.DSN.Resolve(); err == nil {
		h.SurveyDSN(ctx, dsn, visit)
	}
}

func (h *hosts) SurveyDSN(ctx context.Context, dsn string, visit func([]sqldriver.Server)) {
	defer h.setLocated()
	cc, err := connConfigFor(dsn, h.p.registration, h.p.cfg)
	if err != nil {
		visit([]sqldriver.Server{{Unusable: err}})
		return
	}
	if current, _ := h.p.cfg.DSN.Resolve(); dsn == current {
		h.p.severalHosts.Store(hasSeveralHosts(cc))
	}
	sessions, problems := connectAll(ctx, splitHosts(cc), h.p.logins, h.p.login(false), h.remember)
	defer closeAll(ctx, sessions)
	servers := make([]sqldriver.Server, len(sessions))
	for i, s := range sessions {
		if s != nil {
			s.dsn = dsn
			servers[i] = h.p.serverOf(s)
			if servers[i].OtherIdentity != "" && problems[i] == nil {
				servers[i].OneWay, problems[i] = s.receivesMarkers(ctx, h.p.cfg.Schema)
			}
		}
		servers[i].Unusable, servers[i].ReadOnly = explainConnect(h.p.cfg.DSN, problems[i]), errors.Is(problems[i], errReadOnly)
		if pgerr.Code(problems[i]) == tooManyConnections {
			servers[i].Unusable = sqldriver.ErrFull
		}
	}
	visit(servers)
	for i, s := range sessions {
		if problems[i] == nil && h.p.servers.Recorded(servers[i]) {
			h.remember(s)
			h.p.relabel(ctx, s)
		}
	}
}

// remember notes the host of a survey's session if it is the primary.
func (h *hosts) remember(s *session) {
	if h.p.servers.Recorded(h.p.serverOf(s)) {
		h.primary.Store(s.host)
		h.setLocated()
	}
}

// idleOnly is the key of a context value that keeps the pool from opening a connection.
type idleOnly struct{}

var errNoneIdle = errors.New("no connection is idle")

func (h *hosts) Borrow(ctx context.Context, visit func(sqldriver.Server)) bool {
	if h.p.pool.Stat().IdleConns() == 0 {
		return h.p.open.Load() > 0
	}
	conn, err := h.p.pool.Acquire(context.WithValue(ctx, idleOnly{}, true))
	if err != nil {
		return true
	}
	defer conn.Release()
	s := sessionOf(conn.Conn().PgConn())
	if a, err := s.query(ctx, `SELECT current_setting('transaction_read_only') = 'on'`); err == nil && s.readInstance(ctx) == nil {
		seen := h.p.serverOf(s)
		seen.ReadOnly = a.rows[0].bool(0)
		visit(seen)
	}
	return true
}

// connectAll connects to several hosts at once, and returns a session or a problem for each. A primary that is read-only
// has both. It passes each session to reached as soon as that is open.
func connectAll(ctx context.Context, hosts []*pgconn.Config, logins *sqldriver.Logins, login sqldriver.Login, reached func(*session)) ([]*session, []error) {
	sessions, problems := make([]*session, len(hosts)), make([]error, len(hosts))
	var all sync.WaitGroup
	for i, host := range hosts {
		readOnlyOK := false // A name can have several addresses, and pgx uses the first that passes.
		host.ValidateConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
			s := newSession(conn)
			info, err := s.identify(ctx, "")
			problems[i] = cmp.Or(err, info.check(""))
			if err = problems[i]; err == nil || readOnlyOK && errors.Is(err, errReadOnly) {
				err = s.readInstance(ctx)
			}
			if err != nil {
				return setUpError{err}
			}
			return nil
		}
		all.Go(func() {
			conn, err := pgconn.ConnectConfig(ctx, guardLogins(host, logins, login))
			if readOnlyOK = errors.Is(err, errReadOnly); readOnlyOK {
				conn, err = pgconn.ConnectConfig(ctx, guardLogins(host, logins, login))
			}
			if err != nil {
				problems[i] = err
				return
			}
			sessions[i] = sessionOf(conn)
			sessions[i].host = hostName(host.Host, host.Port)
			reached(sessions[i])
		})
	}
	all.Wait()
	return sessions, problems
}

// survey returns a session on each writable server of one database. An empty identity means the first database that
// is listed.
func survey(ctx context.Context, hosts []*pgconn.Config, logins *sqldriver.Logins, login sqldriver.Login, identity string) (found []*session) {
	sessions, problems := connectAll(ctx, hosts, logins, login, func(*session) {})
	for i, s := range sessions {
		if problems[i] == nil && s.databaseID == cmp.Or(identity, s.databaseID) {
			found, identity = append(found, s), s.databaseID
		} else {
			closeAll(ctx, sessions[i:i+1])
		}
	}
	return found
}

// splitHosts returns one configuration for each host of a DSN. A host may have several fallbacks,
// such as with and without TLS.
func splitHosts(cc *pgx.ConnConfig) (hosts []*pgconn.Config) {
	for _, next := range allFallbacks(cc) {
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

// allFallbacks returns everything that pgx tries, in order.
func allFallbacks(cc *pgx.ConnConfig) []*pgconn.FallbackConfig {
	return append([]*pgconn.FallbackConfig{{Host: cc.Host, Port: cc.Port, TLSConfig: cc.TLSConfig}}, cc.Fallbacks...)
}

func hasSeveralHosts(cc *pgx.ConnConfig) bool {
	return slices.ContainsFunc(cc.Fallbacks, func(f *pgconn.FallbackConfig) bool { return f.Host != cc.Host || f.Port != cc.Port })
}

func closeAll(ctx context.Context, sessions []*session) {
	for _, s := range sessions {
		if s != nil {
			s.close(ctx)
		}
	}
}
