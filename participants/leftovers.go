package participants

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// Leftover is a prepared branch that belongs to another decree cluster. If that
// cluster no longer exists, the branch holds its locks until an operator restores
// the cluster or ends the branch.
type Leftover struct {
	Cluster string
	TxID    txn.TxID
	Number  int
	// Rollback is the statement that rolls the branch back.
	Rollback string
}

// LeftoverLister is implemented by participants that can list the prepared
// branches of all clusters.
type LeftoverLister interface {
	// Leftovers returns the prepared branches of every cluster except the given
	// one.
	Leftovers(ctx context.Context, cluster string) ([]Leftover, error)
}

// maxLeftoversShown bounds the statements in a warning, so that it stays readable.
const maxLeftoversShown = 5

// WarnOfLeftovers returns one warning for each cluster in all. Several clusters
// can share a resource, so only an operator can decide whether a cluster is
// gone.
func WarnOfLeftovers(all []Leftover, now time.Time) (warnings []string) {
	slices.SortFunc(all, func(a, b Leftover) int {
		return cmp.Or(strings.Compare(a.Cluster, b.Cluster), bytes.Compare(a.TxID[:], b.TxID[:]), cmp.Compare(a.Number, b.Number))
	})
	for len(all) > 0 {
		n := slices.IndexFunc(all, func(l Leftover) bool { return l.Cluster != all[0].Cluster })
		if n < 0 {
			n = len(all)
		}
		age := now.Sub(time.Unix(0, int64(all[0].TxID.Time()))).Round(time.Second)
		var statements []string
		for _, l := range all[:min(n, maxLeftoversShown)] {
			statements = append(statements, l.Rollback)
		}
		warnings = append(warnings, fmt.Sprintf("another cluster, %s, holds locks here with prepared branches (count %d, oldest %s). "+
			"They may belong to committed transactions, which restoring that cluster's backup finishes. "+
			"Only if that cluster is permanently gone and they committed nowhere else, roll them back, oldest first: %s;", all[0].Cluster, n, max(age, 0), strings.Join(statements, "; ")))
		all = all[n:]
	}
	return warnings
}

// SuspectLeftovers returns a prefix for the reason of a no vote that was caused
// by a lock, if other clusters have prepared branches in the resource. The
// prefix is only a hint, because the owner of the lock is unknown.
func SuspectLeftovers(all []Leftover) string {
	if len(all) == 0 {
		return ""
	}
	return fmt.Sprintf("prepared branches of another cluster (%d) may hold this lock: run decree participant check to see how to end them; ", len(all))
}
