package sqldriver

import (
	"context"
	"errors"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/participants"
)

// This file examines the recorded primary, to which the DSN may no longer lead.

const (
	// witnessTimeout is how long the recorded primary has to answer before it counts as unreachable.
	witnessTimeout = 2 * time.Second
	// busyWait is how long the search for an open connection continues while all are in use.
	busyWait = 500 * time.Millisecond
	// busyLimit is how long such searches may fail before the connections count as hung.
	busyLimit = 20 * time.Second
)

// PrimaryState implements [participants.PrimaryWitness].
func (s *Servers) PrimaryState(ctx context.Context, key string) participants.PrimaryState {
	state := s.connectedState(ctx, key)
	if state <= participants.PrimaryBusy && s.Hosts != nil {
		s.Hosts.Survey(ctx, true, func(found []Server) {
			for _, seen := range found {
				if s.Recorded(seen) {
					state = seen.state(ctx, key)
				}
			}
		})
	}
	return state
}

// neighborState examines the recorded primary through the other databases on its server, because an idle database
// may have given up its own connections. A test write in one of them would say nothing about this database.
func (s *Servers) neighborState(ctx context.Context) participants.PrimaryState {
	for _, other := range s.share.witnesses() {
		if ctx.Err() != nil {
			break
		}
		state := participants.PrimaryWritable
		visited, _ := other.borrowPrimary(ctx, func(seen Server) {
			if seen.ReadOnly {
				state = participants.PrimaryReadOnly
			}
		})
		if visited {
			return state
		}
	}
	return participants.PrimaryUnreachable
}

// connectedState examines the recorded primary on a connection that is already open.
func (s *Servers) connectedState(ctx context.Context, key string) (state participants.PrimaryState) {
	if _, busy := s.borrowPrimary(ctx, func(seen Server) { state = seen.state(ctx, key) }); busy {
		return participants.PrimaryBusy
	}
	return state
}

// search is the result of looking for the recorded primary.
type search struct {
	visited bool
	busy    bool // all open connections are in use
	running bool // a previous DSN leads to a server that is full, or to the primary after a restart
	silent  bool // there is a previous DSN, and no server answers
}

// withPrimary passes the recorded primary to visit, on an open connection or else with a previous DSN.
func (s *Servers) withPrimary(ctx context.Context, visit func(Server)) (found search) {
	if found.visited, found.busy = s.borrowPrimary(ctx, visit); found.visited {
		return found
	}
	known, _ := s.known()
	found.silent = len(s.previousDSNs()) > 0
	s.surveyPrevious(ctx, func(seen Server) {
		found.silent = found.silent && seen.ID == ""
		found.running = found.running || errors.Is(seen.Unusable, ErrFull) || known.mayHaveRestarted(seen)
		if !found.visited && s.Recorded(seen) {
			found.visited, found.busy = true, false
			visit(seen)
		}
	})
	return found
}

// ConnectionLost records that a connection of a generation has failed, as opposed to being closed by its pool.
func (s *Servers) ConnectionLost(g Generation) {
	if s.Current(g) {
		s.lost.Store(true)
	}
}

func (s *Servers) borrowPrimary(ctx context.Context, visit func(Server)) (visited, busy bool) {
	ifRecorded := func(seen Server) {
		if visited = s.Recorded(seen); visited {
			s.lost.Store(false)
			visit(seen)
		}
	}
	for end := time.Now().Add(busyWait); s.Hosts != nil && s.Hosts.Borrow(ctx, ifRecorded); {
		if visited || !async.Sleep(ctx, time.Millisecond) {
			break
		}
		if time.Now().After(end) {
			return false, !s.Hosts.Several() // A survey of several hosts reaches the primary if it works.
		}
	}
	return visited, false
}
