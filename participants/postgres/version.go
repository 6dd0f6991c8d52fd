package postgres

import (
	"context"
	"fmt"

	"github.com/decree-tx/decree/participants/marker"
)

// checkVersion rejects the marker tables of a later release.
func (i *inspection) checkVersion(ctx context.Context) error {
	a, err := i.query(ctx, i.sql.Version)
	if err != nil {
		return fmt.Errorf("reading the version of the marker tables: %w", err)
	}
	if len(a.rows) == 0 {
		return i.checkUnversioned(ctx)
	}
	if len(a.rows) > 1 {
		i.problem("table decree_schema has %d rows instead of 1: delete the extra rows and restore its primary key", len(a.rows))
		return nil
	}
	version, err := a.rows[0].number(0)
	if err == nil && version > marker.PostgresVersion {
		i.problem("the marker tables have version %d, but this release supports version %d: use a newer release of decree", version, marker.PostgresVersion)
	}
	return err
}

// checkUnversioned handles an empty decree_schema, which a schema-only dump or a TRUNCATE leaves. Such tables
// are usable, unless their rows have yet to arrive: a dump creates the primary key after the data, and a
// subscription records which tables it has copied.
//
// The table stays empty, because a row that decree inserted would make a later load of the original row fail.
func (i *inspection) checkUnversioned(ctx context.Context) error {
	a, err := i.query(ctx, fmt.Sprintf(`SELECT EXISTS (SELECT FROM pg_index WHERE indrelid = t AND indisprimary),`+
		` EXISTS (SELECT FROM pg_subscription_rel WHERE srrelid = t AND srsubstate NOT IN ('s', 'r'))`+
		` FROM to_regclass('"%s".decree_schema') t`, i.cfg.Schema))
	if err != nil {
		return fmt.Errorf("inspecting the empty table decree_schema: %w", err)
	}
	switch hasKey, copying := a.rows[0].bool(0), a.rows[0].bool(1); {
	case !hasKey:
		i.problem("table decree_schema is empty and has no primary key: finish restoring the database, including its indexes")
	case copying:
		i.problem("a subscription has yet to copy the table decree_schema: let it finish, or drop the subscription")
	}
	return nil
}
