package mysql

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// marks implements [sqldriver.Marks] with rows of decree_branch.
type marks struct {
	session *session
	sql     marker.MySQL
}

var _ sqldriver.Examiner = marks{}

// TestWrite leaves nothing in the binary log and uses no GTID, because the marker table is transactional.
func (m marks) TestWrite(ctx context.Context) error {
	_, err := m.session.exec(ctx, "START TRANSACTION;\n"+m.sql.Mark, sqldriver.NewMark())
	if _, failed := m.session.exec(ctx, "ROLLBACK"); failed != nil {
		m.session.dead = true
	}
	refusals := []uint16{errPrevented, errReadOnlyTx, errReadOnlyTable, errReadOnlyMode, errReadOnlyEngine, errReadOnlySchema, errTableDenied}
	if slices.Contains(refusals, mysqlerr.Number(err)) {
		return fmt.Errorf("%w: %w", sqldriver.ErrCannotWrite, err)
	}
	return err
}

// Restricted reads the default that the driver's sessions override.
func (m marks) Restricted(ctx context.Context) (bool, error) {
	readOnly, err := m.session.number(ctx, "SELECT @@global."+m.session.server.readOnlyVariable)
	return readOnly != 0, err
}

// IsCopy is false, because the identity is in a table and a copy keeps it.
func (marks) IsCopy(context.Context) (bool, error) { return false, nil }

// CheckLoaded recognizes a dump by the way that it is loaded: it creates one table after another, and locks each while
// it inserts the rows. A database whose marker table is older than a day is not a new copy, and is never delayed.
func (m marks) CheckLoaded(ctx context.Context) error {
	const tables = " FROM information_schema.tables WHERE table_schema = DATABASE() AND table_type = 'BASE TABLE'"
	const newest = "SELECT table_name, create_time >= NOW() - INTERVAL 2 SECOND" + tables +
		" AND create_time = (SELECT MAX(create_time)" + tables +
		" HAVING COALESCE(MAX(IF(table_name = 'decree_branch', create_time, NULL)), MIN(create_time)) > NOW() - INTERVAL 1 DAY) ORDER BY 1"
	before, err := m.session.query(ctx, newest)
	// A script may ask as soon as its load has ended, and must not be refused only because the last table is so new.
	for end := time.Now().Add(newTableAge); err == nil && len(before) > 0 && fmt.Sprint(before[0][1]) != "0"; {
		if time.Now().After(end) || !async.Sleep(ctx, loadingPause) {
			return sqldriver.ErrLoading
		}
		before, err = m.session.query(ctx, newest)
	}
	if err != nil || len(before) == 0 {
		return err
	}
	for _, r := range before {
		_, err := m.session.query(ctx, "SELECT 1 FROM "+quoteName(fmt.Sprint(r[0]))+" LIMIT 0")
		if mysqlerr.Number(err) == mysqlerr.LockWaitTimeout {
			return sqldriver.ErrLoading
		}
	}
	async.Sleep(ctx, loadingPause)
	after, err := m.session.query(ctx, newest)
	if err == nil && !maps.Equal(pairs(before), pairs(after)) {
		return sqldriver.ErrLoading
	}
	return err
}

const (
	// loadingPause is far longer than a dump needs to get from one table to the next.
	loadingPause = 250 * time.Millisecond
	// newTableAge is how long a table can count as new, because the server reports whole seconds.
	newTableAge = 3 * time.Second
)

func (m marks) CheckCommits(ctx context.Context, branches []participants.Branch) ([]participants.Status, error) {
	return sqldriver.ReadCommits(branches, func(names []marker.Branch, statuses []participants.Status) error {
		return readStatuses(ctx, m.session, m.sql, branches, names, statuses)
	})
}

func (m marks) HasMark(ctx context.Context, key string) (bool, error) {
	rows, err := m.session.query(ctx, m.sql.Look, key)
	return len(rows) > 0, err
}

// WriteMark cannot opt out of semi-synchronous replication. If the write would hang, it names the
// missing replica instead of leaving one more blocked thread on the server.
func (m marks) WriteMark(ctx context.Context, key string) error {
	if err := m.session.checkReplicas(ctx); err != nil {
		return err
	}
	_, err := m.session.exec(ctx, m.sql.Mark, key)
	return err
}
