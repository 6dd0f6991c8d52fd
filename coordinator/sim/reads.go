package sim

import (
	"context"
	"errors"
	"math/rand/v2"
	"strconv"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file runs consistent reads and checks them (rule R16). A participant's commits only ever
// grow, so a snapshot is the number of commits that it had carried out at that moment.

// consistentRead is a read that succeeded.
type consistentRead struct {
	client   int
	node     string
	position uint64
	reported int            // the length of World.reported when the read began
	saw      map[string]int // for each participant, the length of its World.commits in the snapshot
}

// startRead starts a read of some participants after a delay. It goes to the given process, or if
// that is nil, to any node that believes that it leads.
func (w *World) startRead(in time.Duration, at *process) {
	var names []string
	for _, n := range w.rng.Perm(len(participantNames))[:1+w.rng.IntN(len(participantNames))] {
		names = append(names, participantNames[n])
	}
	w.startClient(in, txn.TxID{}, func(c *client) {
		ctx, cancel := c.context()
		defer cancel()
		for at == nil {
			if ctx.Err() != nil {
				return
			}
			if at = c.pickClaimedLeader(); at == nil {
				c.pause(ctx)
			}
		}
		if err := c.read(ctx, at, names); err != nil && c.plan.calmAndHot() {
			c.violation("the read of client %d failed although nothing else did: %v", c.n, err)
		}
	})
}

// pickClaimedLeader returns any process that believes that it leads, or nil if there is none.
func (c *client) pickClaimedLeader() *process {
	procs := c.running()
	for _, n := range c.rng.Perm(len(procs)) {
		if procs[n].node.Coordinator.Leads() {
			return procs[n]
		}
	}
	return nil
}

// readAfterRepair requires that all participants can be read once the faults have ended.
func (w *World) readAfterRepair() {
	w.startClient(0, txn.TxID{}, func(c *client) {
		ctx, cancel := context.WithTimeout(context.Background(), finishTimeout)
		defer cancel()
		err := coordinator.ErrNotLeader
		for ; ctx.Err() == nil; c.pause(ctx) {
			if at := c.pickClaimedLeader(); at != nil {
				if err = c.read(ctx, at, participantNames); err == nil {
					return
				}
			}
		}
		c.violation("no read succeeded within %s after all faults were repaired: %v", finishTimeout, err)
	})
	w.clients.Wait()
}

// read makes one attempt, and records a success for the audit. Each payload is the seed of that
// participant's latencies and failures.
func (c *client) read(ctx context.Context, at *process, names []string) error {
	var checkLosses []func()
	var branches []txn.Branch
	for _, name := range names {
		checkLosses = append(checkLosses, c.watchLosses(at, name))
		branches = append(branches, txn.NewBranch(name, strconv.AppendUint(nil, c.rng.Uint64(), 10)))
	}
	r := consistentRead{client: c.n, node: at.member.id, saw: map[string]int{}}
	newest := c.leader()
	c.mu.Lock()
	r.reported = len(c.reported)
	c.Reads++
	if newest != nil && newest != at && at.node.Coordinator.Leads() {
		c.DeposedReads++
	}
	c.mu.Unlock()

	result, err := at.node.Coordinator.Read(ctx, branches, c.timeout())
	if err != nil {
		var failed *coordinator.ReadError
		if !errors.Is(err, coordinator.ErrNotLeader) && !(errors.As(err, &failed) && failed.Retry) {
			c.violation("the read of client %d at %s failed with an error that is not retryable: %v", c.n, r.node, err)
		}
		return err
	}
	r.position = result.Position
	for i, name := range names {
		checkLosses[i]()
		if r.saw[name], err = strconv.Atoi(result.Results[i]); err != nil {
			c.violation("the read of client %d has an invalid result from %s: %v", c.n, name, err)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.reads = append(c.reads, r)
	return nil
}

// noteReported records that a client has learned of a commit, which all later reads must see.
func (w *World) noteReported(id txn.TxID) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.reported = append(w.reported, id)
}

// auditReads checks that each read saw exactly the commits up to its position, and that the position
// covers the commits that were reported before it began. That every commit reaches its participants
// in the end is checked by auditBranch.
func (w *World) auditReads(proc *process) {
	decided := map[txn.TxID]uint64{}
	for _, ids := range w.commits {
		for _, id := range ids {
			decided[id] = 0
		}
	}
	for _, id := range w.reported {
		decided[id] = 0
	}
	for id := range decided {
		tx, known := proc.node.Machine.Transaction(id)
		if !known {
			w.violation("%s was committed, but %s does not know it", id, proc.member.id)
			return
		}
		decided[id] = tx.Decided.Index
	}
	for _, r := range w.reads {
		w.auditRead(r, decided)
	}
	if n := w.openReaders.Load(); n != 0 {
		w.violation("%d read-only transactions were never closed", n)
	}
	w.ReadsServed = len(w.reads)
}

// auditRead reports the first thing that is wrong with a read, given the log index of each decision.
func (w *World) auditRead(r consistentRead, decided map[txn.TxID]uint64) {
	wrong := func(what string, id txn.TxID) {
		w.violation("the read of client %d at %s has position %d, but %s %s, which was decided at %d", r.client, r.node, r.position, what, id, decided[id])
	}
	for _, id := range w.reported[:r.reported] {
		if decided[id] > r.position {
			wrong("it began after a client had learned of the commit of", id)
			return
		}
	}
	for name, saw := range r.saw {
		for i, id := range w.commits[name] {
			switch seen, due := i < saw, decided[id] <= r.position; {
			case seen && !due:
				wrong("its snapshot of "+name+" contains", id)
				return
			case due && !seen:
				wrong("its snapshot of "+name+" lacks", id)
				return
			}
		}
	}
}

// BeginRead implements participants.Snapshotter.
func (v *checkedParticipant) BeginRead(ctx context.Context, request participants.ReadRequest) (participants.Reader, error) {
	seed, err := strconv.ParseUint(string(request.Payload), 10, 64)
	if err != nil {
		return nil, &participants.ReadRejected{Reason: err.Error()}
	}
	r := &reader{at: v, rng: rand.New(rand.NewPCG(seed, 0))}
	if err := r.networkDelay(ctx); err != nil {
		return nil, err
	}
	v.process.world.openReaders.Add(1)
	return r, nil
}

// reader is a read-only transaction at a simulated participant. Like a real database, it does not
// know which node leads.
type reader struct {
	at  *checkedParticipant
	rng *rand.Rand
	saw int
}

// networkDelay simulates one message to or from the participant. A few messages are slow, lost, or delayed
// beyond the time for which the coordinator holds back commits.
func (r *reader) networkDelay(ctx context.Context) error {
	delay := between(r.rng, 0, 3*time.Millisecond)
	if !r.at.process.world.plan.calmAndHot() {
		switch r.rng.IntN(400) {
		case 0:
			return errLost
		case 1:
			delay = between(r.rng, 400*time.Millisecond, 700*time.Millisecond)
		case 2, 3, 4, 5, 6, 7, 8, 9:
			delay = between(r.rng, 10*time.Millisecond, 100*time.Millisecond)
		}
	}
	arrival := time.NewTimer(delay)
	defer arrival.Stop()
	select {
	case <-arrival.C:
		return r.at.reachable()
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Snapshot implements participants.Reader.
func (r *reader) Snapshot(ctx context.Context) error {
	if err := r.networkDelay(ctx); err != nil {
		return err
	}
	w := r.at.process.world
	w.mu.Lock()
	r.saw = len(w.commits[r.at.name])
	w.mu.Unlock()
	return r.networkDelay(ctx)
}

// Run implements participants.Reader.
func (r *reader) Run(ctx context.Context) (string, error) {
	return strconv.Itoa(r.saw), r.networkDelay(ctx)
}

// Close implements participants.Reader.
func (r *reader) Close() { r.at.process.world.openReaders.Add(-1) }
