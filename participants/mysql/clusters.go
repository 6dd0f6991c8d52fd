package mysql

import (
	"context"
	"fmt"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// CheckClusters implements [participants.ClusterChecker].
func (p *participant) CheckClusters(ctx context.Context, n *participants.Newcomer) error {
	return p.withSession(ctx, func(s *session) error { return inspection{session: s, cfg: p.cfg, sql: p.sql}.checkClusters(ctx, n) })
}

// checkClusters refuses a database in which other clusters' keys could commit again. The marker tables must exist.
func (i inspection) checkClusters(ctx context.Context, n *participants.Newcomer) error {
	identity, err := readIdentity(ctx, i.session, i.sql)
	if err != nil {
		return err
	}
	found, err := n.Findings(ctx, identity, i)
	if err != nil {
		return err
	}
	return i.cfg.Accept.Refuse(found)
}

// Clusters implements [participants.ClusterReader].
func (i inspection) Clusters(ctx context.Context) (ids []string, err error) {
	table := "decree_fence"
	if i.cfg.Schema != "" {
		table = quoteName(i.cfg.Schema) + "." + table
	}
	rows, err := i.session.query(ctx, "SELECT cluster FROM "+table+" ORDER BY cluster")
	for _, row := range rows {
		ids = append(ids, fmt.Sprint(row[0]))
	}
	return ids, err
}

// Markers implements [participants.ClusterReader].
func (i inspection) Markers(ctx context.Context, q participants.MarkerQuery) (participants.MarkerPage, error) {
	rows, err := i.session.query(ctx, i.sql.Newest, sqldriver.MarkerArgs(q)...)
	return sqldriver.MarkerPage(q, len(rows), func(n int) (string, string) { return fmt.Sprint(rows[n][0]), fmt.Sprint(rows[n][1]) }), err
}
