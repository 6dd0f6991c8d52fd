package troubles

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// HealthPending reports whether a check has no result yet.
func HealthPending(h *decreev1.Health) bool {
	return slices.ContainsFunc(h.GetMembers(), func(m *decreev1.MemberHealth) bool {
		return slices.ContainsFunc(checks, func(c check) bool { return c.of(m).GetState() == decreev1.HealthState_HEALTH_STATE_PENDING })
	})
}

// check describes the failure of one of a member's checks.
type check struct {
	of        func(*decreev1.MemberHealth) *decreev1.HealthCheck
	kind      string
	one, more string // what is wrong with one node, and with several
	lost      string
}

var checks = []check{
	{(*decreev1.MemberHealth).GetCanRestart, "restart", "could not restart", "could not restart",
		"A node that stops may not come back."},
	{(*decreev1.MemberHealth).GetReplicating, "replication", "is not replicating", "are not replicating",
		"The cluster can take fewer failures."},
	{(*decreev1.MemberHealth).GetCanLead, "leadership", "could not work as the leader", "could not work as the leader",
		"Transactions could fail after the next election."},
}

// remedies says what to do about each cause. NODES stands for the nodes that have it.
var remedies = map[decreev1.HealthCause]string{
	decreev1.HealthCause_HEALTH_CAUSE_UNREACHABLE: "Check the process, the DNS record and the firewall for the Raft address of NODES.",
	decreev1.HealthCause_HEALTH_CAUSE_WRONG_NODE:  "Correct the DNS record or the peers setting for NODES. A node from before a restore needs an empty data directory.",
	decreev1.HealthCause_HEALTH_CAUSE_EMPTY:       "While a majority has its data, admit NODES with decree cluster add ID ADDRESS. Otherwise use decree cluster recover.",
	decreev1.HealthCause_HEALTH_CAUSE_TOO_OLD:     "Stop all nodes, upgrade NODES, and start all nodes again.",
	decreev1.HealthCause_HEALTH_CAUSE_BEHIND:      "Let NODES catch up before you stop another node. If the gap does not shrink, check the disk and the network.",
	decreev1.HealthCause_HEALTH_CAUSE_PARTICIPANT: "Provide any missing secrets on NODES; a new environment variable needs a restart.",
	decreev1.HealthCause_HEALTH_CAUSE_PEER:        "Check DNS and the firewall on NODES.",
	decreev1.HealthCause_HEALTH_CAUSE_DISK:        "Free up disk space on NODES.",
	decreev1.HealthCause_HEALTH_CAUSE_DATA:        "Take a backup now (decree snapshot save FILE), and then replace NODES. Add each new node before you stop an old one.",
	decreev1.HealthCause_HEALTH_CAUSE_CERTIFICATE: "Correct the files on NODES; the earlier certificate stays in use until it expires.",
	decreev1.HealthCause_HEALTH_CAUSE_ACCESS_FILE: "Run decree config check on NODES, and correct the file.",
	decreev1.HealthCause_HEALTH_CAUSE_CONFIG_FILE: "Run decree config check on NODES, and correct the file.",
	decreev1.HealthCause_HEALTH_CAUSE_CHECK_STUCK: "Look for a file system that hangs on NODES.",
	decreev1.HealthCause_HEALTH_CAUSE_DUPLICATE:   "Stop the copy of NODES before you restart any node. The other nodes log the address that it connects from.",
}

// Health reports what would turn the next failure into an outage. It leaves out what one of the known troubles
// already says about a node.
func Health(h *decreev1.Health, known []Trouble) (found []Trouble) {
	for _, c := range checks {
		var faults []*decreev1.HealthCheck
		var nodes [][]string // those that have each fault
		for _, m := range h.GetMembers() {
			f := c.of(m)
			if f.GetState() != decreev1.HealthState_HEALTH_STATE_FAILED || explained(m, f, known) {
				continue
			}
			same := func(other *decreev1.HealthCheck) bool {
				return other.GetCause() == f.GetCause() && other.GetDetail() == f.GetDetail()
			}
			if i := slices.IndexFunc(faults, same); i >= 0 {
				nodes[i] = append(nodes[i], m.GetId())
			} else {
				faults, nodes = append(faults, f), append(nodes, []string{m.GetId()})
			}
		}
		for i, f := range faults {
			found = append(found, c.trouble(f, nodes[i]))
		}
	}
	if h.GetBackups().GetOverdue() {
		found = append(found, overdueBackup(h))
	}
	if ids := voterIDs(h); len(ids) == 2 {
		remedy := "Add a third node with decree cluster add."
		if len(h.GetMembers()) > 2 {
			remedy = "Let the new node catch up. Without auto_admit, decree cluster add then gives it a vote."
		}
		found = append(found, Trouble{
			Kind: "voters", Subject: strings.Join(ids, ", "), Problem: "The cluster has only two voters, " + And(ids) + ", and stops if either fails.",
			Lost: "Transactions run as long as both do.", Remedy: remedy,
		})
	}
	return found
}

