package mysql

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
	"github.com/decree-tx/decree/participants/statements"
)

// statements validates the catalogue. It warns about non-transactional tables, untyped binary
// parameters, and an sql_mode that is not strict.
func (i inspection) statements(ctx context.Context) (warnings []string, err error) {
	tables, err := listNontransactionalTables(ctx, i.session)
	if err != nil {
		return nil, err
	}
	if err := i.catalogue(ctx, tables); err != nil {
		return nil, err
	}
	if warnings, err = i.nontransactionalWarnings(ctx, tables); err != nil {
		return nil, err
	}
	untyped, err := i.untypedBinary(ctx)
	if err != nil {
		return nil, err
	}
	warnings = append(warnings, untyped...)
	row, err := i.session.row(ctx, "SELECT @@global.sql_mode")
	if err == nil && !strings.Contains(fmt.Sprint(row[0]), "STRICT") {
		warnings = append(warnings, "the server's sql_mode is not strict, but branches run in strict mode: they reject values that other clients would truncate")
	}
	return warnings, err
}

// catalogue has the server parse every catalogue statement, and rejects those that write to a
// non-transactional table.
func (i inspection) catalogue(ctx context.Context, tables nontransactionalTables) error {
	// A reused session sends its settings with its next statement, and PrepareContext would bypass
	// that.
	if _, err := i.users.exec(ctx, "DO 0"); err != nil {
		return err
	}
	var problems []error
	for _, name := range slices.Sorted(maps.Keys(i.cfg.Catalogue)) {
		e := i.cfg.Catalogue[name]
		c, err := compile(e.SQL)
		if err == nil {
			err = c.checkMode(i.users.mode)
		}
		if err == nil && e.Returns != "" && !c.rows && !c.calls {
			err = statements.CheckColumns(e.Returns, nil)
		}
		if err != nil {
			problems = append(problems, fmt.Errorf("catalogue %q: %w", name, err))
			continue
		}
		stmt, err := i.users.conn.(driver.ConnPrepareContext).PrepareContext(ctx, e.SQL)
		if mysqlerr.Number(err) == 0 && err != nil {
			return i.users.failed(err)
		}
		if err != nil {
			problems = append(problems, fmt.Errorf("catalogue %q: %w", name, err))
			continue
		}
		if n := stmt.NumInput(); n != len(e.Params) {
			problems = append(problems, fmt.Errorf("catalogue %q: the statement has %d placeholders for %d params", name, n, len(e.Params)))
		}
		if err := stmt.Close(); err != nil {
			return i.users.failed(err)
		}
		text := strings.Join(c.parts, "NULL")
		if table, err := tables.changedBy(ctx, i.users, c, text); err != nil {
			return err
		} else if table != nil {
			problems = append(problems, fmt.Errorf("catalogue %q: %w", name, table))
		}
	}
	return errors.Join(problems...)
}

// untypedBinary warns about the parameters of a valid catalogue that are used with a binary column
// and have no type.
func (i inspection) untypedBinary(ctx context.Context) (warnings []string, err error) {
	var cache columnCache
	for _, name := range slices.Sorted(maps.Keys(i.cfg.Catalogue)) {
		e := i.cfg.Catalogue[name]
		a, err := cache.analyze(ctx, i.users, e.SQL, len(e.Params), time.Time{})
		if err != nil {
			return nil, err
		}
		for n, param := range e.Params {
			if e.Types[param] == "" && a.uses[n].class == binaryClass {
				if warning := statements.UntypedBinaryWarning(name, param); !slices.Contains(warnings, warning) {
					warnings = append(warnings, warning)
				}
			}
		}
	}
	return warnings, nil
}
