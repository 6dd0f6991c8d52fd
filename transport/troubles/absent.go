package troubles

import (
	"fmt"
	"slices"
	"strings"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// Absent reports the members that do not respond to clients, each given as "ID (ADDRESS)". It distinguishes those
// that are down from those that run on an empty data directory. stopped says that the cluster has no quorum.
func Absent(silent []string, voters int, stopped bool, h *decreev1.Health) (found []Trouble) {
	var down, empty, commands []string
	intact := voters
	for _, node := range silent {
		id, address, _ := strings.Cut(node, " ")
		i := slices.IndexFunc(h.GetMembers(), func(m *decreev1.MemberHealth) bool {
			return m.GetId() == id && m.GetReplicating().GetCause() == decreev1.HealthCause_HEALTH_CAUSE_EMPTY
		})
		if i < 0 {
			down = append(down, node)
			continue
		}
		empty, commands = append(empty, node), append(commands, "decree cluster add "+id+" "+strings.Trim(address, "()"))
		if h.GetMembers()[i].GetVoter() {
			intact--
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
			Lost: "Nothing is lost while the other nodes have their data.", Remedy: "Without auto_admit, run " + And(commands) + ".",
		})
	}
	return found
}
