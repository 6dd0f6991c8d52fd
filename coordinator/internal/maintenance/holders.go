package maintenance

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file finds out who holds locks in a participant's database.

const (
	// minLockingAge keeps the transactions of ordinary traffic out of an Inspection.
	minLockingAge = time.Second
	// maxSessionLookups bounds the queries of one Check.
	maxSessionLookups = 50
)

// LockingTransaction is a transaction whose branch the database reports as prepared or running.
type LockingTransaction struct {
	Transaction *txn.Transaction
	Age         time.Duration // since it was staged
	Session     string        // the database's session that runs the branch; empty if that is prepared
}

// Warning names the transaction and its owner in one sentence, and gives the remedy in another.
func (l LockingTransaction) Warning() string {
	tx := l.Transaction
	who, where := tx.ID.String(), "a prepared branch"
	if tx.Owner.Known() {
		who += " of " + tx.Owner.String()
	}
	if l.Session != "" {
		where = "session " + l.Session
	}
	remedy := fmt.Sprintf("Wait for its timeout of %s, or run decree tx abort %s", tx.Timeout.Round(time.Millisecond), tx.ID)
	if tx.State.Decided() {
		remedy = "To see why its decision has not been delivered, run decree tx show " + tx.ID.String()
	}
	return participants.TransactionWarning + fmt.Sprintf("%s began %s ago and holds locks in %s. %s", who, l.Age.Round(time.Second), where, remedy)
}

// holders returns the other applications' sessions and this cluster's transactions that hold locks.
// After an error, the lists may be incomplete.
func (j *Job) holders(ctx context.Context, participant string, prepared []participants.Branch) (sessions []participants.Holder, locking []LockingTransaction, err error) {
	ctx, cancel := context.WithTimeout(ctx, j.DeliveryTimeout)
	defer cancel()
	err = j.pool.Get(participant).Call(ctx, func(p participants.Participant) error {
		var listErr, findErr error
		if lister, ok := p.(participants.HolderLister); ok {
			sessions, listErr = lister.Holders(ctx)
		}
		if finder, ok := p.(participants.SessionFinder); ok || j.IsXA(participant) {
			locking, findErr = j.lockingTransactions(ctx, participant, finder, prepared)
		}
		return errors.Join(listErr, findErr)
	})
	return slices.DeleteFunc(sessions, func(h participants.Holder) bool {
		return slices.ContainsFunc(locking, func(l LockingTransaction) bool { return l.Session == h.Session })
	}), locking, err
}

// lockingTransactions returns the oldest transactions first. If finder is nil, it finds only prepared branches.
func (j *Job) lockingTransactions(ctx context.Context, participant string, finder participants.SessionFinder, prepared []participants.Branch) (found []LockingTransaction, err error) {
	isPrepared := map[txn.TxID]bool{}
	for _, b := range prepared {
		isPrepared[b.TxID] = true
	}
	now, lookups := j.Log.Now().Std(), 0
	for tx := range j.View.Open {
		l := LockingTransaction{Transaction: tx, Age: now.Sub(tx.Staged.At.Std())}
		if tx.Tombstone() || l.Age < minLockingAge {
			continue
		}
		if n := tx.Branch(participant); n > 0 && !isPrepared[tx.ID] && !tx.State.Decided() && finder != nil && err == nil && lookups < maxSessionLookups {
			lookups++
			branch := j.term.Branch(participant, tx.ID, n)
			branch.Digest = tx.Branches[n-1].Digest
			l.Session, err = finder.SessionOf(ctx, branch)
		}
		if isPrepared[tx.ID] || l.Session != "" {
			if found = append(found, l); len(found) == participants.HoldersTold {
				break
			}
		}
	}
	return found, err
}
