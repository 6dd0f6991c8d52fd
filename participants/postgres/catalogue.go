package postgres

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/decree-tx/decree/participants/statements"
)

// checkCatalogue parses each catalogue statement in its own transaction, whose locks then show which tables the
// statement writes.
func (i *inspection) checkCatalogue(ctx context.Context) error {
	names := slices.Sorted(maps.Keys(i.cfg.Catalogue))
	b := i.batch(ctx)
	for _, name := range names {
		b.exec("BEGIN")
		b.describe(i.cfg.Catalogue[name].SQL)
		b.query(unloggedWritten, acceptedJSON(i.cfg))
		b.endPart()
		b.exec("ROLLBACK")
		b.endPart()
	}
	responses, err := b.send()
	if err != nil {
		return fmt.Errorf("checking the catalogue: %w", err)
	}
	binary, err := i.binaryTypes(ctx)
	if err != nil {
		return fmt.Errorf("checking the catalogue: %w", err)
	}
	var problems []error
	for n, name := range names {
		parsed, written := responses[4*n+1], responses[4*n+2]
		entry := i.cfg.Catalogue[name]
		var pgErr *pgconn.PgError
		switch want := len(entry.Params); {
		case errors.As(parsed.err, &pgErr):
			problems = append(problems, fmt.Errorf("catalogue %q: %s (SQLSTATE %s)", name, pgErr.Message, pgErr.Code))
		case errors.Join(parsed.err, written.err) != nil:
			return fmt.Errorf("checking the catalogue: %q: %w", name, errors.Join(parsed.err, written.err))
		case len(parsed.described.ParamOIDs) != want:
			problems = append(problems, fmt.Errorf(`catalogue %q: the statement has %d parameters, but "params" has %d names`, name, len(parsed.described.ParamOIDs), want))
		case written.rows[0][0] != nil:
			problems = append(problems, fmt.Errorf("catalogue %q: %s", name, unloggedRefusal(written.rows[0].text(0))))
		default:
			if err := statements.CheckColumns(entry.Returns, namesOf(parsed.described.Fields)); err != nil && entry.Returns != "" {
				problems = append(problems, fmt.Errorf("catalogue %q: %w", name, err))
			}
			for n, param := range entry.Params {
				if entry.Types[param] == "" && binary[int64(parsed.described.ParamOIDs[n])] {
					problems = append(problems, untypedBinaryParam(name, param))
				}
			}
		}
	}
	i.badStatements = errors.Join(problems...)
	return nil
}

// binaryTypes returns the OIDs of bytea and of its domains, which inherit its output function.
func (i *inspection) binaryTypes(ctx context.Context) (map[int64]bool, error) {
	a, err := i.query(ctx, `SELECT oid FROM pg_catalog.pg_type WHERE typoutput = 'pg_catalog.byteaout'::regproc`)
	if err != nil {
		return nil, err
	}
	oids := map[int64]bool{}
	for _, r := range a.rows {
		oid, err := r.number(0)
		if err != nil {
			return nil, err
		}
		oids[oid] = true
	}
	return oids, nil
}