func (c check) trouble(f *decreev1.HealthCheck, nodes []string) Trouble {
	t := Trouble{Kind: c.kind, Subject: strings.Join(nodes, ", "), Problem: OneOrMore(nodes, c.one, c.more), Lost: c.lost}
	if detail := strings.TrimRight(f.GetDetail(), ". "); detail != "" {
		t.Problem += ": " + detail
	}
	t.Problem += "."
	t.Remedy = strings.ReplaceAll(cmp.Or(remedies[f.GetCause()], "Run decree doctor on NODES."), "NODES", And(nodes))
	if f.GetCause() == decreev1.HealthCause_HEALTH_CAUSE_DATA {
		t.Lost = "That copy of the data may be lost when the process stops."
	}
	return t
}

// explained reports whether a member's fault needs no trouble of its own.
func explained(m *decreev1.MemberHealth, f *decreev1.HealthCheck, known []Trouble) bool {
	named := func(kinds ...string) bool {
		return slices.ContainsFunc(known, func(t Trouble) bool {
			return slices.Contains(kinds, t.Kind) && slices.Contains(strings.Fields(t.Subject), m.GetId())
		})
	}
	switch f.GetCause() {
	case decreev1.HealthCause_HEALTH_CAUSE_UNREACHABLE:
		// Any other error, such as a refused handshake, says more than that the node is down.
		return named("certificate") || named("node", "majority") && Silent(f.GetDetail())
	case decreev1.HealthCause_HEALTH_CAUSE_EMPTY:
		return named("node", "majority")
	case decreev1.HealthCause_HEALTH_CAUSE_DISK:
		return named("disk")
	case decreev1.HealthCause_HEALTH_CAUSE_ACCESS_FILE:
		return named("access-file")
	case decreev1.HealthCause_HEALTH_CAUSE_BEHIND, decreev1.HealthCause_HEALTH_CAUSE_NO_LEADER:
		return !m.GetVoter() // a node that is being added has to catch up first
	default:
		return false
	}
}

func voterIDs(h *decreev1.Health) (ids []string) {
	for _, m := range h.GetMembers() {
		if m.GetVoter() {
			ids = append(ids, m.GetId())
		}
	}
	return ids
}

// Tolerance says how many more failures the cluster can take, such as "1 more node can fail". h may be nil.
func Tolerance(best *decreev1.StatusResponse, h *decreev1.Health) string {
	n := h.GetFailureTolerance()
	text := fmt.Sprintf("%d more nodes can fail", n)
	switch {
	case best.GetLeader() == "":
		return "none (no leader)"
	case h == nil:
		return "not checked"
	case len(voterIDs(h)) == 1:
		return "none (a single node)"
	case n == 0:
		text = "no node to spare"
	case n == 1:
		text = "1 more node can fail"
	}
	if HealthPending(h) {
		text += " (still checking)"
	}
	return text
}

// Notes returns the facts that an operator should know but that are not faults. h may be nil.
func Notes(h *decreev1.Health, loads []*decreev1.Load) (notes []string) {
	if b := h.GetBackups(); b.GetError() != "" && !b.GetOverdue() {
		notes = append(notes, "A recent backup exists, but the latest attempt had an error: "+b.GetError()+".")
	}
	for _, d := range h.GetDifferentSettings() {
		var values []string
		for _, v := range d.GetValues() {
			values = append(values, cmp.Or(v.GetValue(), "unset")+" on "+And(v.GetNodes()))
		}
		note := "The setting " + d.GetName() + " differs between the nodes"
		if len(values) > 0 {
			note += ": " + strings.Join(values, "; ")
		}
		notes = append(notes, note+".")
	}
	for _, l := range loads {
		if Declining(l) {
			notes = append(notes, fmt.Sprintf("%s has declined most of its last %d transactions. The latest reason is: %s.",
				l.GetParticipant(), l.GetRecentTransactions(), Cause(l.GetRecentError())))
		}
	}
	return notes
}
