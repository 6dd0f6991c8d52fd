package postgres

import (
	"context"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// CheckClusters implements [participants.ClusterChecker].
func (p *participant) CheckClusters(ctx context.Context, n *participants.Newcomer) error {
	return p.withSession(ctx, func(s *session) error {
		return (&inspection{session: s, cfg: p.cfg, sql: p.sql, identity: p.registration.Identity}).checkClusters(ctx, n)
	})
}

// checkClusters refuses a database in which other clusters' keys could commit again. The marker tables must exist.
func (i *inspection) checkClusters(ctx context.Context, n *participants.Newcomer) error {
	found, err := n.Findings(ctx, i.identity, i)
	if err != nil {
		return err
	}
	return i.cfg.Accept.Refuse(found)
}

// Clusters implements [participants.ClusterReader].
func (i *inspection) Clusters(ctx context.Context) (ids []string, err error) {
	a, err := i.query(ctx, `SELECT cluster FROM "`+i.cfg.Schema+`".decree_fence ORDER BY cluster`)
	if err != nil {
		return nil, err
	}
	for _, r := range a.rows {
		ids = append(ids, r.text(0))
	}
	return ids, nil
}

// Markers implements [participants.ClusterReader].
func (i *inspection) Markers(ctx context.Context, q participants.MarkerQuery) (participants.MarkerPage, error) {
	a, err := i.query(ctx, i.sql.Newest, sqldriver.MarkerArgs(q)...)
	if err != nil {
		return participants.MarkerPage{}, err
	}
	return sqldriver.MarkerPage(q, len(a.rows), func(n int) (string, string) { return a.rows[n].text(0), a.rows[n].text(1) }), nil
}
