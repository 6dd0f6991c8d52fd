package postgres

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/decree-tx/decree/participants/sqldriver"
)

// This file lets concurrent calls of ConfirmPrepared share a query.
//
// A call joins the open group, or opens one and leads it. The leader waits for a turn and a connection, closes
// the group, and only then sends the query, so no call gets an answer from before it arrived. The query can only
// confirm branches. A call whose branch it has not confirmed, for whatever reason, checks on its own.

const (
	// confirmTurns is the number of queries in progress. With two, one stalled connection does not stop all blocks.
	confirmTurns = 2
	// maxConfirmed limits a group, because the server compares each member with each prepared transaction.
	maxConfirmed = 64
)

// confirmations forms the groups. Its zero value is ready to use.
type confirmations struct {
	mu         sync.Mutex           // guards the fields below
	open       *confirmGroup        // nil unless a leader is waiting
	turns      chan struct{}        // a semaphore of size confirmTurns
	generation sqldriver.Generation // of the latest query
}

type confirmGroup struct {
	turns     chan struct{}   // set once by join
	members   []branch        // guarded by confirmations.mu until the group is closed
	confirmed map[string]bool // by gid; set by the leader before it closes done
	done      chan struct{}
}

// join adds a branch to a group, and reports whether the caller must lead it.
func (c *confirmations) join(b branch, servers *sqldriver.Servers) (g *confirmGroup, leads bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.turns == nil || !servers.Current(c.generation) { // A replaced primary may never answer.
		c.turns, c.open = make(chan struct{}, confirmTurns), nil
	}
	if leads = c.open == nil || len(c.open.members) == maxConfirmed; leads {
		c.open = &confirmGroup{turns: c.turns, done: make(chan struct{})}
	}
	c.open.members = append(c.open.members, b)
	return c.open, leads
}

// close stops calls from joining a group. s is the session for its query, or nil.
func (c *confirmations) close(g *confirmGroup, s *session) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.open == g {
		c.open = nil
	}
	if s != nil {
		c.generation = s.generation
	}
}

// confirmInGroup reports whether the branch gets a yes vote. False proves nothing.
func (p *participant) confirmInGroup(ctx context.Context, b branch) (bool, error) {
	g, leads := p.confirmations.join(b, p.servers)
	if leads {
		err := p.leadGroup(ctx, g)
		return g.confirmed[b.name.GID()], err
	}
	select {
	case <-g.done:
		return g.confirmed[b.name.GID()], nil
	case <-ctx.Done():
		return false, context.Cause(ctx)
	}
}

func (p *participant) leadGroup(ctx context.Context, g *confirmGroup) error {
	defer close(g.done)
	defer p.confirmations.close(g, nil)
	select {
	case g.turns <- struct{}{}:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	endTurn := sync.OnceFunc(func() { <-g.turns })
	defer endTurn()
	var confirmed map[string]bool
	err := p.withSession(ctx, func(s *session) error {
		p.confirmations.close(g, s)
		gids, locks := make([]string, len(g.members)), make([]string, len(g.members))
		for i, b := range g.members {
			gids[i], locks[i] = b.name.GID(), strconv.FormatInt(b.name.PostgresLock(), 10)
		}
		found, unlogged, err := p.queryPrepared(ctx, s, p.sql.ConfirmMarked, `{"`+strings.Join(gids, `","`)+`"}`, "{"+strings.Join(locks, ",")+"}", s.databaseOID)
		endTurn() // The next group need not wait for the standbys.
		confirmed = make(map[string]bool, len(found.rows))
		synchronous := false
		for _, r := range found.rows {
			confirmed[r.text(0)] = r.bool(1) && unlogged[r.text(0)] == ""
			synchronous = r.bool(2)
		}
		if synchronous && slices.ContainsFunc(gids, func(gid string) bool { return !confirmed[gid] }) {
			clear(confirmed) // All members check on their own, so that a no vote does not wait for the standbys.
			return nil
		}
		if err == nil {
			_, err = p.voteOnceReplicated(ctx, s, g.members[0], synchronous)
		}
		return err
	})
	if err == nil {
		g.confirmed = confirmed
	}
	return err
}
