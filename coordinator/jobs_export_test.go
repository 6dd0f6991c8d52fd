package coordinator

import (
	"context"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file shows tests the jobs of a term that have no package of their own yet.

var ErrHandleClosed = errHandleClosed

func (t TestTerm) CallDriver(ctx context.Context, participant string) error {
	return t.t.queues[participant].driver.call(ctx, func(participants.Participant) error { return nil })
}

func (t TestTerm) CompleteBatches(ctx context.Context, participant string, missing []*txn.Transaction) ([]*txn.Transaction, error) {
	return t.t.queueFor(participant).completeBatches(ctx, missing)
}

func (t TestTerm) BatchOf(tx *txn.Transaction, participant string) *txn.Transaction {
	return t.t.batchOf(tx, participant)
}

func (t TestTerm) CheckBatchResolved(tx *txn.Transaction, branch int) error {
	return t.t.checkBatchResolved(tx, branch)
}

func (t TestTerm) ScanBatches() bool { return t.t.orphans.scanBatches() }

func (t TestTerm) CheckBatchesDecided(ctx context.Context, commands []txn.Command) error {
	return resolver{t.t}.checkBatchesDecided(ctx, commands)
}
