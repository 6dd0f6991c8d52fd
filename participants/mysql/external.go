package mysql

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/sqldriver"
)

var (
	_ participants.SQLDriver = Driver{}
	_ participants.Confirmer = (*participant)(nil)
)

// BranchTemplate implements [participants.SQLDriver].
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
		LockTimeout: time.Duration(cfg.LockTimeout),
		Build: func(a marker.Application, isolation string) marker.Template {
			a.AnyEngine, a.AcceptedTables = cfg.Accept.Has(nontransactionalFinding), acceptedTables(cfg.Accept)
			return sql.Template(a, isolation)
		},
	}.For(cluster, number, o)
}

// ConfirmPrepared implements [participants.Confirmer]. It takes one round trip, unless the
// semi-synchronous replicas may not have the branch.
//
// XA RECOVER lists the branches of every database on the server. Only the marker
// row shows that a branch belongs to this one, and names the session that must be
// out of the way before the branch can be ended, so the row is required.
func (p *participant) ConfirmPrepared(ctx context.Context, b participants.Branch) (participants.Vote, error) {
	p.share.Touch()
	if err := cmp.Or(p.servers.Ready(ctx), p.servers.Writable()); err != nil {
		return participants.Vote{}, err
	}
	var seen preparedState
	name, err := sqldriver.NameOf(b)
	if err == nil {
		seen, err = p.readPrepared(ctx, name)
	}
	if err == nil && seen.vote(name) == participants.Yes() {
		if seen.semiSync {
			err = p.awaitReplicas(ctx, b.Cluster)
		} else if seen.inherited {
			err = p.awaitReplicasIfSemiSync(ctx, b.Cluster)
		}
	}
	if err == nil && seen.detached {
		err = p.rememberDetached(ctx, name)
	}
	if err != nil {
		return participants.Vote{}, fmt.Errorf("confirm %s: %w", b.Name(), err)
	}
	return seen.vote(name), nil
}

// rememberDetached lets the branch's commit skip the checks that have just passed.
func (p *participant) rememberDetached(ctx context.Context, name marker.Branch) error {
	e, err := p.branches.lock(ctx, name.GID())
	if err != nil {
		return err
	}
	defer p.branches.unlock(name.GID(), e)
	if e.held == nil {
		e.held = foreignBranch()
	}
	return nil
}

func (s preparedState) vote(name marker.Branch) participants.Vote {
	_, hasOwner := marker.ParseMySQLOwner(s.owner)
	switch {
	case s.visible:
		return sqldriver.AlreadyEnded(s.record().Status)
	case !s.listed && s.known:
		return participants.No("the branch was started but is not prepared: the application did not run XA PREPARE, or ignored its error")
	case !s.listed:
		return participants.No("the branch is not prepared in the registered database: the application ignored an SQL error that rolled it back," +
			" did not prepare it, or has a pool that points at another server")
	case !s.known:
		return participants.No("the prepared branch has no marker row here: the pool points at another database, or the begin statements were skipped."+
			" Run: XA ROLLBACK %s", name.XID())
	case !hasOwner:
		return participants.No("decree cannot end the branch, because its marker row names no session: use the begin statements from enlist."+
			" Run: XA ROLLBACK %s", name.XID())
	}
	return participants.Yes()
}
