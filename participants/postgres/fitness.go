package postgres

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// These are the names of the findings that only this driver has.
const (
	// unloggedTable is followed by the table's name. It refuses only the transactions that write to that table.
	unloggedTable     = "unlogged-table"
	partialPageWrites = "partial-page-writes"
	hiddenFailover    = "hidden-failover"
	// weakIsolation is followed by a role's name, unless it is about the database's default.
	weakIsolation = "weak-isolation"
)

var findingNames = []string{
	sqldriver.AsyncStandby, hiddenFailover, participants.OtherCluster, partialPageWrites,
	sqldriver.RelaxedDurability, sqldriver.SecondPrimary, unloggedTable, weakIsolation,
}

// poolWait is how long a check waits for the pool, whose sessions may all be waiting for a standby.
const poolWait = 250 * time.Millisecond

var _ participants.FitnessChecker = (*participant)(nil)

// CheckFitness implements [participants.FitnessChecker].
func (p *participant) CheckFitness(ctx context.Context) (found []participants.Finding, err error) {
	if err := cmp.Or(p.servers.Paused(), p.servers.Writable()); err != nil {
		return nil, err
	}
	check := func(s *session) error {
		if err := p.checkTables(ctx, s); err != nil {
			return err
		}
		replicas, err := s.readReplication(ctx)
		if err := cmp.Or(err, replicas.check()); err != nil {
			return err
		}
		if replicas.standbys > 0 {
			p.hosts.replicated.Store(s.instance)
		}
		found, err = s.findings(ctx, p.cfg)
		found = slices.Concat(found, replicas.findings(p.severalHosts.Load(), p.hosts.replicated.Load() == s.instance), p.servers.Findings())
		return err
	}
	wait, cancel := context.WithTimeout(ctx, poolWait)
	defer cancel()
	if err = p.withSession(wait, check); err != nil && wait.Err() != nil && ctx.Err() == nil {
		err = p.withOwnSession(ctx, check)
	}
	return found, err
}

// findings examines the settings of the session's server. readInstance must have run.
func (s *session) findings(ctx context.Context, cfg Config) (found []participants.Finding, err error) {
	a, err := s.query(ctx, `SELECT current_setting('fsync'), current_setting('full_page_writes'), quote_ident(current_user)`)
	if err != nil {
		return nil, fmt.Errorf("reading the server's settings: %w", err)
	}
	settings := a.rows[0]
	if settings.text(0) != "on" {
		found = append(found, participants.Finding{Name: sqldriver.RelaxedDurability,
			Detail: "fsync = off, so a crash of the database host can lose prepared or committed branches: set fsync = on in postgresql.conf"})
	}
	if settings.text(1) != "on" { // ZFS and the storage of some services never write a part of a page.
		found = append(found, participants.Finding{Name: partialPageWrites, Latent: true,
			Detail: "full_page_writes = off, so a crash of the database host can corrupt the database, unless its storage writes whole pages: set full_page_writes = on in postgresql.conf"})
	}
	if s.timeline == 0 && s.instance == "" { // Either one changes with a failover.
		found = append(found, participants.Finding{Name: hiddenFailover, Latent: true,
			Detail: "the server reveals neither its timeline nor its start time and address, so decree cannot detect a failover: " +
				"GRANT EXECUTE ON FUNCTION pg_postmaster_start_time(), inet_server_addr() TO " + settings.text(2)})
	}
	if !cfg.Serializable {
		return found, nil
	}
	writers, err := s.weakWriters(ctx)
	return append(found, writers...), err
}
