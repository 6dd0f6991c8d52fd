package reconcile

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/drivers"
	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/participants"
)

// This file spares a server with many idle databases most of their background work.

// settleDelay is long enough for the branches of ordinary transactions to end.
const settleDelay = time.Second

// scanByServer is like each, but leaves out the idle databases of a server that has no orphans at all.
func (j *Job) scanByServer(names []string, scan func(ctx context.Context, participant string) error) (unreachable []string) {
	var others []string
	idle := map[string][]string{}
	for _, name := range names {
		if p := j.pool.Pacing(name); p.Paced && p.Server != "" {
			idle[p.Server] = append(idle[p.Server], name)
		} else {
			others = append(others, name)
		}
	}
	unreachable = j.visitAll(others, scan)
	var mu sync.Mutex // guards suspects
	var suspects []string
	leader.ForEach(j.Ctx, slices.Collect(maps.Keys(idle)), func(server string) {
		names := idle[server]
		if j.mayHaveOrphans(server, names[rand.IntN(len(names))]) {
			mu.Lock()
			defer mu.Unlock()
			suspects = append(suspects, names...)
			return
		}
		j.mu.Lock()
		defer j.mu.Unlock()
		for _, name := range names {
			j.orphans.found[name] = scanResult{at: time.Now()}
		}
	})
	return append(unreachable, j.visitAll(suspects, scan)...)
}

// mayHaveOrphans asks through one participant whether any branch stays prepared on its server.
func (j *Job) mayHaveOrphans(server, through string) bool {
	first, ok := j.listServer(server, through)
	if !ok || len(first) == 0 {
		return !ok
	}
	async.Sleep(j.Ctx, settleDelay)
	second, ok := j.listServer(server, through)
	maps.DeleteFunc(second, func(b branchKey, _ bool) bool { return !first[b] })
	return !ok || len(second) > 0
}

// listServer reports false if the participant fails, or has reached another server.
func (j *Job) listServer(server, through string) (prepared map[branchKey]bool, ok bool) {
	ctx, cancel := context.WithTimeout(j.Ctx, j.DeliveryTimeout)
	defer cancel()
	prepared = map[branchKey]bool{}
	err := j.pool.Get(through).Call(ctx, func(p participants.Participant) error {
		sharer, shares := p.(participants.ServerSharer)
		if !shares {
			return drivers.ErrReopened
		}
		branches, err := sharer.PreparedOnServer(ctx, j.View.ClusterID())
		for _, b := range branches {
			prepared[branchKey{b.TxID, b.Number}] = true
		}
		ok = sharer.Capacity().Server.Name == server
		return err
	})
	return prepared, ok && err == nil
}
