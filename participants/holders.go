package participants

import (
	"context"
	"fmt"
	"time"
)

// Holder describes a database session, other than decree's own, that holds
// locks in an open transaction.
type Holder struct {
	Session string // the resource's identifier for the session
	Who     string // the user, program and host, as far as they are known
	// Open is how long the transaction has been open. It is 0 if decree's
	// database user is not allowed to see that.
	Open time.Duration
	End  string // the statement that terminates the session
}

// HoldersTold is the maximum number of sessions that [HolderLister.Holders]
// returns. It keeps warnings readable.
const HoldersTold = 5

// TransactionWarning begins each warning about a transaction of this cluster that holds locks.
const TransactionWarning = "transaction "

// HolderLister is implemented by participants that can list the sessions of
// their resource.
type HolderLister interface {
	// Holders returns the sessions that have held locks for longer than a
	// branch's lock timeout, oldest first.
	Holders(ctx context.Context) ([]Holder, error)
}

// WarnOfHolders returns one warning for each holder. The warning identifies the
// session and says how to end it.
func WarnOfHolders(all []Holder) (warnings []string) {
	for _, h := range all {
		what := "held locks in a transaction that has been open for " + h.Open.Round(time.Second).String()
		if h.Open == 0 {
			what = "held locks for an unknown time (GRANT pg_read_all_stats to decree's user to see it in PostgreSQL)"
		}
		warnings = append(warnings, fmt.Sprintf("session %s (%s) has %s. End that transaction, or run this in the database: %s;", h.Session, h.Who, what, h.End))
	}
	return warnings
}

// SessionFinder is implemented by participants that can find the session in which a branch runs.
type SessionFinder interface {
	// SessionOf returns the [Holder.Session] of a branch that has started and is not prepared yet.
	// It returns "" for any other branch, and for one that is waiting for a lock. It changes nothing.
	SessionOf(ctx context.Context, b Branch) (string, error)
}
