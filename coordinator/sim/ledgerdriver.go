package sim

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// bankDriver connects one process to the ledgers, or to the broker.
type bankDriver struct {
	proc   *process
	broker bool
}

// Check implements participants.Driver.
func (bankDriver) Check([]byte) error { return nil }

// Traits implements participants.TraitsDriver.
func (d bankDriver) Traits() participants.Traits {
	if !d.broker {
		return participants.Traits{Markers: true, Batches: func([]byte) bool { return true }}
	}
	return participants.Traits{
		Mode: func([]byte) txn.Mode { return txn.Deferred },
		Keys: func(payload []byte) []string { return []string{strconv.Itoa(parsePosting(payload).account)} },
	}
}

// ledgerDriver also lets applications run blocks.
type ledgerDriver struct{ bankDriver }

// BranchTemplate implements participants.SQLDriver.
func (d ledgerDriver) BranchTemplate(r participants.Registration, cluster string, number int, o participants.BranchOptions) (participants.BranchTemplate, error) {
	return d.proc.BranchTemplate(r, cluster, number, o)
}

// Open implements participants.Driver.
func (d bankDriver) Open(ctx context.Context, r participants.Registration, _ hclog.Logger) (participants.Participant, error) {
	select {
	case <-d.proc.ready:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	link := bankLink{&checkedParticipant{process: d.proc, name: r.Name}}
	if d.broker {
		return brokerConnection{link}, nil
	}
	return ledgerConnection{link, d.proc.world.bank.ledgers[r.Name], r.Lineage}, nil
}

// bankLink is the network between a process and a ledger or the broker.
type bankLink struct{ to *checkedParticipant }

// travel simulates one message in either direction. A few are slow or lost.
func (k bankLink) travel(ctx context.Context) (err error) {
	w := k.to.process.world
	w.mu.Lock()
	delay := between(w.bank.rng, 0, 2*time.Millisecond)
	switch w.bank.rng.IntN(150) {
	case 0:
		err = errLost
	case 1:
		delay *= 40
	}
	w.mu.Unlock()
	async.Sleep(ctx, delay)
	return cmp.Or(err, ctx.Err(), k.to.reachable())
}

// Recovers implements participants.Participant.
func (bankLink) Recovers() bool { return true }

// Close implements participants.Participant.
func (bankLink) Close() error { return nil }

// brokerConnection publishes messages.
type brokerConnection struct{ bankLink }

// Prepare implements participants.Participant.
func (c brokerConnection) Prepare(_ context.Context, b participants.Branch) (participants.Vote, error) {
	c.to.process.world.violation("the message %s was prepared", b.Name())
	return participants.Yes(), nil
}

// Commit implements participants.Participant.
func (c brokerConnection) Commit(ctx context.Context, b participants.Branch) error {
	c.to.checkDecision(b, txn.Commit)
	if err := c.travel(ctx); err != nil {
		return err
	}
	c.to.process.world.publish(b)
	return c.travel(ctx)
}

// Abort implements participants.Participant.
func (brokerConnection) Abort(context.Context, participants.Branch) error { return nil }

// Recover implements participants.Participant.
func (brokerConnection) Recover(context.Context, string) ([]participants.Branch, error) {
	return nil, nil
}

// ledgerConnection is a ledger as one process sees it.
type ledgerConnection struct {
	bankLink
	*ledger
	lineage participants.Lineage
}

// query records the present server in the lineage, and then calls f there with World.mu held.
func (c ledgerConnection) query(ctx context.Context, f func() error) error {
	if err := c.travel(ctx); err != nil {
		return err
	}
	c.w.mu.Lock()
	server := strconv.Itoa(c.server)
	c.w.mu.Unlock()
	if c.lineage != nil { // A halted leader opens the driver without one.
		if last, _ := c.lineage.Load(); last != server {
			if err := c.lineage.Save(ctx, last, server, last != ""); err != nil {
				return err
			}
		}
	}
	c.w.mu.Lock()
	err := f()
	c.w.mu.Unlock()
	return cmp.Or(c.travel(ctx), err)
}

// transact calls f in a new session, and rolls that back unless f has prepared it.
func (c ledgerConnection) transact(ctx context.Context, b participants.Branch, f func(*session) error) error {
	return c.query(ctx, func() error {
		if raised, err := c.fence.Admit(b); err != nil {
			return err
		} else if !b.KeepFence {
			before := c.fence
			c.fence = raised
			c.checkFence(before)
		}
		s := &session{marker: markerOf(b), crashes: c.crashes}
		defer c.release(s)
		return f(s)
	})
}

// Prepare implements participants.Participant.
func (c ledgerConnection) Prepare(ctx context.Context, b participants.Branch) (vote participants.Vote, err error) {
	err = c.transact(ctx, b, func(s *session) error {
		if earlier := c.prepared[s.marker]; earlier != nil {
			vote = participants.Yes().With(strconv.Itoa(earlier.updates[0].balance))
			return nil
		}
		if err := c.lock(ctx, s, s.marker, lockTimeout); err != nil {
			return err
		}
		if status := c.status(s.marker); status != participants.StatusUnknown || c.fence.Expired(b.TxID) {
			vote, _ = participants.Record{Status: status, Digest: b.Digest}.Prepare(c.fence, b)
			return nil
		}
		switch result, err := c.post(ctx, s, b, lockTimeout); {
		case errors.Is(err, errOverdraft):
			vote = participants.No("%v", err)
		case errors.Is(err, errLockTimeout):
			vote = participants.Conflict("%v", err)
		case err != nil:
			return err
		default:
			vote = participants.Yes().With(result)
			c.write(s, participants.StatusPrepared)
		}
		return nil
	})
	c.w.mu.Lock()
	defer c.w.mu.Unlock()
	if err != nil {
		c.failed[b.TxID] = true
	} else if vote.Kind == txn.VoteAbort {
		c.votedNo[b.TxID] = true
	}
	return vote, err
}

// ConfirmPrepared implements participants.Confirmer.
func (c ledgerConnection) ConfirmPrepared(ctx context.Context, b participants.Branch) (participants.Vote, error) {
	if status, err := c.Status(ctx, b); err != nil || status != participants.StatusPrepared {
		return participants.No("the branch is not prepared"), err
	}
	return participants.Yes(), nil
}

// Batchable implements participants.Batcher. Some transfers run alone, and compete with batches for their rows.
func (ledgerConnection) Batchable(payload []byte) bool { return parsePosting(payload).transfer%40 != 0 }

// RunBatch implements participants.Batcher.
func (c ledgerConnection) RunBatch(ctx context.Context, batch participants.Branch, members []participants.Branch, decide func(participants.Pass) bool) error {
	if slices.ContainsFunc(members, func(m participants.Branch) bool { return !c.Batchable(m.Payload) }) {
		c.w.violation("the batch %s has a member that must run alone", batch.TxID)
	}
	return c.transact(ctx, batch, func(s *session) error {
		pass, err := c.runPass(ctx, s, members)
		if err != nil {
			return err
		}
		prepare := false
		c.unlocked(func() {
			if err = c.travel(ctx); err == nil {
				prepare = decide(pass)
				err = c.travel(context.WithoutCancel(ctx)) // A statement that was sent cannot be recalled.
			}
		})
		if err != nil || !prepare {
			return err
		}
		if _, err := c.fence.Admit(batch); err != nil || s.crashes != c.crashes {
			return cmp.Or(err, errLost)
		}
		for _, m := range s.markers() {
			if c.locks[m] != nil || c.markers[m] != participants.StatusUnknown {
				return errors.New("duplicate marker row")
			}
		}
		c.write(s, participants.StatusPrepared)
		return nil
	})
}

// runPass runs the members. After a failure it rolls back, and continues only to find the other failures.
func (c ledgerConnection) runPass(ctx context.Context, s *session, members []participants.Branch) (pass participants.Pass, _ error) {
	for i, m := range members {
		result, err := c.post(ctx, s, m, participants.BatchLockTimeout)
		switch {
		case errors.Is(err, errOverdraft):
			if p := parsePosting(m.Payload); c.balances[p.account]+p.amount >= 0 {
				c.w.Batches[failedOnOthers]++
			}
			pass.Failed, s.updates = append(pass.Failed, i), nil
			c.release(s)
		case errors.Is(err, errLockTimeout):
			c.w.Batches[blockedPass]++
			c.release(s)
			return participants.Pass{Failed: pass.Failed, Blocked: []int{i}}, nil
		case err != nil:
			return pass, err
		}
		pass.Results = append(pass.Results, result)
	}
	if !pass.Clean() {
		pass.Results, s.updates = nil, nil
		c.release(s)
	}
	return pass, nil
}

// Commit implements participants.Participant.
func (c ledgerConnection) Commit(ctx context.Context, b participants.Branch) error {
	c.to.checkDecision(b, txn.Commit)
	c.checkBatchEnded(b)
	return c.end(ctx, b, participants.StatusCommitted, txn.HeuristicAbort)
}

// Abort implements participants.Participant.
func (c ledgerConnection) Abort(ctx context.Context, b participants.Branch) error {
	c.to.checkDecision(b, txn.Abort)
	return c.end(ctx, b, participants.StatusAborted, txn.HeuristicCommit)
}

// end ends a prepared branch. For any other, it inserts a tombstone unless there is a marker row.
func (c ledgerConnection) end(ctx context.Context, b participants.Branch, want participants.Status, otherwise txn.Receipt) error {
	return c.transact(ctx, b, func(s *session) error {
		if prepared := c.prepared[s.marker]; prepared != nil {
			if c.stalls && want == participants.StatusCommitted {
				if c.w.bank.rng.IntN(6) == 0 {
					c.stalled = append(c.stalled, prepared)
				}
				return errLost
			}
			c.write(prepared, want)
			if b.TxID.IsBatch() && want == participants.StatusAborted {
				c.w.Batches[batchAborted]++
			}
			return nil
		}
		if err := c.lock(ctx, s, s.marker, lockTimeout); err != nil {
			return err
		}
		if expired := c.fence.Expired(b.TxID); expired && want == participants.StatusCommitted {
			return &participants.Heuristic{Receipt: txn.HeuristicHazard, Detail: "the marker row may have been deleted"}
		} else if expired {
			return nil
		}
		if c.markers[s.marker] == participants.StatusUnknown {
			c.write(s, participants.StatusAborted)
		}
		if status := c.markers[s.marker]; status != want {
			return &participants.Heuristic{Receipt: otherwise, Detail: "the marker row says " + status.String()}
		}
		return nil
	})
}

// Recover implements participants.Participant.
func (c ledgerConnection) Recover(ctx context.Context, _ string) (list []participants.Branch, err error) {
	err = c.query(ctx, func() error {
		for m := range c.prepared {
			list = append(list, participants.Branch{TxID: m.txid, Number: m.number})
		}
		return nil
	})
	return list, err
}

// Status implements participants.StatusReporter.
func (c ledgerConnection) Status(ctx context.Context, b participants.Branch) (status participants.Status, err error) {
	err = c.query(ctx, func() error {
		status = c.status(markerOf(b))
		return nil
	})
	return status, err
}

// CheckCommits implements participants.CommitChecker. The member of a prepared batch looks like a lost commit.
func (c ledgerConnection) CheckCommits(ctx context.Context, branches []participants.Branch) (statuses []participants.Status, err error) {
	err = c.query(ctx, func() error {
		for _, b := range branches {
			status := c.status(markerOf(b))
			if !c.fence.Expired(b.TxID) {
				status = cmp.Or(status, participants.StatusAborted)
			}
			statuses = append(statuses, status)
		}
		return nil
	})
	return statuses, c.noteCheck(err)
}

// LockWaits implements participants.LockReporter.
func (c ledgerConnection) LockWaits(ctx context.Context) (waits []participants.LockWait, err error) {
	err = c.query(ctx, func() error {
		for s := range c.waiting {
			waits = append(waits, participants.LockWait{TxID: s.txid, Number: s.number})
		}
		return nil
	})
	return waits, err
}

// ledgerSnapshot is what a read saw, and what was prepared at that moment.
type ledgerSnapshot struct {
	commits  []walRecord
	prepared []*session
	crashes  int
}

// ledgerReader is a read-only transaction. Its result is an index into bank.snapshots.
type ledgerReader struct {
	at       ledgerConnection
	snapshot int
}

// BeginRead implements participants.Snapshotter.
func (c ledgerConnection) BeginRead(ctx context.Context, _ participants.ReadRequest) (participants.Reader, error) {
	return &ledgerReader{at: c}, c.travel(ctx)
}

// Snapshot implements participants.Reader.
func (r *ledgerReader) Snapshot(ctx context.Context) error {
	return r.at.query(ctx, func() error {
		b := r.at.w.bank
		r.snapshot = len(b.snapshots)
		b.snapshots = append(b.snapshots, ledgerSnapshot{r.at.commits(), slices.Collect(maps.Values(r.at.prepared)), r.at.crashes})
		return nil
	})
}

// Run implements participants.Reader. It fails if the database has crashed since the snapshot.
func (r *ledgerReader) Run(ctx context.Context) (string, error) {
	return strconv.Itoa(r.snapshot), r.at.query(ctx, func() error {
		if r.at.w.bank.snapshots[r.snapshot].crashes != r.at.crashes {
			return errLost
		}
		return nil
	})
}

// Close implements participants.Reader.
func (*ledgerReader) Close() {}
