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

// catalogue has the server parse every catalogue statement. It rejects those that write to a non-transactional table
// which is not accepted, or have a binary parameter without a type.
func (i inspection) catalogue(ctx context.Context) error {
	engines, err := readEngines(ctx, i.session, i.cfg.Accept)
	if err != nil {
		return err
	}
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
		reach, err := engines.writesOf(ctx, i.users, c, strings.Join(c.parts, "NULL"))
		if err != nil {
			return err
		}
		if refusal := reach.refusal(); refusal != nil {
			problems = append(problems, fmt.Errorf("catalogue %q: %w", name, refusal))
		}
		untyped, err := i.untypedBinary(ctx, e)
		if err != nil {
			return err
		}
		for _, param := range untyped {
			problems = append(problems, fmt.Errorf("catalogue %q: the binary parameter %q has no type: add %s", name, param, typeAdvice(param)))
		}
	}
	return errors.Join(problems...)
}

// untypedBinary returns a statement's parameters that are used with a binary column and have no type.
func (i inspection) untypedBinary(ctx context.Context, e statements.Entry) (params []string, err error) {
	a, err := new(columnCache).analyze(ctx, i.users, e.SQL, len(e.Params), time.Time{})
	if err != nil {
		return nil, err
	}
	for n, param := range e.Params {
		if e.Types[param] == "" && a.uses[n].class == binaryClass && !slices.Contains(params, param) {
			params = append(params, param)
		}
	}
	return params, nil
}
