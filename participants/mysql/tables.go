package mysql

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
	"github.com/decree-tx/decree/participants/sqldriver"
)

func (p *participant) checkTables(ctx context.Context, s *session) error {
	missing, err := missingTables(ctx, s, p.sql)
	if len(missing) > 0 {
		p.fences.Reset()
	}
	return cmp.Or(err, sqldriver.MissingTables(missing))
}

// isMissingTable reports whether err is about a table that does not exist. MySQL has a
// separate error if its schema does not exist either.
func isMissingTable(err error) bool {
	n := mysqlerr.Number(err)
	return n == errNoSuchTable || n == errNoSuchDatabase
}

// missingTables returns the names of the marker tables that do not exist.
func missingTables(ctx context.Context, s *session, sql marker.MySQL) (names []string, err error) {
	for _, read := range []struct {
		table, sql string
		args       []any
	}{{"decree_branch", sql.Look, []any{""}}, {"decree_fence", sql.Fence, []any{""}}, {"decree_resource", sql.Identity, nil}} {
		if _, err := s.query(ctx, read.sql, read.args...); isMissingTable(err) {
			names = append(names, read.table)
		} else if err != nil {
			return nil, err
		}
	}
	return names, nil
}

// proofLost reports whether decree_branch was restored after the branch's transaction began.
func (p *participant) proofLost(ctx context.Context, b participants.Branch) (lost bool, err error) {
	err = p.withSession(ctx, func(s *session) error {
		rows, err := s.query(ctx, p.sql.Look, marker.RestoredKey)
		if err != nil {
			return err
		}
		at, err := restoredAt(rows)
		lost = b.TxID.Time() < at
		return err
	})
	return lost, err
}

var _ participants.TableInspector = (*participant)(nil)

// InspectTables implements [participants.TableInspector]. Only a registration that finds no identity writes to
// decree_resource, so a write means that the tables were replaced.
func (p *participant) InspectTables(ctx context.Context) (found participants.Tables, err error) {
	if err := p.servers.Paused(); err != nil {
		return found, err
	}
	err = p.withSession(allowUnidentified(ctx, true), func(s *session) error {
		r, err := s.row(ctx, p.sql.Times+", @@global."+s.server.idVariable+", @@global.hostname, @@global.port, @@global.datadir")
		if err != nil {
			return err
		}
		found.Server = sqldriver.Fingerprint(r[2], r[3], r[4], r[5])
		if err = r[:2].scan(&found.Storage, &found.Loaded); err == nil && found.Storage == 0 {
			return errors.New("the server does not say when decree_branch was created")
		}
		if s.unidentified {
			found.Loaded = 1 // The row has yet to be loaded. No time has this value.
		}
		return err
	})
	return found, err
}

var errNoIdentity = errors.New("the identity was deleted")

type unidentifiedKey struct{}

// allowUnidentified says whether a call may use a new session although decree_resource is empty.
func allowUnidentified(ctx context.Context, allowed bool) context.Context {
	return context.WithValue(ctx, unidentifiedKey{}, allowed)
}

func allowsUnidentified(ctx context.Context) bool { return ctx.Value(unidentifiedKey{}) == true }

// admitsUnidentified reports whether a new session may serve one call despite an error of checkServer. Some tools create
// all tables before they load any. They then wait for the locks of prepared branches, so ending those must not wait for
// the identity. The recorded server process and the database's name identify the database instead.
func (d *dialer) admitsUnidentified(ctx context.Context, s *session, refusal error) bool {
	if allowsUnidentified(ctx) && errors.Is(refusal, errNoIdentity) {
		seen, err := d.describe(ctx, s)
		s.unidentified = err == nil && !seen.ReadOnly && d.servers.Recorded(seen)
	}
	return s.unidentified
}

// pausedIdentity returns the identity of a database that is paused, and "" for any other. It fails if the registration
// would have to write to a paused database, or could not share its pause.
func (i inspection) pausedIdentity(ctx context.Context, r participants.Registration) (string, error) {
	if len(r.PausedDatabases) == 0 {
		return "", nil
	}
	identity, unreadable := readIdentity(ctx, i.session, i.sql)
	if unreadable == nil && sqldriver.IsPaused(r, identity) {
		return identity, nil
	}
	at, err := i.session.row(ctx, "SELECT @@global.hostname, @@global.port, @@global.datadir")
	if err != nil {
		return "", err
	}
	switch paused := sqldriver.PausedAt(r, sqldriver.Fingerprint(at[0], at[1], at[2]), i.session.database); {
	case paused == "":
		return "", nil
	case paused != r.Name:
		return "", fmt.Errorf("the database is paused as %s, with other marker tables: register it after decree participant resume %[1]s", paused)
	case unreadable != nil:
		return "", fmt.Errorf("the database is paused, so decree will not create its marker tables (%w): finish the restore, "+
			"or give up the earlier commits with decree participant resume %s --accept-contents", unreadable, paused)
	}
	return identity, nil
}
