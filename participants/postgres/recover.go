package postgres

import (
	"context"
	"fmt"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
)

var _ participants.LeftoverLister = (*participant)(nil)

// Recover implements participants.Participant.
func (p *participant) Recover(ctx context.Context, cluster string) (found []participants.Branch, err error) {
	err = p.withSession(ctx, func(s *session) error {
		found = nil
		names, err := listPrepared(ctx, s, func(of string) bool { return of == cluster })
		for _, n := range names {
			found = append(found, participants.Branch{Cluster: n.Cluster, TxID: n.TxID, Number: n.Number})
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("recover: %w", err)
	}
	return found, nil
}

// Leftovers implements participants.LeftoverLister.
func (p *participant) Leftovers(ctx context.Context, cluster string) (found []participants.Leftover, err error) {
	err = p.withSession(ctx, func(s *session) error {
		found, err = leftovers(ctx, s, cluster)
		return err
	})
	return found, err
}

func leftovers(ctx context.Context, s *session, cluster string) (found []participants.Leftover, err error) {
	names, err := listPrepared(ctx, s, func(of string) bool { return of != cluster })
	if err != nil {
		return nil, fmt.Errorf("list prepared branches of other clusters: %w", err)
	}
	for _, n := range names {
		found = append(found, participants.Leftover{
			Cluster: n.Cluster, TxID: n.TxID, Number: n.Number, Rollback: "ROLLBACK PREPARED '" + n.GID() + "'",
		})
	}
	return found, nil
}

// suspectLeftovers returns a hint for a lock timeout if another cluster has prepared branches here. If that
// cluster is gone, nothing will ever release their locks.
func suspectLeftovers(ctx context.Context, s *session, cluster string) string {
	found, err := leftovers(ctx, s, cluster)
	if err != nil {
		return ""
	}
	return participants.SuspectLeftovers(found)
}

const preparedHere = `SELECT gid FROM pg_prepared_xacts WHERE database = current_database() AND starts_with(gid, 'decree_')`

// listPrepared returns this database's prepared branches that belong to the wanted clusters.
func listPrepared(ctx context.Context, s *session, wanted func(cluster string) bool) (found []marker.Branch, err error) {
	a, err := s.query(ctx, preparedHere)
	for _, r := range a.rows {
		if name, ok := marker.ParseGID(r.text(0)); ok && wanted(name.Cluster) {
			found = append(found, name)
		}
	}
	return found, err
}
