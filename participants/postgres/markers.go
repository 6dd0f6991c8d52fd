package postgres

import (
	"context"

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
		batch := s.batch(ctx)
		// Without statistics, the server would sort the whole range for every page.
		batch.exec(`SELECT set_config('enable_sort', 'off', true)`)
		batch.query(p.sql.Newest, sqldriver.MarkerArgs(q)...)
		batch.endPart()
		batch.query(p.sql.Look, marker.RestoredKey, q.Cluster)
		responses, err := sendAll(batch)
		if err != nil {
			return err
		}
		rows := responses[1].rows
		page = sqldriver.MarkerPage(q, len(rows), func(i int) (string, string) { return rows[i].text(0), rows[i].text(1) })
		look := responses[2].rows[0]
		if page.Retained, err = retainedSince(look); err != nil {
			return err
		}
		fence, err := parseFence(look, 3)
		page.Epoch = fence.Epoch
		return err
	})
	return page, err
}

// RaiseFence implements [participants.MarkerReader].
func (p *participant) RaiseFence(ctx context.Context, b participants.Branch) error {
	_, err := p.fences.Admit(ctx, b)
	return err
}
