package mysql

import (
	"context"
	"fmt"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/sqldriver"
)

var _ participants.MarkerReader = (*participant)(nil)

// Markers implements [participants.MarkerReader].
func (p *participant) Markers(ctx context.Context, q participants.MarkerQuery) (page participants.MarkerPage, err error) {
	if err := p.servers.Paused(); err != nil {
		return page, err
	}
	err = p.withSession(ctx, func(s *session) error {
		rows, err := s.query(ctx, p.sql.Newest, sqldriver.MarkerArgs(q)...)
		if err != nil {
			return err
		}
		page = sqldriver.MarkerPage(q, len(rows), func(i int) (string, string) { return fmt.Sprint(rows[i][0]), fmt.Sprint(rows[i][1]) })
		restored, err := s.query(ctx, p.sql.Look, marker.RestoredKey)
		if err != nil {
			return err
		}
		since, err := restoredAt(restored)
		if err != nil {
			return err
		}
		fence, err := storedFence(ctx, s, p.sql, q.Cluster)
		if err != nil {
			return err
		}
		page.Retained, page.Epoch = max(since, fence.Horizon), fence.Epoch
		return s.checkUnmoved(ctx)
	})
	return page, err
}

// RaiseFence implements [participants.MarkerReader].
func (p *participant) RaiseFence(ctx context.Context, b participants.Branch) error {
	_, err := p.fences.Admit(ctx, b)
	return err
}
