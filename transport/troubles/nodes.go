package troubles

import (
	"fmt"
	"slices"
	"strings"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// nodeTroubles reports the nodes that have not responded or whose certificate has expired, and a missing leader.
func (o *Observation) nodeTroubles(h *decreev1.Health) (found []Trouble) {
	var failed, expired []string
	for _, v := range o.Views {
		until := v.GetCertificateUntil()
		if until != nil && until.AsTime().Before(o.At) || strings.Contains(v.GetError(), "certificate has expired") {
			where := v.GetNode()
			if v.GetStatus() == nil && !slices.ContainsFunc(o.Best.GetNodes(), func(n *decreev1.Node) bool { return n.GetId() == where }) {
				where = "the node at " + where
			}
			expired, found = append(expired, v.GetNode()), append(found, Expired(v.GetNode(), where))
		} else if v.GetError() != "" {
			failed = append(failed, v.GetNode())
		}
	}
	silent, voters, responding := o.silentMembers(expired)
	switch leaderless := o.Best.GetLeader() == ""; {
	case leaderless && len(silent) > 0 && responding <= voters/2:
		found = append(found, Absent(silent, voters, true, h)...)
	case leaderless:
		if len(expired) == 0 {
			found = append(found, Leaderless())
		}
		for _, t := range Absent(silent, voters, false, h) {
			t.Lost = noneRuns
			found = append(found, t)
		}
	case len(failed) == 0: // A member that was not asked counts only while there is no leader.
	case len(silent) == len(failed) || len(silent) > 0 && o.AskedAll && len(expired) == 0:
		found = append(found, Absent(silent, voters, false, h)...)
	default:
		// An address can belong to a removed node, or to one from before a restore, which must
		// never run again. So only members are named as nodes to start.
		found = append(found, Endpoints(failed, len(silent) == 0, o.Best.GetRestoration() != nil))
	}
	if slices.ContainsFunc(o.Views, func(v *decreev1.View) bool { return symptom(v.GetError()) == timingOut }) {
		for i, t := range found {
			if strings.HasPrefix(t.Remedy, "Start ") {
				found[i].Remedy += " A node that has timed out may be running, so check its load and the network first."
			}
		}
	}
	return found
}

// silentMembers returns the members that have not responded, as "ID (ADDRESS)", unless the expired certificates
// explain that. It also counts the voters, and those of them that have responded.
func (o *Observation) silentMembers(expired []string) (silent []string, voters, responding int) {
	unmatched := len(expired) // those that are known only by their address
	for _, n := range o.Best.GetNodes() {
		responded := slices.ContainsFunc(o.Views, func(v *decreev1.View) bool { return v.GetStatus().GetNode() == n.GetId() })
		if slices.Contains(expired, n.GetId()) {
			unmatched--
		} else if !responded {
			silent = append(silent, n.GetId()+" ("+n.GetRaftAddress()+")")
		}
		if n.GetVoter() {
			voters++
		}
		if n.GetVoter() && responded {
			responding++
		}
	}
	if len(silent) <= unmatched {
		silent = nil
	}
	slices.Sort(silent)
	return silent, voters, responding
}

// Absent reports the members that do not respond to clients, each given as "ID (ADDRESS)". It distinguishes those
// that are down from those that run on an empty data directory. stopped says that the cluster has no quorum.
func Absent(silent []string, voters int, stopped bool, h *decreev1.Health) (found []Trouble) {
	var down, empty, commands []string
	intact := voters
	for _, node := range silent {
		id, address, _ := strings.Cut(node, " ")
		var member *decreev1.MemberHealth
		if i := slices.IndexFunc(h.GetMembers(), func(m *decreev1.MemberHealth) bool { return m.GetId() == id }); i >= 0 {
			member = h.GetMembers()[i]
		}
		switch member.GetReplicating().GetCause() {
		case decreev1.HealthCause_HEALTH_CAUSE_TOO_OLD: // It is running, and Health reports it.
		case decreev1.HealthCause_HEALTH_CAUSE_EMPTY:
			empty, commands = append(empty, node), append(commands, "decree cluster add "+id+" "+strings.Trim(address, "()"))
			if member.GetVoter() {
				intact--
			}
		default:
			down = append(down, node)
		}
	}
	problem := func() string { return OneOrMore(empty, "has an empty data directory", "have empty data directories") }
	switch {
	case stopped && len(empty) > 0 && intact <= voters/2:
		return []Trouble{{
			Kind: "majority", Subject: strings.Join(silent, ", "),
			Problem: fmt.Sprintf("%s, and a quorum needs %d of %d nodes.", problem(), voters/2+1, voters),
			Lost:    "No transactions can run, and the last decisions may be lost.",
			Remedy:  "If the volumes still exist, restart " + ids(empty) + " with them. Otherwise keep the other nodes' data, and see decree cluster recover --help.",
		}}
	case stopped && len(down) > 0:
		found = append(found, Majority(down, voters))
	case stopped:
		found = append(found, Leaderless())
	case len(down) > 0:
		found = append(found, Nodes(down))
	}
	if len(empty) > 0 {
		found = append(found, Trouble{
			Kind: "node", Subject: strings.Join(empty, ", "), Problem: problem() + ", and must be admitted again.",
			Lost: "The cluster can take fewer failures until then.", Remedy: "Without auto_admit, run " + And(commands) + ".",
		})
	}
	return found
}
