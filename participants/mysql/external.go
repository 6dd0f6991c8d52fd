package mysql

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/sqldriver"
)

var (
	_ participants.TemplateDriver = Driver{}
	_ participants.Confirmer      = (*participant)(nil)
)

// BranchSQL implements [participants.SQLDriver]. On MariaDB the first statement
// fails with the reason. That is not an error here, because a program that manages
// the connection itself can still run the branch.
func (d Driver) BranchSQL(r participants.Registration, b participants.Branch) (participants.BranchSQL, error) {
	return sqldriver.BranchSQL(d, r, b)
}

// BranchTemplate implements [participants.TemplateDriver].
func (Driver) BranchTemplate(r participants.Registration, cluster string, number int, o participants.BranchOptions) (participants.BranchTemplate, error) {
	cfg, err := parseConfig(r.Config)
	if err != nil {
		return participants.BranchTemplate{}, err
	}
	sql, err := marker.NewMySQL(cfg.Schema)
	if err != nil {
		return participants.BranchTemplate{}, err
	}
	return sqldriver.Templates{
		Dialect: "mysql", Identity: r.Identity, Schema: cfg.Schema,
		LockTimeout: time.Duration(cfg.LockTimeout), Build: sql.Template,
	}.For(cluster, number, o)
}

// ConfirmPrepared implements [participants.Confirmer] in one round trip.
//
// XA RECOVER lists the branches of every database on the server. Only the marker
// row shows that a branch belongs to this one, and names the session that must be
// out of the way before the branch can be ended, so the row is required.
func (p *participant) ConfirmPrepared(ctx context.Context, b participants.Branch) (vote participants.Vote, err error) {
	name, err := sqldriver.NameOf(b)
	if err == nil {
		err = p.withSession(ctx, func(s *session) (err error) {
			vote, err = p.confirm(ctx, s, name)
			return err
		})
	}
	if err != nil {
		return participants.Vote{}, fmt.Errorf("confirm %s: %w", b.Name(), err)
	}
	return vote, nil
}

func (p *participant) confirm(ctx context.Context, s *session, name marker.Branch) (participants.Vote, error) {
	results, err := s.queryAll(ctx, "XA RECOVER;\nSET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED;\n"+p.sql.Look+";\n"+p.sql.Look, name.GID(), name.GID())
	if err != nil {
		return participants.Vote{}, err
	}
	if len(results) != 3 {
		return participants.Vote{}, fmt.Errorf("the server returned %d result sets, expected 3", len(results))
	}
	prepared, err := parseXIDs(results[0])
	if err != nil {
		return participants.Vote{}, err
	}
	uncommitted, err := parseRow(results[1])
	if err != nil {
		return participants.Vote{}, err
	}
	committed, err := parseRow(results[2])
	if err != nil {
		return participants.Vote{}, err
	}
	listed := slices.Contains(prepared, name.XID())
	_, hasOwner := marker.ParseMySQLOwner(uncommitted.owner)
	switch {
	case committed.known:
		committed.visible = true
		return sqldriver.AlreadyEnded(committed.record().Status), nil
	case !listed && uncommitted.known:
		return participants.No("the branch was started but is not prepared: the application did not run XA PREPARE, or ignored its error"), nil
	case !listed:
		return participants.No("the branch is not prepared in the registered database: the application ignored an SQL error that rolled it back," +
			" did not prepare it, or has a pool that points at another server"), nil
	case !uncommitted.known:
		return participants.No("the prepared branch has no marker row here: the pool points at another database, or the begin statements were skipped."+
			" Run: XA ROLLBACK %s", name.XID()), nil
	case !hasOwner:
		return participants.No("decree cannot end the branch, because its marker row names no session: use the begin statements from enlist."+
			" Run: XA ROLLBACK %s", name.XID()), nil
	}
	return participants.Yes(), nil
}
