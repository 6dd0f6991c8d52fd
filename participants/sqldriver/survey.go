package sqldriver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/participants"
)

// This file finds out where new connections lead. The open ones cannot show that, because a server that was replaced may
// still be running.

const (
	// surveyInterval bounds how long a promotion or a changed address goes unnoticed. A survey costs each host of
	// the DSN one connection.
	surveyInterval = 3 * time.Second
	// failingInterval replaces it while transactions fail for lack of a usable server.
	failingInterval = 500 * time.Millisecond
	// surveyPause is the shortest time between two surveys.
	surveyPause = 100 * time.Millisecond
	// callWait and checkWait bound how long a transaction and an operator's check wait for a survey, so that a host
	// that does not answer stops neither.
	callWait, checkWait = time.Second, 5 * time.Second
	// choiceTimeout bounds the queries and writes that follow a survey.
	choiceTimeout = 15 * time.Second
)

var errNoServer = errors.New("no usable server answers")

var _ participants.ServerFollower = (*Servers)(nil)

// survey is one iteration of Watch.
type survey struct {
	done chan struct{}
	err  error // set before done is closed
}

// RequestSurvey makes Watch examine all hosts soon. It does not block.
func (s *Servers) RequestSurvey() { async.Signal(s.surveyWanted) }

// suggestSurvey is RequestSurvey for failures that every transaction may run into.
func (s *Servers) suggestSurvey() {
	if r := s.currentRoute(); time.Since(r.checked) >= failingInterval || r.problem == nil && !s.fenced.Load() {
		s.RequestSurvey()
	}
}

// awaitSurvey returns the error of the choice after a survey that has not begun yet.
func (s *Servers) awaitSurvey(ctx context.Context) error {
	next := s.nextSurvey.Load()
	s.RequestSurvey()
	select {
	case <-next.done:
		return next.err
	case <-ctx.Done():
		return fmt.Errorf("compare the servers of the DSN: %w", context.Cause(ctx))
	}
}

// refresh waits for a new survey, but leaves the caller at least half of its time.
func (s *Servers) refresh(ctx context.Context, limit time.Duration) {
	ctx, cancel := withinHalf(ctx, limit)
	defer cancel()
	_ = s.awaitSurvey(ctx) // The result is in the record and the route.
}

// withinHalf returns a context that ends after limit, or after half of the time that ctx has left.
func withinHalf(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)/2)
	}
	return context.WithTimeout(ctx, limit)
}

// Ready is [Servers.Paused] for a transaction or a read. If the database was too idle for regular surveys, it first
// makes sure that the open connections still lead where the DSN does.
func (s *Servers) Ready(ctx context.Context) error {
	if r := s.currentRoute(); r.skipped && time.Since(r.checked) > surveyInterval && (r.problem != nil || s.share.hasConnections()) {
		s.refresh(ctx, callWait)
	}
	return s.Paused()
}

// FollowDSN implements [participants.ServerFollower].
func (s *Servers) FollowDSN(ctx context.Context) error {
	switch r := s.currentRoute(); {
	case r.skipped && r.problem == nil && !s.share.hasConnections(): // The caller is about to open a new connection.
	case s.Hosts.Several():
		s.refresh(ctx, callWait) // It is normal for one of them to be down.
	default:
		s.refresh(ctx, checkWait)
	}
	return s.Paused()
}

// ChooseServer implements [participants.ServerFollower].
func (s *Servers) ChooseServer(ctx context.Context, host string) error {
	err := errNoServer
	s.surveyCurrent(ctx, func(found []Server) {
		if err = (&choice{Servers: s, chosen: host}).run(ctx, found, true); errors.Is(err, errNoServer) {
			err = whyUnusable(found)
		}
	})
	return err
}

// Watch surveys the hosts until ctx ends.
func (s *Servers) Watch(ctx context.Context) {
	var surveyed uint64 // the latest visit that had a survey
	for {
		requested := false
		select {
		case <-ctx.Done():
			return
		case <-s.surveyWanted:
			requested = true
		case <-time.After(surveyInterval - rand.N(surveyInterval/3)): // The databases of a server must not all connect at once.
			visits, paced := s.share.Visits()
			if paced && s.Paused() == nil && (visits == surveyed || !s.Hosts.Several() && s.currentRoute().problem == nil) {
				s.updateRoute(func(r *route) { r.skipped = true })
				continue
			}
			surveyed = visits
		}
		before, _ := s.store.Load()
		this := s.nextSurvey.Swap(&survey{done: make(chan struct{})})
		this.err = s.survey(ctx)
		close(this.done)
		if after, _ := s.store.Load(); !requested && before != "" && after != before {
			s.share.alertOthers()
		}
		async.Sleep(ctx, surveyPause)
	}
}

// survey makes a choice among the servers of the current DSN, and updates the route.
func (s *Servers) survey(ctx context.Context) (err error) {
	var problem error
	c := &choice{Servers: s}
	dsn := s.surveyCurrent(ctx, func(found []Server) {
		ctx, cancel := context.WithTimeout(ctx, choiceTimeout)
		defer cancel()
		if len(found) != 1 || !errors.Is(found[0].Unusable, ErrFull) { // A full server could be any.
			err = c.run(ctx, found, true)
		}
		problem = cmp.Or(err, whyUnusable(found))
		for _, seen := range found {
			if s.Recorded(seen) && (seen.Unusable == nil || seen.ReadOnly) {
				s.fenced.Store(seen.ReadOnly)
				s.reached(seen.DSN)
				problem = nil
				if seen.Unusable == nil && s.markLost.Swap(false) {
					s.rewriteMark(ctx, seen)
				}
			}
		}
	})
	if problem != nil {
		s.findDetour(ctx, problem, c.readOnly)
	}
	s.updateRoute(func(r *route) { r.surveyed, r.checked, r.skipped = dsn, time.Now(), false })
	return err
}

// surveyCurrent surveys the hosts of the current DSN, and returns that.
func (s *Servers) surveyCurrent(ctx context.Context, visit func([]Server)) string {
	hosts, ok := s.Hosts.(DSNHosts)
	if !ok {
		s.Hosts.Survey(ctx, true, visit)
		return ""
	}
	dsn, err := s.secret.Resolve()
	if err != nil {
		visit([]Server{{Unusable: err}})
		return ""
	}
	s.share.MakeRoom()
	hosts.SurveyDSN(ctx, dsn, visit)
	return dsn
}

func whyUnusable(found []Server) error {
	for _, seen := range found {
		if seen.ReadOnly {
			return fmt.Errorf("%s is read-only", seen.name())
		}
		if seen.Unusable != nil {
			return seen.Unusable
		}
	}
	return errNoServer
}
