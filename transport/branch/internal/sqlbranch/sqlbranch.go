// Package sqlbranch holds the parts of decreepg and decreesql that do not depend on the database:
// the encoding of barrier rows, the retry policy, and the messages that both packages report.
//
// It must not import a database driver, so that neither package depends on the other's driver.
package sqlbranch

import (
	"context"
	"errors"
	"time"
)

// ErrEnded means that the application's function ran a statement such as COMMIT.
var ErrEnded = errors.New("a statement in the function ended the transaction; earlier changes may have been committed")

// The reason of a Conflict vote starts with its cause.
const (
	ReasonLockTimeout   = "lock timeout, possibly a deadlock across databases: "
	ReasonDeadlock      = "deadlock in the database: "
	ReasonSerialization = "serialization failure: "
)

// rollbackTimeout limits a rollback that the caller cannot cancel. After it the connection is
// closed, and the database rolls back an unprepared transaction automatically.
const rollbackTimeout = 5 * time.Second

// RollbackContext returns the context for a rollback that must run even if ctx is done.
func RollbackContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), rollbackTimeout)
}
