package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
)

// MajorityClock asks the voters for their wall clocks, and returns the latest time that a majority
// of them has reached. A minority of clocks that are ahead therefore cannot raise the result.
//
// It returns as soon as a majority agrees within the tolerance. If the first majority to respond
// does not agree, it waits one election timeout for the other voters. The error wraps
// [ErrUnreachable] if no majority responds.
func (n *Node) MajorityClock(ctx context.Context, tolerance time.Duration) (time.Time, error) {
	voting := slices.DeleteFunc(n.Status().Members, func(m Member) bool { return !m.Voter })
	quorum := len(voting)/2 + 1
	ctx, cancel := context.WithCancel(ctx)
	var asking sync.WaitGroup
	defer asking.Wait()
	defer cancel()
	began := time.Now()
	readings := make(chan clockReading, len(voting))
	for _, m := range voting {
		asking.Go(func() {
			clock, err := n.readClock(ctx, m.Peer)
			readings <- clockReading{clock.Add(-time.Since(began)), err}
		})
	}
	var clocks []time.Time // adjusted to the time began, latest first
	var problems []error
	for range voting {
		r := <-readings
		if r.err != nil {
			problems = append(problems, r.err)
			continue
		}
		clocks = append(clocks, r.clock)
		slices.SortFunc(clocks, func(a, b time.Time) int { return b.Compare(a) })
		if len(clocks) < quorum {
			continue
		}
		if clocks[0].Sub(clocks[quorum-1]) <= tolerance {
			break
		}
		defer time.AfterFunc(n.cfg.ElectionTimeout, cancel).Stop()
	}
	if len(clocks) < quorum {
		return time.Time{}, fmt.Errorf("read the clocks of a majority: %w", errors.Join(append(problems, ErrUnreachable)...))
	}
	return clocks[quorum-1].Add(time.Since(began)), nil
}

type clockReading struct {
	clock time.Time
	err   error
}

// readClock returns a member's wall clock, without a monotonic reading.
func (n *Node) readClock(ctx context.Context, p Peer) (time.Time, error) {
	if p.ID == n.cfg.ID {
		return n.cfg.Wall().Round(0), nil
	}
	a, err := n.askMember(ctx, p)
	return time.Unix(0, a.Clock), err
}
