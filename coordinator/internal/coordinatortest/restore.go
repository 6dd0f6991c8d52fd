package coordinatortest

import (
	"context"
	"maps"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// Backup is a copy of the replicated state.
type Backup struct {
	Cluster txn.Cluster
	state   map[txn.TxID]*txn.Transaction
}

// Save waits until all goroutines are idle, and takes a backup.
func (r *Rig) Save() Backup {
	r.Stored(txn.TxID{}) // waits until all goroutines are idle
	r.Log.Mu.Lock()
	defer r.Log.Mu.Unlock()
	return Backup{r.Log.ClusterState, maps.Clone(r.Log.Transactions)}
}

// Restore restarts the cluster from a backup.
func (r *Rig) Restore(b Backup) {
	r.T.Helper()
	r.Depose()
	until := txn.Time(time.Now().UnixNano()).Add(txn.MaxSkew)
	cluster, err := b.Cluster.Reopen(txn.Restored{Epoch: r.Epoch + 1000, Until: until})
	if err != nil {
		r.T.Fatal(err)
	}
	r.Log.Mu.Lock()
	r.Log.ClusterState, r.Log.Transactions = cluster, b.state
	r.Log.Mu.Unlock()
	r.Epoch = cluster.Epoch
	r.Lead()
}

// Arbitrate decides transactions as an operator would after a restore, and checks that this succeeds.
func (r *Rig) Arbitrate(d txn.Decision, ids ...txn.TxID) {
	r.T.Helper()
	var commands []txn.Command
	for _, id := range ids {
		commands = append(commands, txn.Arbitrate{ID: id, Decision: d, Detail: "ann: as the bank's books have it"})
	}
	decided, err := r.Coordinator.Arbitrate(context.Background(), commands, false)
	if err != nil || len(decided) != len(ids) {
		r.T.Fatalf("%d decided, %v", len(decided), err)
	}
	for i, tx := range decided {
		if tx.ID != ids[i] || tx.Decision() != d {
			r.T.Errorf("%s is decided %s", tx.ID, tx.Decision())
		}
	}
}
