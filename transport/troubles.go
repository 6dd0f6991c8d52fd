package transport

import (
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/troubles"
)

const (
	// maxTransactionsScanned limits the transactions that each search for problems reads.
	maxTransactionsScanned = 500
	// maxTroubles limits the problems in one update. An operator would not read more.
	maxTroubles = 20
)

// summarize derives the cluster's health and its troubles, the worst first, from the views of the nodes and
// this node's own state, after it has limited both to a scope. It sends no requests.
func (s *live) summarize(sc *scope, views []*decreev1.View, now time.Time) *decreev1.WatchClusterResponse {
	best := views[0]
	for _, v := range views {
		sc.filterView(v)
		if v.GetLeading() {
			best = v
		}
	}
	statuses := make([]*decreev1.StatusResponse, len(views))
	for i, v := range views {
		statuses[i] = v.GetStatus()
	}
	health := troubles.BestHealth(best.GetStatus(), statuses)
	found := slices.Concat(nodeTroubles(best.GetStatus(), views, health, now), s.damages(sc), diskTroubles(views), s.participantTroubles(sc, best.GetLoads(), now))
	if clients := troubles.Clients(best.GetStatus(), statuses); slices.ContainsFunc(found, troubles.Trouble.Serious) {
		found = append(found, clients...)
	} else {
		found = append(clients, found...)
	}
	found = append(found, troubles.AccessFiles(statuses)...)
	found = append(found, troubles.Health(health, found)...)
	found = troubles.WithRecovery(best.GetStatus(), best.GetLoads(), found)
	notes := slices.Concat(troubles.BottleneckNotes(best), troubles.Notes(health, best.GetLoads()), troubles.RecoveryNotes(best.GetStatus()))
	update := &decreev1.WatchClusterResponse{Views: views, Health: health, Tolerance: troubles.Tolerance(best.GetStatus(), health), Notes: notes}
	for _, t := range found[:min(len(found), maxTroubles)] {
		update.Troubles = append(update.Troubles, &decreev1.Trouble{Kind: t.Kind, Subject: t.Subject, Problem: clean(t.Problem), Lost: t.Lost, Remedy: clean(t.Remedy)})
	}
	return update
}

func nodeTroubles(best *decreev1.StatusResponse, views []*decreev1.View, health *decreev1.Health, now time.Time) (found []troubles.Trouble) {
	members := map[string]*decreev1.Node{}
	voters := 0
	for _, n := range best.GetNodes() {
		members[n.GetId()] = n
		if n.GetVoter() {
			voters++
		}
	}
	var silent []string
	left := voters
	for _, v := range views {
		until := v.GetCertificateUntil()
		switch {
		case until != nil && until.AsTime().Before(now), strings.Contains(v.GetError(), "certificate has expired"):
			found = append(found, troubles.Expired(v.GetNode(), v.GetNode()))
		case v.GetError() != "":
			silent = append(silent, v.GetNode()+" ("+members[v.GetNode()].GetRaftAddress()+")")
			if members[v.GetNode()].GetVoter() {
				left--
			}
		}
	}
	slices.Sort(silent)
	switch {
	case voters > 0 && left < voters/2+1:
		found = append(found, troubles.Absent(silent, voters, true, health)...)
	case best.GetLeader() == "" && len(found) == 0:
		found = append(found, troubles.Leaderless())
	case len(silent) > 0:
		found = append(found, troubles.Absent(silent, voters, false, health)...)
	}
	return found
}

func diskTroubles(views []*decreev1.View) (found []troubles.Trouble) {
	for _, v := range views {
		switch s := v.GetStatus(); {
		case s.GetDiskLow():
			found = append(found, troubles.Disk(s))
		case s.GetDiskLowInSeconds() > 0:
			found = append(found, troubles.DiskFilling(s))
		}
	}
	return found
}

func (s *live) damages(sc *scope) []troubles.Trouble {
	page, _, more := s.cfg.Machine.List(fsm.Query{Damaged: true, Limit: maxTransactionsScanned, Match: sc.sees})
	damaged := make([]*decreev1.Transaction, len(page))
	for i, t := range page {
		damaged[i] = sc.redact(transactionMessage(t, nil))
	}
	return troubles.Damages(damaged, more)
}

// participantTroubles reports participants that are down or did not answer their last transaction,
// held locks, and transactions that are stuck for other reasons.
func (s *live) participantTroubles(sc *scope, loads []*decreev1.Load, now time.Time) (found []troubles.Trouble) {
	reported := map[string]bool{}
	away := func(name, failure string, since time.Time) {
		registered, ok := s.cfg.Machine.Participant(name)
		if !ok || reported[name] || sc.lacks(name) {
			return
		}
		if p, err := (&registry{Server: s.Server}).participantMessage(registered); err == nil {
			reported[name] = true
			found = append(found, troubles.Participant(p, failure, since, now))
		}
	}
	for _, l := range loads {
		if troubles.Down(l) {
			var since time.Time
			if l.GetFailingSince() != nil {
				since = l.GetFailingSince().AsTime()
			}
			away(l.GetParticipant(), l.GetLastError(), since)
		}
	}
	locked := map[string]bool{}
	decided := s.latest(sc, txn.Committing, txn.Committed, txn.Aborting, txn.Aborted)
	for _, r := range troubles.Refusals(decided, now, s.known) {
		if r.Locked {
			locked[r.Participant] = true
			found = append(found, troubles.Lock(r, nil)...)
		} else {
			away(r.Participant, r.Detail, time.Time{})
		}
	}
	for _, l := range loads {
		if name := l.GetParticipant(); l.GetRecentFailures() > 0 && !troubles.Declining(l) && !reported[name] && !locked[name] {
			found = append(found, troubles.Failing(l))
		}
		found = append(found, troubles.Database(l, reported[l.GetParticipant()])...)
		if l.GetSetAside() > 0 {
			reported[l.GetParticipant()] = true
			found = append(found, troubles.SetAside(l))
		}
	}
	if len(loads) == 0 {
		return found // Without a leader nothing is delivered, and no participant is at fault.
	}
	return append(found, troubles.Stuck(s.latest(sc, txn.Committing, txn.Aborting), func(name string) bool { return reported[name] }, now)...)
}

// latest returns the newest transactions in the given states.
func (s *live) latest(sc *scope, states ...txn.State) iter.Seq[*decreev1.Transaction] {
	recent, _, _ := s.cfg.Machine.List(fsm.Query{States: states, Limit: maxTransactionsScanned, Match: sc.sees})
	return func(yield func(*decreev1.Transaction) bool) {
		for _, t := range recent {
			if !yield(sc.redact(transactionMessage(t, nil))) {
				return
			}
		}
	}
}

// known returns a transaction from this node's state, or nil.
func (s *Server) known(txid string) *decreev1.Transaction {
	id, err := txn.ParseTxID(txid)
	t, known := s.cfg.Machine.Transaction(id)
	if err != nil || !known {
		return nil
	}
	return transactionMessage(t, nil)
}
