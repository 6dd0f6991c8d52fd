package node

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

const (
	// failoverInterval is how often the leader polls for unchecked failovers. It gets no notification if the
	// outcome of the lineage's write was unknown, or if the cluster has just been upgraded.
	failoverInterval = 5 * time.Second
	// checkRetryDelay is the delay before a failed step of a check is retried.
	checkRetryDelay = 500 * time.Millisecond
	// checkWarnEvery is the number of consecutive failures per warning, which gives about one a minute.
	checkWarnEvery = 120
)

// watchFailovers looks for lost commits after each database failover, until the leadership ends.
// The next leader repeats a check that has not finished.
func (n *Node) watchFailovers(ctx context.Context) {
	var checks sync.WaitGroup
	defer checks.Wait()
	var running sync.Map // by participant
	ticker := time.NewTicker(failoverInterval)
	defer ticker.Stop()
	for {
		for _, p := range n.Machine.Participants() {
			if !n.needsCheck(p) {
				continue
			}
			if _, busy := running.LoadOrStore(p.Name, nil); !busy {
				checks.Go(func() {
					defer running.Delete(p.Name)
					n.checkParticipant(ctx, p.Name)
				})
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		case <-n.lineages.changed:
		}
	}
}

// needsCheck reports whether a participant has a failover to check or a lineage to replicate.
func (n *Node) needsCheck(p fsm.Participant) bool {
	return n.Machine.Level() >= fsm.LevelFailover && (p.Lineage.Unchecked != 0 || n.lineages.current(p) != p.Lineage)
}

// checkParticipant returns when the participant's latest failover has been checked.
func (n *Node) checkParticipant(ctx context.Context, name string) {
	for ctx.Err() == nil {
		p, ok := n.Machine.Participant(name)
		if !ok || !n.needsCheck(p) {
			return
		}
		next := n.lineages.current(p)
		if next == p.Lineage {
			check := lossCheck{n: n, participant: p, startIndex: n.Machine.AppliedIndex()}
			if !check.run(ctx) {
				continue
			}
			next.Unchecked = 0
		}
		if n.lineages.set(ctx, fsm.Operator{}, p, next) != nil {
			async.Sleep(ctx, checkRetryDelay)
		}
	}
}

// lossCheck compares the history with one participant, after one failover. It goes back to the
// horizon, because the order of txids is not the order in which the database committed.
type lossCheck struct {
	n           *Node
	participant fsm.Participant
	startIndex  uint64 // later decisions can only have been delivered to the new server
	checked     int
	found       coordinator.CommitCheck
	// owed are commits that have no receipt in the log yet. The old server may have acknowledged them, so they
	// are checked once the receipt is logged.
	owed []txn.TxID
}

// run performs the check. It returns false if the leadership ends or the lineage changes first.
func (c *lossCheck) run(ctx context.Context) bool {
	query := fsm.Query{Participant: c.participant.Name, States: []txn.State{txn.Committing, txn.Committed}, Limit: participants.MaxCheckedCommits}
	horizon := c.n.Machine.Cluster().Horizon
	for more := true; more; more = more && query.Before.Time() >= horizon {
		var page []*txn.Transaction
		page, query.Before, more = c.n.Machine.List(query)
		if !c.check(ctx, page) {
			return false
		}
	}
	for len(c.owed) > 0 {
		var txs []*txn.Transaction
		async.Sleep(ctx, checkRetryDelay)
		for _, id := range c.owed {
			if tx, ok := c.n.Machine.Transaction(id); ok {
				txs = append(txs, tx)
			}
		}
		c.owed = nil
		for page := range slices.Chunk(txs, participants.MaxCheckedCommits) {
			if !c.check(ctx, page) {
				return false
			}
		}
	}
	c.n.logger.Warn("finished looking for lost commits after a database failover", "participant", c.participant.Name,
		"checked", c.checked, "lost", c.found.Lost, "committed_again", c.found.Completed, "unknown", c.found.Unknown)
	return true
}

// check asks the participant about a page of commits, and retries until it has answered.
func (c *lossCheck) check(ctx context.Context, page []*txn.Transaction) bool {
	name := c.participant.Name
	var acknowledged []*txn.Transaction
	for _, tx := range page {
		switch b := tx.Branches[tx.Branch(name)-1]; {
		case tx.Decided.Index > c.startIndex, tx.State.Finished() && tx.Finished.Index <= c.participant.Lineage.Since:
		case b.Owed():
			c.owed = append(c.owed, tx.ID)
		case b.Receipt == txn.Done:
			acknowledged = append(acknowledged, tx)
		}
	}
	for failures := 0; ; failures++ {
		if p, _ := c.n.Machine.Participant(name); ctx.Err() != nil || p.Lineage != c.participant.Lineage {
			return false
		}
		if len(acknowledged) == 0 {
			return true
		}
		found, err := c.n.Coordinator.CheckCommits(ctx, name, acknowledged)
		if err == nil {
			c.checked += len(acknowledged)
			c.found.Lost += found.Lost
			c.found.Completed += found.Completed
			c.found.Unknown += found.Unknown
			return true
		}
		if failures%checkWarnEvery == 0 && !errors.Is(err, coordinator.ErrNotLeader) && ctx.Err() == nil {
			c.n.logger.Warn("cannot look for lost commits after a database failover; will retry", "participant", name, "error", err)
		}
		async.Sleep(ctx, checkRetryDelay)
	}
}
