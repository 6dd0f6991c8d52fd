package transport

import (
	"maps"
	"slices"
	"strings"

	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/participants"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apierr"
)

// This file removes the data outside a scope from responses.

// hiddenText replaces an error or a reason, so that the caller still learns that there is one.
const hiddenText = "the details are hidden by the access file"

// hiddenHolder replaces the warning about a transaction of another participant in the same database.
const hiddenHolder = participants.TransactionWarning + "of another team holds locks in this database. Ask an operator without limits to check this participant"

func hide(texts ...*string) {
	for _, text := range texts {
		if *text != "" {
			*text = hiddenText
		}
	}
}

// redact removes the data of a transaction's branches outside the scope, and returns t. sc may be nil.
func (sc *scope) redact(t *decreev1.Transaction) *decreev1.Transaction {
	if sc == nil || sc.seesWhole(t) {
		return t
	}
	for _, b := range t.GetBranches() {
		if sc.lacks(b.GetParticipant()) {
			b.Result, b.Digest = nil, nil
			hide(&b.LastError)
			if b.WaitsFor != "" {
				b.WaitsFor = "something that the access file hides"
			}
		}
	}
	sc.redactReason(t.GetReason())
	return t
}

func (sc *scope) redactReason(why *decreev1.AbortReason) {
	if why != nil && sc.lacks(why.GetParticipant()) {
		why.Values = nil
		hide(&why.Detail)
	}
}

// filterTransaction reports a transaction outside the scope as unknown.
func (sc *scope) filterTransaction(response any) error {
	t := response.(interface{ GetTransaction() *decreev1.Transaction }).GetTransaction()
	if !sc.seesPart(t) {
		id, _ := txidOf(t.GetTxid()) // A node has formatted it.
		return apierr.Status(sc.server.missing(id), t.GetTxid())
	}
	sc.redact(t)
	return nil
}

func (sc *scope) filterTimeline(response any) error {
	m := response.(*decreev1.GetTimelineResponse)
	for _, r := range m.GetRecordings() {
		for _, b := range r.GetBranches() {
			if !sc.owns(m.GetTransaction()) && sc.lacks(participantAt(m.GetTransaction(), b.GetNumber())) {
				hide(&b.VoteDetail, &b.LastError, &b.Evidence)
			}
		}
	}
	return sc.filterTransaction(m)
}

func (sc *scope) filterList(m *decreev1.ListResponse) {
	m.Transactions = slices.DeleteFunc(m.Transactions, func(t *decreev1.Transaction) bool { return !sc.seesPart(t) })
	for _, t := range m.GetTransactions() {
		sc.redact(t)
	}
}

func (sc *scope) filterResult(m interface{ GetResult() *decreev1.Result }) {
	// An undecided transaction may have gained branches since it was checked.
	if r, t := m.GetResult(), sc.subject; t != nil && (t.GetDecided() == nil || !sc.seesWhole(t)) {
		r.Value = nil
		maps.DeleteFunc(r.Results, func(from string, _ []byte) bool { return sc.lacks(from) })
		if !sc.seesWhole(t) || r.GetReason().GetParticipant() != "" {
			sc.redactReason(r.GetReason())
		}
	}
}

// filterDamaged covers a leader that has not applied the scope in damagedAt.
func (sc *scope) filterDamaged(m interface{ GetDamaged() []string }) {
	for i, txid := range m.GetDamaged() {
		if !sc.seesPart(sc.server.known(txid)) {
			m.GetDamaged()[i] = hiddenDamage
		}
	}
}

func (sc *scope) filterParticipants(m *decreev1.ParticipantsListResponse) {
	m.Participants = slices.DeleteFunc(m.Participants, func(p *decreev1.Participant) bool { return sc.lacks(p.GetName()) })
}

// filterView keeps the nodes' state and the cluster's totals. sc may be nil.
func (sc *scope) filterView(v *decreev1.View) {
	if sc == nil || v.GetStatus() == nil {
		return
	}
	redactFailures(v.GetStatus())
	redactStatus(v.GetStatus(), sc)
	v.Status.Caller = sc.server.guard.callerMessage(sc.who)
	sc.server.setOldest(v, sc)
	v.Loads = slices.DeleteFunc(v.Loads, func(l *decreev1.Load) bool { return sc.lacks(l.GetParticipant()) })
	v.SuspendedBatches = slices.DeleteFunc(v.SuspendedBatches, func(s *decreev1.SuspendedBatches) bool { return slices.ContainsFunc(s.GetParticipants(), sc.lacks) })
	for _, server := range v.GetServers() {
		server.Participants = slices.DeleteFunc(slices.Clone(server.Participants), sc.lacks)
	}
	v.Servers = slices.DeleteFunc(v.Servers, func(s *decreev1.ServerLoad) bool { return len(s.GetParticipants()) == 0 })
}

// seesAudit reports whether a record is the caller's own, or concerns only the scope. sc may be nil.
func (sc *scope) seesAudit(r fsm.Audit) bool {
	if sc == nil || r.Who == sc.who.String() {
		return true
	}
	switch action, _, _ := strings.Cut(r.Action, ":"); {
	case strings.HasSuffix(action, " participant"), strings.HasSuffix(action, " deliveries"), action == "accept server":
		truncated := len(r.Target) >= fsm.MaxAuditText
		return !truncated && !slices.ContainsFunc(strings.Split(r.Target, ", "), sc.lacks)
	case action == "abort", action == "commit", action == "decide", action == "resolve branch":
		return sc.seesWhole(sc.server.known(r.Target))
	}
	return false
}
