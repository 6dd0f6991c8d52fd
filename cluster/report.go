package cluster

import "context"

// Report is what a node tells the other members about its configuration and health. It is sent as JSON with
// every response to an info request, so it must be small and cheap to build. Releases up to 0.4.0 send none.
type Report struct {
	Settings  map[string]string `json:"settings,omitempty"`   // Config.Settings
	SelfCheck *SelfCheck        `json:"self_check,omitempty"` // Config.SelfCheck
}

// SelfCheck lists what a node lacks although it is running. Each field is empty if the check passed.
type SelfCheck struct {
	CannotLead    string `json:"cannot_lead,omitempty"`    // why transactions would fail if the node became the leader
	CannotRestart string `json:"cannot_restart,omitempty"` // why the node would not start again
}

func (n *Node) report() *Report {
	r := &Report{Settings: n.cfg.Settings}
	if n.cfg.SelfCheck != nil {
		r.SelfCheck = n.cfg.SelfCheck()
	}
	return r
}

// MemberReport is the result of asking one member for its [Report].
type MemberReport struct {
	Member
	Report *Report // nil if the member did not respond, or is too old to send one
	Err    error   // why the member did not respond
}

// Reports asks every member, including this node, for its report. It takes at most five seconds.
func (n *Node) Reports(ctx context.Context) []MemberReport {
	members := n.Status().Members
	replies := n.askAll(ctx, n.others(members))
	var reports []MemberReport
	for _, m := range members {
		if m.ID == n.cfg.ID {
			reports = append(reports, MemberReport{Member: m, Report: n.report()})
			continue
		}
		reports = append(reports, MemberReport{Member: m, Report: replies[0].info.Report, Err: replies[0].err})
		replies = replies[1:]
	}
	return reports
}
