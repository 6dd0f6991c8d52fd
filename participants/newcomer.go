package participants

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/group"
	"github.com/decree-tx/decree/fsm/txn"
)

// OtherCluster is the name of the finding that a database has another cluster's recent commits. It is followed by that
// cluster's ID. Only Probe and [ClusterChecker] report it, because a cluster that appears later must not stop this one.
const OtherCluster = "other-cluster"

// sampledCommits is how many of another cluster's newest commits are examined. Keys are spread evenly over the slots of
// package group, so a cluster that had even one of this group's slots goes unnoticed with a probability below 0.01%.
const sampledCommits = 10 * group.Slots

// Newcomer describes the cluster that is registering a database. It does not know the keys of other clusters, so it
// would commit their retries a second time.
type Newcomer struct {
	Cluster string
	Group   group.Group
	// Registered is the identity of the resource that has the participant's name so far, if any.
	Registered string
	// A commit is recent, which means that its key may still be retried, for Retention after its txid's time.
	Now       txn.Time
	Retention time.Duration
}

// ClusterChecker is implemented by the participants whose Probe uses a [Newcomer].
type ClusterChecker interface {
	// CheckClusters repeats that part of Probe, after a restore may have brought another cluster's marker rows. It writes nothing.
	CheckClusters(ctx context.Context, n *Newcomer) error
}

// ClusterReader reads the marker tables of a database that is not registered yet.
type ClusterReader interface {
	// Clusters returns the IDs of the clusters that have a fence there.
	Clusters(ctx context.Context) ([]string, error)
	// Markers is like that of [MarkerReader], but need not set Retained.
	Markers(ctx context.Context, q MarkerQuery) (MarkerPage, error)
}

// Findings returns one finding for each cluster whose keys could commit again in the database with this identity.
// It returns none if n is nil, or if n's cluster already uses the database.
func (n *Newcomer) Findings(ctx context.Context, identity string, db ClusterReader) (found []Finding, err error) {
	if n == nil || identity == n.Registered {
		return nil, nil
	}
	clusters, err := db.Clusters(ctx)
	if err != nil {
		return nil, fmt.Errorf("list the clusters that have used the database: %w", err)
	}
	for _, other := range clusters {
		if other != n.Cluster && !n.respectsKeysOf(other) {
			continue
		}
		const never = txn.Time(1 << 62) // The other cluster's time may have been ahead.
		page, err := db.Markers(ctx, MarkerQuery{Cluster: other, From: n.Now.Add(-n.Retention), Until: never, Limit: sampledCommits})
		if err != nil {
			return nil, fmt.Errorf("read the marker rows of cluster %s: %w", other, err)
		}
		// Another group of the same deployment has no key in common with this one. A batch's members have their own rows.
		i := slices.IndexFunc(page.Rows, func(m Marker) bool { return n.Group.Takes(m.TxID) && !m.TxID.IsBatch() })
		switch {
		case i < 0:
		case other == n.Cluster: // The database has moved or has a second name, or a restore has lost its registration.
			return nil, nil
		default:
			found = append(found, n.finding(other, page.Rows[i].TxID.Time()))
		}
	}
	return found, nil
}

// respectsKeysOf reports whether another cluster's keys must not run again. Those of a trial matter only to the next
// trial, which the same clients are likely to reach.
func (n *Newcomer) respectsKeysOf(other string) bool {
	lifetime := LifetimeOf(other)
	return lifetime == Permanent || lifetime == Trial && LifetimeOf(n.Cluster) == Trial
}

func (n *Newcomer) finding(other string, newest txn.Time) Finding {
	if LifetimeOf(other) == Trial {
		return Finding{Name: OtherCluster + ":" + other, Detail: "an earlier run of decree dev has committed here, so a retry of its idempotency keys would commit twice: " +
			"to allow that, restart decree dev with --temporary, or with --data-dir, which keeps future keys"}
	}
	return Finding{Name: OtherCluster + ":" + other, Detail: fmt.Sprintf("another cluster committed in this database at %s, and this cluster does not know "+
		"its idempotency keys, so a retry would commit twice: if this cluster is meant to replace that one, restore that one instead "+
		"(decree snapshot restore, or decree cluster recover), or wait until its keys have expired at %s",
		newest.Std().UTC().Format(time.RFC3339), newest.Add(n.Retention).Std().UTC().Format(time.RFC3339))}
}
