package mysql

import (
	"context"
	"errors"
	"fmt"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// errFailedOver discards an answer from a server that was replaced while the call was running.
var errFailedOver = errors.New("the database failed over during the call")

// errMoved reports a connection that no longer leads to the server that it was opened to.
var errMoved = errors.New("a proxy has moved an open connection to another server: configure it to close connections at a failover")

// admit refuses a former primary, and records a server that has taken over.
func (d *dialer) admit(ctx context.Context, s *session, info sqldriver.ServerInfo) error {
	seen, err := d.describe(ctx, s)
	if err != nil {
		return err
	}
	s.serverID, s.servers = seen.ID, d.servers
	s.generation, err = d.servers.Admit(ctx, seen)
	if err == nil {
		info.Process, info.Location = sqldriver.Fingerprint(seen.ID, seen.Location, s.owner.Started), seen.Location
		s.uncount = d.share.Opened(info)
	}
	return err
}

// describe reads what distinguishes a session's server from its replicas and clones. Its ID is not
// enough, because many MariaDB servers keep the default server_id.
func (d *dialer) describe(ctx context.Context, s *session) (sqldriver.Server, error) {
	row, err := s.row(ctx, "SELECT @@global."+s.server.idVariable+", "+readOnlyServer+", @@global.hostname, @@global.port, @@global.datadir")
	if err != nil {
		return sqldriver.Server{}, err
	}
	seen := sqldriver.Server{
		ID: fmt.Sprint(s.server.idVariable, " ", row[0]), ReadOnly: fmt.Sprint(row[1]) != "0",
		Location: sqldriver.Fingerprint(row[2], row[3], row[4]), Host: fmt.Sprint(row[2], ":", row[3]), DSN: s.dsn, Marks: marks{s, d.sql},
	}
	seen.Instance = sqldriver.Fingerprint(seen.ID, seen.Location, s.owner.Started, s.database)
	if d.servers.Recorded(seen) {
		return seen, nil
	}
	replicating, err := s.number(ctx, "SELECT "+s.server.replicating)
	if seen.Replicating = replicating != 0; seen.Replicating {
		var oneWay int64
		oneWay, err = s.number(ctx, "SELECT SUM(state LIKE 'Waiting for % to send event' OR state LIKE 'Queueing % event%') > 0 AND SUM(command LIKE 'Binlog Dump%') = 0 FROM "+sessionList)
		seen.OneWay = oneWay != 0
	}
	return seen, err
}

// PrimaryState implements [participants.PrimaryWitness].
func (p *participant) PrimaryState(ctx context.Context, key string) participants.PrimaryState {
	return p.servers.PrimaryState(ctx, key)
}

// hosts implements [sqldriver.Hosts] for a DSN with one address.
type hosts struct{ p *participant }

func (hosts) Several() bool { return false }

func (h hosts) Survey(ctx context.Context, _ bool, visit func([]sqldriver.Server)) {
	if dsn, err := h.p.cfg.DSN.Resolve(); err == nil {
		h.SurveyDSN(ctx, dsn, visit)
	}
}

func (h hosts) SurveyDSN(ctx context.Context, dsn string, visit func([]sqldriver.Server)) {
	d := h.p.pool.dialer
	unchecked := *d
	unchecked.identity, unchecked.share = "", nil
	s, err := unchecked.dialDSN(ctx, dsn, false)
	if err != nil {
		if atConnectionLimit(err) {
			err = sqldriver.ErrFull
		}
		visit([]sqldriver.Server{{Unusable: err}})
		return
	}
	defer s.close()
	ctx, cancel := context.WithTimeout(ctx, d.timeout)
	defer cancel()
	seen, err := d.describe(ctx, s)
	switch {
	case err != nil:
		seen.Unusable = err
	case seen.ReadOnly:
		seen.Unusable = errReadOnly
	case d.identity != "" && !d.servers.Recorded(seen):
		if seen.OtherIdentity, seen.Unusable = d.identityAt(ctx, s); seen.OtherIdentity == d.identity {
			seen.OtherIdentity = ""
		}
	}
	visit([]sqldriver.Server{seen})
}

func (h hosts) Borrow(ctx context.Context, visit func(sqldriver.Server)) bool {
	for _, pool := range []*pool{h.p.pool, h.p.branchPool} {
		s := pool.pop()
		if s == nil {
			continue
		}
		pool.noteLent(s)
		if !s.usable(ctx) {
			s.dead = true
		} else if seen, err := pool.dialer.describe(ctx, s); err == nil && s.describeAccount(ctx) == nil { // The password may have been set back.
			visit(seen)
		}
		if !pool.keep(s) {
			s.close()
		}
		return true
	}
	return h.p.pool.open() > 0 // A branch can keep its session for hours, even a dead one.
}

// readServerID returns a name that differs between a primary and its replicas.
func (s *session) readServerID(ctx context.Context) (string, error) {
	row, err := s.row(ctx, "SELECT @@global."+s.server.idVariable)
	if err != nil {
		return "", err
	}
	return fmt.Sprint(s.server.idVariable, " ", row[0]), nil
}

// current reports whether no other server has taken over since the session was opened.
func (s *session) current() bool { return s.servers == nil || s.servers.Current(s.generation) }

// checkUnmoved fails if a proxy has moved the session to another server. The pool then reconnects,
// so that the server is checked like any other.
func (s *session) checkUnmoved(ctx context.Context) error {
	if s.servers == nil {
		return nil
	}
	id, err := s.readServerID(ctx)
	if err != nil || id == s.serverID {
		return err
	}
	s.misdirected = true
	return fmt.Errorf("%w (it led to %s, and now leads to %s)", errMoved, s.serverID, id)
}
