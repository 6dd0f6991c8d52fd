package auth

import (
	"maps"
	"slices"
	"strings"

	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apierr"
)

// This file removes the data outside a scope from responses.

// hiddenText replaces an error or a reason, so that the caller still learns that there is one.
const hiddenText = "the details are hidden by the access file"

// HiddenDamage is the one entry in the field damaged for all transactions that the caller may not see.
const HiddenDamage = "hidden"

func hide(texts ...*string) {
	for _, text := range texts {
		if *text != "" {
			*text = hiddenText
		}
	}
}

// Redact removes the data of a transaction's branches outside the scope, and returns t. sc may be nil.
func (sc *Scope) Redact(t *decreev1.Transaction) *decreev1.Transaction {
	if sc == nil || sc.seesWhole(t) {
		return t
	}
	for _, b := range t.GetBranches() {
		if sc.Lacks(b.GetParticipant()) {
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

func (sc *Scope) redactReason(why *decreev1.AbortReason) {
	if why != nil && sc.Lacks(why.GetParticipant()) {
		why.Values = nil
		hide(&why.Detail)
	}
}

// filterTransaction reports a transaction outside the scope as unknown.
func (sc *Scope) filterTransaction(response any) error {
	t := response.(interface{ GetTransaction() *decreev1.Transaction }).GetTransaction()
	if !sc.seesPart(t) {
		id, _ := txn.ParseTxID(t.GetTxid()) // A node has formatted it.
		return apierr.Status(sc.guard.cfg.Transactions.Missing(id), t.GetTxid())
	}
	sc.Redact(t)
	return nil
}

// FilterTimeline removes the data outside the scope, or reports the transaction as unknown. sc may be nil.
func (sc *Scope) FilterTimeline(m *decreev1.GetTimelineResponse) error {
	if sc == nil {
		return nil
	}
	for _, r := range m.GetRecordings() {
		for _, b := range r.GetBranches() {
			if !sc.owns(m.GetTransaction()) && sc.Lacks(participantAt(m.GetTransaction(), b.GetNumber())) {
				hide(&b.VoteDetail, &b.LastError, &b.Evidence)
			}
		}
	}
	return sc.filterTransaction(m)
}

func (sc *Scope) filterList(m *decreev1.ListResponse) {
	m.Transactions = slices.DeleteFunc(m.Transactions, func(t *decreev1.Transaction) bool { return !sc.seesPart(t) })
	for _, t := range m.GetTransactions() {
		sc.Redact(t)
	}
}

func (sc *Scope) filterResult(m interface{ GetResult() *decreev1.Result }) {
	// An undecided transaction may have gained branches since it was checked.
	if r, t := m.GetResult(), sc.subject; t != nil && (t.GetDecided() == nil || !sc.seesWhole(t)) {
		r.Value = nil
		maps.DeleteFunc(r.Results, func(from string, _ []byte) bool { return sc.Lacks(from) })
		if !sc.seesWhole(t) || r.GetReason().GetParticipant() != "" {
			sc.redactReason(r.GetReason())
		}
	}
}

// filterDamaged covers a leader that has not applied the scope when it listed them.
func (sc *Scope) filterDamaged(m interface{ GetDamaged() []string }) {
	for i, txid := range m.GetDamaged() {
		if !sc.seesPart(sc.guard.cfg.Transactions.Known(txid)) {
			m.GetDamaged()[i] = HiddenDamage
		}
	}
}

func (sc *Scope) filterParticipants(m *decreev1.ParticipantsListResponse) {
	m.Participants = slices.DeleteFunc(m.Participants, func(p *decreev1.Participant) bool { return sc.Lacks(p.GetName()) })
}

// FilterView keeps the nodes' state and the cluster's totals. It removes the oldest transaction, which
// may be outside the scope. Neither sc nor the view's status may be nil.
func (sc *Scope) FilterView(v *decreev1.View) {
	redactFailures(v.GetStatus())
	redactStatus(v.GetStatus(), sc)
	v.Status.Caller = sc.guard.callerMessage(sc.who)
	v.OldestTxid, v.OldestKey, v.Oldest = "", "", nil
	v.Loads = slices.DeleteFunc(v.Loads, func(l *decreev1.Load) bool { return sc.Lacks(l.GetParticipant()) })
	v.Checks = slices.DeleteFunc(v.Checks, func(c *decreev1.ParticipantCheck) bool { return sc.Lacks(c.GetParticipant()) })
	v.SuspendedBatches = slices.DeleteFunc(v.SuspendedBatches, func(s *decreev1.SuspendedBatches) bool { return slices.ContainsFunc(s.GetParticipants(), sc.Lacks) })
	for _, server := range v.GetServers() {
		server.Participants = slices.DeleteFunc(slices.Clone(server.Participants), sc.Lacks)
	}
	v.Servers = slices.DeleteFunc(v.Servers, func(s *decreev1.ServerLoad) bool { return len(s.GetParticipants()) == 0 })
}

// SeesAudit reports whether a record is the caller's own, or concerns only the scope. sc may be nil.
func (sc *Scope) SeesAudit(r fsm.Audit) bool {
	if sc == nil || r.Who == sc.who.String() {
		return true
	}
	switch action, _, _ := strings.Cut(r.Action, ":"); {
	case strings.HasSuffix(action, " participant"), strings.HasSuffix(action, " deliveries"), action == "accept server":
		truncated := len(r.Target) >= fsm.MaxAuditText
		return !truncated && !slices.ContainsFunc(strings.Split(r.Target, ", "), sc.Lacks)
	case action == "abort", action == "commit", action == "decide", action == "resolve branch":
		return sc.seesWhole(sc.guard.cfg.Transactions.Known(r.Target))
	}
	return false
}
