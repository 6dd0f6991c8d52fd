package cluster

import (
	"slices"
	"strings"
	"time"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/troubles"
)

// healthSettled reports whether the assessment is complete and agrees with who has just responded. It lags by
// about a second when a node starts or stops.
func (s clusterState) healthSettled() bool {
	if s.best.GetLeader() == "" {
		return true
	}
	for _, m := range s.best.GetHealth().GetMembers() {
		responded := !slices.ContainsFunc(s.unansweredMembers(), func(n *decreev1.Node) bool { return n.GetId() == m.GetId() })
		replicating := m.GetReplicating().GetState() == decreev1.HealthState_HEALTH_STATE_OK
		if responded && !replicating || !responded && replicating && s.askedPeers {
			return false
		}
	}
	return !troubles.HealthPending(s.best.GetHealth())
}

// healthJSON is the assessment in the JSON output. FailureTolerance is left out if there is no assessment.
type healthJSON struct {
	FailureTolerance *uint32      `json:"failure_tolerance,omitempty"`
	Members          []memberJSON `json:"members,omitempty"`
	LastBackup       time.Time    `json:"last_backup,omitzero"`
}

// memberJSON has the state of each check: ok, failed, pending or unknown.
type memberJSON struct {
	ID          string `json:"id"`
	Voter       bool   `json:"voter"`
	Replicating string `json:"replicating"`
	CanLead     string `json:"can_lead"`
	CanRestart  string `json:"can_restart"`
}

func newHealthJSON(h *decreev1.Health) (j healthJSON) {
	if h == nil {
		return j
	}
	state := func(c *decreev1.HealthCheck) string {
		return strings.ToLower(strings.TrimPrefix(c.GetState().String(), "HEALTH_STATE_"))
	}
	j.FailureTolerance = &h.FailureTolerance
	if last := h.GetBackups().GetLastVerified(); last != nil {
		j.LastBackup = last.AsTime()
	}
	for _, m := range h.GetMembers() {
		j.Members = append(j.Members, memberJSON{m.GetId(), m.GetVoter(), state(m.GetReplicating()), state(m.GetCanLead()), state(m.GetCanRestart())})
	}
	return j
}
