package mysql

import (
	"context"
	"fmt"
	"slices"
	"strings"
)

const readCommitted = "read committed"

// level returns the SQL expression for a value of [Config.Isolation]. READ UNCOMMITTED is raised, because the driver
// would take the marker row of a prepared branch for the proof of a commit.
func (s *server) level(isolation string) string {
	if isolation == "" {
		return fmt.Sprintf("IF(@@%s = 'READ-UNCOMMITTED', 'READ-COMMITTED', @@%[1]s)", s.isolationVariable)
	}
	return "'" + strings.ToUpper(strings.ReplaceAll(isolation, " ", "-")) + "'"
}

// findSnapshotIsolation sets s.hasSnapshotIsolation. MariaDB added the variable in a minor release of each series.
func (s *session) findSnapshotIsolation(ctx context.Context) error {
	if !s.server.prepareReleasesLocks {
		return nil
	}
	_, err := s.exec(ctx, "DO @@innodb_snapshot_isolation")
	if s.hasSnapshotIsolation = err == nil; s.dead {
		return err
	}
	return nil
}

// keepLocks returns the assignments that make a branch hold its locks until the decision, or an empty string if it needs none.
//
// MariaDB releases shared locks and gap locks at XA PREPARE, when the branch's changes are not visible yet. Another
// transaction could then change a row that the branch has read, and still miss what the branch wrote. SERIALIZABLE
// keeps the locks, and otherwise differs from REPEATABLE READ only in that plain queries lock rows too. That can cause
// new deadlocks, but the text of a statement does not show the locks of its triggers, foreign keys and gaps.
func (s *session) keepLocks(w *work, isolation string) string {
	if !s.server.prepareReleasesLocks {
		return ""
	}
	level := s.server.level(isolation)
	raise := level + " = 'REPEATABLE-READ'"
	if slices.ContainsFunc(w.statements, func(st statement) bool { return st.shares }) {
		raise = "TRUE"
	}
	set := "SESSION tx_isolation = IF(" + raise + ", 'SERIALIZABLE', " + level + ")"
	if s.hasSnapshotIsolation {
		// At SERIALIZABLE, it would fail every update that had to wait for its row.
		set += ", SESSION innodb_snapshot_isolation = @@innodb_snapshot_isolation AND NOT (" + raise + ")"
	}
	return set
}
