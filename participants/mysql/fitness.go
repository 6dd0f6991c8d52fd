package mysql

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// These are the names of the findings that only this driver has.
const (
	// nontransactionalFinding is followed by the table's name. It refuses only the transactions that write to that table.
	nontransactionalFinding = "nontransactional-table"
	// keylessTable is followed by the table's name.
	keylessTable    = "keyless-table"
	stoppedReplica  = "stopped-replica"
	writableReplica = "writable-replica"
)

var findingNames = []string{
	sqldriver.AsyncStandby, keylessTable, nontransactionalFinding, participants.OtherCluster,
	sqldriver.RelaxedDurability, stoppedReplica, writableReplica,
}

var _ participants.FitnessChecker = (*participant)(nil)

// CheckFitness implements [participants.FitnessChecker].
func (p *participant) CheckFitness(ctx context.Context) (found []participants.Finding, err error) {
	if err := cmp.Or(p.servers.Paused(), p.servers.Writable()); err != nil {
		return nil, err
	}
	err = p.withSession(ctx, func(s *session) error {
		if err := s.checkUnmoved(ctx); err != nil {
			return err
		}
		if err := p.checkTables(ctx, s); err != nil {
			return err
		}
		// An open session outlives a TRUNCATE of the identity, and apply restores it only if this check fails.
		if _, err := p.pool.dialer.identityAt(ctx, s); err != nil {
			return err
		}
		if err := s.checkReplicas(ctx); err != nil {
			return err
		}
		found, err = s.findings(ctx, p.branches.inherited.Load())
		return err
	})
	return found, err
}

// findings examines the session's server. inherited is when noteInherited last recorded a branch, or nil.
func (s *session) findings(ctx context.Context, inherited *time.Time) (found []participants.Finding, err error) {
	found, err = s.matching(ctx, []settingCheck{
		{finding: sqldriver.RelaxedDurability, when: s.server.relaxedLog,
			advice: "InnoDB does not flush its redo log for each commit, so a crash can lose prepared or committed branches: " +
				"keep that log enabled, and set innodb_flush_log_at_trx_commit = 1 with SET GLOBAL and@configuration"},
		{finding: sqldriver.RelaxedDurability, when: "@@global.log_bin <> 0 AND @@global.sync_binlog <> 1",
			advice: "the binary log is not flushed for each commit, so a crash can undo a commit: set sync_binlog = 1 with SET GLOBAL and@configuration"},
		{finding: writableReplica, when: s.server.replica,
			advice: "the server is a writable replica, so its source does not receive decree's commits, unless the two replicate from each other: point the DSN at the source"},
	})
	if err != nil {
		return nil, err
	}
	replicas, err := s.countReplicas(ctx)
	if err != nil {
		return nil, fmt.Errorf("list the replicas: %w", err)
	}
	for i := range found { // The source may be one of the replicas, as in a pair of servers that swap roles.
		found[i].Latent = found[i].Name == writableReplica && replicas > 0
	}
	state, err := s.readSemiSync(ctx)
	if found = append(found, state.findings(replicas)...); err != nil || replicas == 0 {
		return found, err
	}
	keyless, err := s.keylessTables(ctx)
	return slices.Concat(found, keyless, stoppedReplicas(inherited, time.Now())), err
}

// settingCheck is an SQL condition that detects a bad setting, and the advice to fix it. finding is empty if the
// driver cannot work with that setting, so that it cannot be accepted.
type settingCheck struct{ finding, when, advice string }

// matching returns a finding for each check whose condition holds.
func (s *session) matching(ctx context.Context, checks []settingCheck) (found []participants.Finding, err error) {
	conditions, holds, columns := make([]string, len(checks)), make([]int64, len(checks)), make([]any, len(checks))
	for i, check := range checks {
		conditions[i], columns[i] = check.when, &holds[i]
	}
	row, err := s.row(ctx, "SELECT "+strings.Join(conditions, ", "))
	if err == nil {
		err = row.scan(columns...)
	}
	if err != nil {
		return nil, fmt.Errorf("read the server's settings: %w", err)
	}
	for i, check := range checks {
		if holds[i] != 0 {
			found = append(found, participants.Finding{Name: check.finding, Detail: strings.ReplaceAll(check.advice, "@configuration", s.server.inConfiguration())})
		}
	}
	return found, nil
}

var rowLogging = settingCheck{when: "@@global.log_bin <> 0 AND @@global.binlog_format = 'STATEMENT'",
	advice: "decree's own statements run at READ COMMITTED, which statement-based binary logging does not support: set binlog_format = ROW@configuration"}

// settings returns an error that lists the settings with which the driver cannot work.
func (i inspection) settings(ctx context.Context) error {
	found, err := i.session.matching(ctx, append([]settingCheck{rowLogging}, i.session.server.requirements...))
	for _, f := range found {
		err = errors.Join(err, errors.New(f.Detail))
	}
	return err
}
