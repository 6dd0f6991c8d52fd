package transport

import (
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/internal/auth"
	"github.com/decree-tx/decree/transport/troubles"
)

// maxTroubles limits the problems in one update. An operator would not read more.
const maxTroubles = 20

// summarize diagnoses the cluster from the views of the nodes and this node's own state, after it has limited
// both to a scope. It sends no requests.
func (s *live) summarize(sc *auth.Scope, views []*decreev1.View, now time.Time) *decreev1.WatchClusterResponse {
	seen := troubles.Observation{At: now, Views: views, AskedAll: true, Best: views[0].GetStatus(), Participants: s.participantsIn(sc)}
	for _, v := range views {
		if s.limitView(v, sc); v.GetLeading() {
			seen.Best, seen.Checks = v.GetStatus(), map[string]*decreev1.CheckResponse{}
			for _, c := range v.GetChecks() {
				seen.Checks[c.GetParticipant()] = c.GetResult()
			}
		}
	}
	seen.Damaged, seen.MoreDamaged = s.latest(sc, fsm.Query{Damaged: true})
	seen.Delivering, _ = s.latest(sc, fsm.Query{States: []txn.State{txn.Committing, txn.Aborting}})
	decided, _ := s.latest(sc, fsm.Query{States: []txn.State{txn.Committing, txn.Committed, txn.Aborting, txn.Aborted}})
	seen.Refusals = troubles.Refusals(slices.Values(decided), now, s.lookup.Known)

	d := troubles.Diagnose(seen)
	update := &decreev1.WatchClusterResponse{Views: views, Health: d.Health, Tolerance: troubles.Tolerance(seen.Best, d.Health), Notes: d.Notes}
	for _, t := range d.Troubles[:min(len(d.Troubles), maxTroubles)] {
		update.Troubles = append(update.Troubles, troubleMessage(t))
	}
	update.Summary, update.Participants = d.Summary, d.Participants
	for _, p := range d.Participants {
		if p.Detail = apierr.Clean(p.GetDetail()); p.GetState() == troubles.Unknown && d.Summary != "" {
			update.Summary = "No problem was found, but not all participants have been checked."
		}
	}
	return update
}

// participantsIn returns the participants in a scope, without the configuration of databases. The diagnosis
// does not need that, and their catalogues are too large to parse every second.
func (s *live) participantsIn(sc *auth.Scope) (all []*decreev1.Participant) {
	for _, p := range s.cfg.Machine.Participants() {
		if sc.Lacks(p.Name) {
			continue
		}
		if p.Driver == "postgres" || p.Driver == "mysql" {
			p.Config = []byte("{}")
		}
		if m, err := (&registry{Server: s.Server}).participantMessage(p); err == nil {
			s.describePause(sc, m)
			all = append(all, m)
		}
	}
	return all
}

// latest returns the newest transactions in a scope that match a query, and whether there may be more.
func (s *live) latest(sc *auth.Scope, q fsm.Query) (found []*decreev1.Transaction, more bool) {
	q.Limit, q.Match = troubles.MaxListed, sc.Sees
	page, _, more := s.cfg.Machine.List(q)
	for _, t := range page {
		found = append(found, sc.Redact(transactionMessage(t, nil)))
	}
	return found, more
}
