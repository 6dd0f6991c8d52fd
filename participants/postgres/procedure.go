package postgres

import (
	"context"
	"fmt"
	"strings"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
)

// This file installs and finds the optional procedure that writes an application's marker row.

var (
	_ participants.ProcedureDriver  = Driver{}
	_ participants.ProcedureChecker = (*participant)(nil)
)

// ProcedureTemplate implements [participants.ProcedureDriver].
func (Driver) ProcedureTemplate(r participants.Registration, cluster string, number int, o participants.BranchOptions) (participants.BranchTemplate, error) {
	return buildTemplate(r, cluster, number, o, marker.Postgres.ProcedureTemplate)
}

// HasProcedure implements [participants.ProcedureChecker].
func (p *participant) HasProcedure(ctx context.Context) (found bool, err error) {
	if err := p.servers.Paused(); err != nil {
		return false, err
	}
	err = p.withSession(ctx, func(s *session) error {
		a, err := s.query(ctx, p.sql.FindProcedure())
		found = len(a.rows) > 0
		return err
	})
	if err != nil {
		return false, fmt.Errorf("look for the procedure %s: %w", marker.PostgresProcedure, err)
	}
	return found, nil
}

// tryInstallProcedure logs the SQL for an administrator if the role cannot install the procedure. It fails only
// if the schema's name is invalid.
func (s *session) tryInstallProcedure(ctx context.Context, schema string, log hclog.Logger) error {
	sql, err := marker.NewPostgres(schema)
	if err != nil {
		return err
	}
	if err := s.installProcedure(ctx, sql); err != nil {
		log.Info("cannot create an optional procedure that makes blocks faster; the owner of decree_branch can run the SQL",
			"error", err, "sql", strings.Join(sql.CreateProcedure(), ";\n")+";")
	}
	return nil
}

// installProcedure creates or repairs the procedure. Nothing depends on it, so it waits only briefly for
// locks, and not at all for standbys.
func (s *session) installProcedure(ctx context.Context, sql marker.Postgres) error {
	if a, err := s.query(ctx, sql.FindProcedure()); err != nil || len(a.rows) > 0 {
		return err
	}
	defer s.rollback(ctx)
	b := s.batch(ctx)
	b.execOnce("BEGIN")
	b.execOnce("SET LOCAL lock_timeout = '1s'")
	b.execOnce("SET LOCAL synchronous_commit = local")
	b.execOnce(sql.LockTables)
	for _, statement := range sql.CreateProcedure() {
		b.execOnce(statement)
	}
	b.execOnce("COMMIT")
	_, err := sendAll(b)
	return err
}
