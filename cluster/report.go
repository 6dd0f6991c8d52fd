package cluster

import "context"

// Report is what a node tells the other members about its configuration and health. It is sent as JSON with
// every response to an info request, so it must be small and cheap to build. Releases up to 0.4.0 send none.
type Report struct {
	Settings map[string]string `json:"settings,omitempty"` // Config.Settings
}

func (n *Node) report() *Report { return &Report{Settings: n.cfg.Settings} }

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
