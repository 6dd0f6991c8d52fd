package cluster

import (
	"context"
	"slices"
)

// Report is what a node sends the other members about its configuration and health. It is sent as JSON with
// every response to an info request, so it must be small and cheap to build.
type Report struct {
	Settings  map[string]string `json:"settings,omitempty"`   // Config.Settings
	SelfCheck *SelfCheck        `json:"self_check,omitempty"` // Config.SelfCheck
	Applied   uint64            `json:"applied,omitempty"`    // the last entry that its state machine has applied
	// Duplicated has the IDs of the members for which it keeps refusing a second process.
	Duplicated []string `json:"duplicated,omitempty"`
}

// SelfCheck lists what a node lacks although it is running. This package only carries it to the other members.
type SelfCheck struct {
	CannotLead    *Fault `json:"cannot_lead,omitempty"`    // why transactions would fail if it became the leader
	CannotRestart *Fault `json:"cannot_restart,omitempty"` // why it would not start again
	// Revision is that of the newest participant registration that was checked.
	Revision uint64 `json:"revision,omitempty"`
	// Unreachable has the error for each member, by ID, that did not respond to this node's last request.
	Unreachable map[string]string `json:"unreachable,omitempty"`
}

// Fault is the reason why a check has failed.
type Fault struct {
	Cause  int32  `json:"cause"` // a decree.v1.HealthCause
	Detail string `json:"detail"`
}

func (n *Node) report() *Report {
	r := &Report{Settings: n.cfg.Settings, Duplicated: n.processes.duplicated()}
	if n.cfg.SelfCheck != nil {
		r.SelfCheck = n.cfg.SelfCheck()
	}
	if started := n.startedRaft(); started != nil {
		r.Applied = n.fsm.applied(started)
	}
	return r
}

// MemberReport is the result of asking one member for its [Report].
type MemberReport struct {
	Member
	Report *Report // nil if the member did not respond
	Err    error   // why the member did not respond

	Follows     string // the ID of the leader that it knows, which may be its own; empty if it knows none
	CommitIndex uint64
	DiskLow     bool
}

// Reports asks every member, including this node, for its report. It takes at most five seconds.
func (n *Node) Reports(ctx context.Context) []MemberReport {
	own := n.describe(infoRequest{}) // first, so that a leader's commit index is not newer than the replies
	replies := n.askAll(ctx, n.others(own.Members))
	var reports []MemberReport
	for i, m := range own.Members {
		if m.ID == n.cfg.ID {
			replies = slices.Insert(replies, i, reply{info: own})
		}
		r := MemberReport{Member: m, Err: replies[i].err}
		if a := replies[i].info; r.Err == nil {
			leader, _ := find(a.Members, func(m Member) bool { return m.Leader })
			r.Report, r.Follows, r.CommitIndex, r.DiskLow = a.Report, leader.ID, a.CommitIndex, a.DiskLow
		}
		reports = append(reports, r)
	}
	return reports
}
