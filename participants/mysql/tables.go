package mysql

import (
	"cmp"
	"context"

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
