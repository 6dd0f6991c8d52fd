package reconcile

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/coordinator/internal/recovery"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file lets an operator decide transactions during the scan, without contradicting a row that it has yet to read (R19).

// beforeDecisions adopts the proven commits that the commands would abort, and ends a rehearsal. Unless force is set, it
// refuses an abort whose answer is unknown.
func (j *Job) beforeDecisions(ctx context.Context, commands []txn.Command, force bool) error {
	if j.Halted {
		return nil
	}
	failed := map[string]error{}
	var proven []txn.Adopt
	for _, command := range commands {
		c := leader.Unwrap[txn.Arbitrate](command)
		if c.Decision != txn.Abort || !j.needsOperator(c.ID) {
			continue
		}
		k, rows := j.readRows(ctx, c.ID, failed)
		if err := context.Cause(ctx); err != nil { // The reads prove nothing.
			return err
		}
		if rows.Decided() == txn.Commit {
			proven = append(proven, txn.Adopt{ID: c.ID})
		} else if v := k.Judge(recovery.Question{ID: c.ID}); v.Answer == recovery.Unknown && !force {
			return unreadAbortError{c.ID, v.Witness, failed[v.Witness.Name]}
		}
	}
	if scan := j.recoveryState().Scan; scan.Shared && scan.Active(j.View.Cluster()) {
		if err := j.state.Record(ctx, j.Epoch, txn.DismissOldCluster); err != nil {
			return err
		}
	}
	j.mu.Lock()
	j.markers.shared = false
	j.hurry(recovery.Job{Kind: recovery.Markers})
	j.mu.Unlock()
	return j.adopt(proven)
}

// readRows reads one transaction's marker rows wherever the scan may have missed one, and returns the knowledge for its
// txid. It skips the databases in failed, and adds those that fail.
func (j *Job) readRows(ctx context.Context, id txn.TxID, failed map[string]error) (k recovery.Knowledge, rows Unresolved) {
	j.mu.Lock()
	k = j.knowledge(recovery.Question{ID: id})
	j.mu.Unlock()
	tx, known := j.View.Transaction(id)
	if cluster := j.View.Cluster(); known && cluster.Held(tx) && j.recoveryState().Scan.Active(cluster) {
		// A commit that the old cluster sent before the fence can take effect after the scan has seen its branch as prepared.
		for _, b := range tx.Branches {
			if j.HasMarkers(b.Participant) {
				k.Witnesses = append(k.Witnesses, recovery.Witness{Name: b.Participant, Doubts: recovery.Doubts{Unscanned: true}})
			}
		}
	}
	if !j.View.Cluster().Lost(id) || !slices.ContainsFunc(k.Witnesses, func(w recovery.Witness) bool { return w.Unscanned || w.Unfenced }) {
		return k, rows
	}
	names := j.DatabaseNames()
	if known && tx.State == txn.Preparing { // Its branches are all known.
		names = slices.DeleteFunc(names, func(name string) bool { return tx.Branch(name) == 0 })
	}
	var mu sync.Mutex // guards rows and failed
	leader.ForEach(ctx, slices.DeleteFunc(slices.Clone(names), func(name string) bool { return failed[name] != nil }), func(name string) {
		found, err := j.rowsOf(ctx, j.participant(name), id)
		mu.Lock()
		defer mu.Unlock()
		rows.Evidence, failed[name] = append(rows.Evidence, found...), err
	})
	for i := range k.Witnesses {
		w := &k.Witnesses[i]
		unread := failed[w.Name] != nil && slices.Contains(names, w.Name)
		w.Unscanned, w.Unchecked = unread && (w.Unscanned || w.Unfenced), unread && w.Unchecked
	}
	return k, rows
}

// rowsOf returns the marker rows of one transaction.
func (j *Job) rowsOf(ctx context.Context, q *participant, id txn.TxID) (found []Evidence, err error) {
	ctx, cancel := context.WithTimeout(ctx, j.DeliveryTimeout)
	defer cancel()
	query := participants.MarkerQuery{Cluster: j.View.ClusterID(), From: id.Time(), Until: id.Time(), Aborts: true, Limit: recovery.PageRows}
	for more := true; more; more = query.Cursor != "" {
		page, err := j.readMarkers(ctx, q, query)
		if err != nil {
			return found, err
		}
		for _, row := range page.Rows {
			if row.TxID == id {
				found = append(found, Evidence{Participant: q.name, Branch: row.Number, Status: row.Status})
			}
		}
		query.Cursor = page.Next
	}
	return found, nil
}

// unreadAbortError is [txn.ErrLost] for an operator's abort that a database may contradict.
type unreadAbortError struct {
	id      txn.TxID
	witness recovery.Witness
	cause   error // of the failed read, or nil
}

func (e unreadAbortError) Error() string {
	why := "has commits that the log lacks (see decree status)"
	if e.cause != nil {
		why = fmt.Sprintf("cannot be read (%s)", leader.TruncateDetail(e.cause.Error()))
	} else if e.witness.Unchecked {
		why = "has not been read since the cluster restarted"
	}
	return fmt.Sprintf("transaction %s was not aborted, because it may have committed at %q, which %s; "+
		"run the command again when decree can read that database, or add --force to accept that the transaction may commit only in part", e.id, e.witness.Name, why)
}

func (unreadAbortError) Unwrap() error { return txn.ErrLost }
