package postgres

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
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
	return buildTemplate(r, cluster, number, o, marker.Postgres.Template)
}

// templateForm is one of the methods of marker.Postgres that return a template.
type templateForm func(sql marker.Postgres, a marker.Application, isolation string) marker.Template

func buildTemplate(r participants.Registration, cluster string, number int, o participants.BranchOptions, form templateForm) (participants.BranchTemplate, error) {
	cfg, err := parseConfig(r.Config)
	if err != nil {
		return participants.BranchTemplate{}, err
	}
	sql, err := marker.NewPostgres(cfg.Schema)
	if err != nil {
		return participants.BranchTemplate{}, err
	}
	return sqldriver.Templates{
		Dialect: "postgres", Identity: r.Identity, Schema: cmp.Or(cfg.Schema, marker.PostgresSchema),
		LockTimeout: time.Duration(cfg.LockTimeout), Serializable: cfg.Serializable,
		Build: func(a marker.Application, isolation string) marker.Template { return form(sql, a, isolation) },
	}.For(cluster, number, o)
}

// ConfirmPrepared implements [participants.Confirmer]. It takes one round trip for
// a branch that began with decree's marker statement, and a second one if replication is synchronous.
// Concurrent calls share both.
func (p *participant) ConfirmPrepared(ctx context.Context, b participants.Branch) (vote participants.Vote, err error) {
	p.share.Touch()
	if err := cmp.Or(p.servers.Ready(ctx), p.servers.Writable()); err != nil {
		return participants.Vote{}, err
	}
	name, err := sqldriver.NameOf(b)
	confirmed := false
	if err == nil {
		confirmed, err = p.confirmInGroup(ctx, branch{b, name})
	}
	if confirmed {
		return participants.Yes(), nil
	}
	if err == nil {
		err = p.withSession(ctx, func(s *session) (err error) {
			vote, err = p.confirm(ctx, s, branch{b, name})
			return err
		})
	}
	if err != nil {
		return participants.Vote{}, fmt.Errorf("confirm %s: %w", b.Name(), err)
	}
	return vote, nil
}

// confirm checks one branch. Unlike a group, it explains a no vote, and accepts a branch without a marker row.
func (p *participant) confirm(ctx context.Context, s *session, b branch) (participants.Vote, error) {
	gid := b.name.GID()
	found, unlogged, err := p.queryPrepared(ctx, s, p.sql.Confirm, gid, b.name.PostgresLock())
	if err != nil {
		return participants.Vote{}, err
	}
	var database, owner, role string
	var here, mayEnd, marked, synchronous bool
	for _, r := range found.rows {
		database, here, owner, mayEnd, role, marked = r.text(0), r.text(0) == s.databaseOID, r.text(1), r.bool(2), r.text(3), r.bool(4)
		synchronous = r.bool(5)
	}
	if table := unlogged[gid]; table != "" && mayEnd {
		return participants.No("%s", unloggedRefusal(table)), nil
	}
	if here && mayEnd && marked {
		return p.voteOnceReplicated(ctx, s, b, synchronous) // its own marker row excludes any other
	}
	look, err := s.query(ctx, p.sql.Look, gid, b.Cluster)
	if err != nil {
		return participants.Vote{}, err
	}
	ended, err := parseRecord(look.rows[0], 0)
	switch {
	case err != nil:
		return participants.Vote{}, err
	case ended.Status != participants.StatusUnknown:
		return sqldriver.AlreadyEnded(ended.Status), nil
	case len(found.rows) == 0:
		return participants.No("the branch is not prepared in the registered database. If the application caught an SQL error," +
			" PostgreSQL rolled back at PREPARE TRANSACTION without reporting it. Otherwise, the application did not prepare, or its pool points at another server"), nil
	case !here:
		name, err := s.query(ctx, `SELECT (SELECT datname FROM pg_database WHERE oid = $1)`, database)
		if err != nil {
			return participants.Vote{}, err
		}
		return participants.No("the application's pool points at another database: the branch was prepared in %q, not in the registered one."+
			" Run there: ROLLBACK PREPARED '%s'", name.rows[0].text(0), gid), nil
	case !mayEnd:
		advice, err := s.adviceToFinish(ctx, gid)
		if err != nil {
			return participants.Vote{}, err
		}
		return participants.No("role %q prepared the branch, so decree's role %q cannot end it. Run as the first: ROLLBACK PREPARED '%s', or %s",
			owner, role, gid, cmp.Or(advice, "as a superuser")), nil
	}
	// The note must be durable before the decision: once the branch has committed, it
	// may be the only way to prove that.
	if _, err := s.query(ctx, p.sql.Note, b.name.PostgresNoteKey(), gid); err != nil {
		return participants.Vote{}, err
	}
	return p.voteOnceReplicated(ctx, s, b, synchronous)
}

// voteOnceReplicated votes yes when the synchronous standbys have a prepared branch. The application's
// PREPARE TRANSACTION does not prove that: it may still be waiting, and it succeeds if it is cancelled.
func (p *participant) voteOnceReplicated(ctx context.Context, s *session, b branch, synchronous bool) (participants.Vote, error) {
	if !synchronous {
		return participants.Yes(), nil
	}
	if missing := p.noStandby.Load(); missing != nil {
		return participants.Vote{}, *missing
	}
	if err := p.awaitStandbys(ctx, s, b.Cluster); err != nil {
		p.suspectStandbys()
		return participants.Vote{}, fmt.Errorf("wait for the synchronous standbys: %w", err)
	}
	return participants.Yes(), nil
}

// commitWithoutMarker determines the outcome of a branch that is no longer prepared
// if a missing marker row would prove nothing: the branch was confirmed without one, or
// the table was dropped since. If that applies, done and err are the results of tryCommit.
func (p *participant) commitWithoutMarker(ctx context.Context, s *session, b branch) (applies, done bool, err error) {
	batch := s.batch(ctx)
	batch.query(p.sql.NotedStatus, b.name.PostgresNoteKey())
	batch.query(p.sql.RestoredAt)
	responses, err := sendAll(batch)
	if err != nil {
		return false, false, err
	}
	var hazard error
	if note, restored := responses[0].rows, responses[1].rows; len(note) > 0 {
		switch note[0].text(0) {
		case "committed":
			return true, true, p.awaitStandbys(ctx, s, b.Cluster)
		case "in progress":
			return true, false, nil // another session is finishing it
		case "aborted":
			return false, false, nil // the tombstone records it
		}
		hazard = &participants.Heuristic{Receipt: txn.HeuristicHazard,
			Detail: "the branch was prepared without a marker row, and the server no longer knows whether its transaction committed"}
	} else if len(restored) == 0 {
		return false, false, nil
	} else if at, err := restored[0].number(0); err != nil || int64(b.TxID.Time()) >= at {
		return false, false, err
	}
	seen, err := p.readState(ctx, s, b)
	switch {
	case err != nil || seen.row.Status != participants.StatusUnknown:
		return false, false, err
	case seen.prepared || seen.held:
		return true, false, nil
	}
	return true, false, cmp.Or(hazard, sqldriver.LostProof())
}

// sendAll sends a batch in which every statement must succeed.
func sendAll(b *batch) ([]response, error) {
	responses, err := b.send()
	for _, a := range responses {
		err = cmp.Or(err, a.err)
	}
	return responses, err
}
