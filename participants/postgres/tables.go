package postgres

import (
	"cmp"
	"context"
	"fmt"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/postgres/pgerr"
	"github.com/decree-tx/decree/participants/sqldriver"
)

func (p *participant) checkTables(ctx context.Context, s *session) error {
	missing, err := missingTables(ctx, s, p.cfg.Schema)
	if len(missing) > 0 {
		p.fences.Reset()
	}
	return cmp.Or(err, sqldriver.MissingTables(missing))
}

// explainTables replaces an error about an unknown table with one that names all
// missing marker tables and the fix.
func (p *participant) explainTables(ctx context.Context, s *session, err error) error {
	if code := pgerr.Code(err); code != undefinedTable && code != undefinedSchema || s.conn.TxStatus() != idle {
		return err
	}
	return cmp.Or(p.checkTables(ctx, s), err)
}

// missingTables returns the names of the marker tables that do not exist.
func missingTables(ctx context.Context, s *session, schema string) ([]string, error) {
	const query = `SELECT name FROM unnest($1::text[]) name WHERE NOT EXISTS (SELECT FROM pg_class c` +
		` JOIN pg_namespace n ON n.oid = c.relnamespace WHERE n.nspname = $2 AND c.relname = name) ORDER BY 1`
	a, err := s.query(ctx, query, "{decree_branch,decree_fence,decree_schema}", schema)
	if err != nil {
		return nil, fmt.Errorf("looking for the marker tables: %w", err)
	}
	var names []string
	for _, r := range a.rows {
		names = append(names, r.text(0))
	}
	return names, nil
}

var _ participants.TableInspector = (*participant)(nil)

// InspectTables implements [participants.TableInspector]. Standbys have the same values as their primary.
func (p *participant) InspectTables(ctx context.Context) (found participants.Tables, err error) {
	if err := p.servers.Paused(); err != nil {
		return found, err
	}
	err = p.withSession(ctx, func(s *session) error {
		a, err := s.query(ctx, p.sql.Identifiers)
		if err != nil {
			return err
		}
		storage, storageErr := a.rows[0].number(0)
		loaded, err := a.rows[0].number(1)
		found.Storage, found.Loaded = uint64(storage), uint64(loaded)
		return cmp.Or(storageErr, err)
	})
	return found, err
}
