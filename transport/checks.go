package transport

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apierr"
)

// This file has the leader check the participants while someone watches the cluster. decree calls an idle service
// for no other reason, so its outage would go unnoticed.

const (
	// checkInterval is the least time between two checks of a working participant.
	checkInterval = 10 * time.Second
	// checkSpacing lengthens the interval to limit the checks of many participants to ten a second.
	checkSpacing = 100 * time.Millisecond
	// recheckFactor is how much more often a failing participant is checked, so that its repair shows soon.
	recheckFactor = 4
	// checkTimeout and maxConcurrentChecks are those of decree status.
	checkTimeout        = 3 * time.Second
	maxConcurrentChecks = 16
)

// checkResults holds the latest check of each participant. The zero value is ready to use.
type checkResults struct {
	mu      sync.Mutex
	byName  map[string]checkResult // guarded by mu
	running map[string]bool        // guarded by mu
}

type checkResult struct {
	response *decreev1.CheckResponse // never modified
	began    time.Time
	revision uint64 // of the registration
}

// record keeps the result of a check that began at a time, unless a later one has finished first. It leaves out what
// only an operator may see.
func (c *checkResults) record(name string, revision uint64, began time.Time, found coordinator.Inspection, err error) {
	if errors.Is(err, coordinator.ErrNotLeader) || errors.Is(err, coordinator.ErrUnknownParticipant) || errors.Is(err, context.Canceled) {
		return
	}
	response := &decreev1.CheckResponse{Reachable: err == nil, Recovers: found.Recovers, Findings: findingMessages(found.Findings)}
	if err != nil {
		response.Error = apierr.Message(err)
	}
	for _, warning := range found.Server {
		response.Warnings = append(response.Warnings, apierr.Clean(warning))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byName == nil {
		c.byName = map[string]checkResult{}
	}
	if began.After(c.byName[name].began) {
		c.byName[name] = checkResult{response, began, revision}
	}
}

// currentChecks returns the results that still describe their participants, and starts the checks that are due. It
// does not wait for them. A passed check is dropped once a delivery has begun to fail.
func (s *Server) currentChecks(loads []*decreev1.Load) (current []*decreev1.ParticipantCheck) {
	all, c := s.cfg.Machine.Participants(), &s.checks
	interval := max(checkInterval, time.Duration(len(all))*checkSpacing)
	failingSince := map[string]time.Time{}
	for _, l := range loads {
		failingSince[l.GetParticipant()] = l.GetFailingSince().AsTime()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	kept := map[string]checkResult{}
	// The oldest results are renewed first, so that participants that hang cannot take every turn.
	for _, p := range slices.SortedFunc(slices.Values(all), func(a, b fsm.Participant) int { return c.byName[a.Name].began.Compare(c.byName[b.Name].began) }) {
		if p.IsPaused() {
			continue
		}
		last := c.byName[p.Name]
		age, passed := time.Since(last.began), last.response.GetReachable()
		valid := last.response != nil && last.revision == p.Revision && age < 2*interval && !(passed && failingSince[p.Name].After(last.began))
		if valid {
			kept[p.Name], current = last, append(current, &decreev1.ParticipantCheck{Participant: p.Name, Result: last.response})
		}
		due := !valid || age >= interval || !passed && age >= interval/recheckFactor
		if due && !c.running[p.Name] && len(c.running) < maxConcurrentChecks && s.begin(func() { s.checkForWatchers(p.Name, p.Revision) }) {
			if c.running == nil {
				c.running = map[string]bool{}
			}
			c.running[p.Name] = true
		}
	}
	c.byName = kept
	return current
}

func (s *Server) checkForWatchers(name string, revision uint64) {
	ctx, cancel := context.WithTimeout(s.stopping, checkTimeout)
	defer cancel()
	began := time.Now()
	found, err := s.cfg.Coordinator.RecentCheck(ctx, name)
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		err = errors.New("no answer within " + checkTimeout.String())
	}
	s.checks.record(name, revision, began, found, err)
	s.checks.mu.Lock()
	defer s.checks.mu.Unlock()
	delete(s.checks.running, name)
}
