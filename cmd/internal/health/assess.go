// Package health determines whether a cluster would survive its next failure.
//
// Each node regularly checks whether it could lead and could restart, and asks all members over the Raft port
// for their results and their position in the log. It derives its own assessment from those reports, so any
// node can answer. The assessment only informs operators: it affects
// neither elections nor readiness.
//
// assess.go is pure code that takes the reports and the time. monitor.go does the I/O.
package health

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/decree-tx/decree/cluster"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

const (
	// maxLag is how long a member may take to apply a committed entry. It is a time rather than a number of
	// entries, so that it means the same under any load.
	maxLag = 5 * time.Second
	// grace is how long a check that depends on the network stays pending before it fails. It is longer than
	// askTimeout, so that one lost request is not a fault.
	grace = 3 * time.Second
)

const (
	ok      = decreev1.HealthState_HEALTH_STATE_OK
	failed  = decreev1.HealthState_HEALTH_STATE_FAILED
	pending = decreev1.HealthState_HEALTH_STATE_PENDING
	unknown = decreev1.HealthState_HEALTH_STATE_UNKNOWN
)

// assessor holds the latest round of reports, and what it needs from earlier rounds.
type assessor struct {
	self    string                 // this node's ID
	at      time.Time              // when the round ended
	reports []cluster.MemberReport // sorted by ID
	leader  *cluster.MemberReport  // nil unless the leader that this node follows has confirmed that it leads
	commits []commit               // the leader's commit indexes of the last maxLag, oldest first
	// These hold, by ID, since when a member has had a fault in every round.
	notReplicating, disconnected map[string]time.Time
}

type commit struct {
	at    time.Time
	index uint64
}

// observe records a round of reports.
func (a *assessor) observe(now time.Time, reports []cluster.MemberReport) {
	a.at, a.leader = now, nil
	a.reports = slices.SortedFunc(slices.Values(reports), func(x, y cluster.MemberReport) int { return cmp.Compare(x.ID, y.ID) })
	for _, r := range a.reports {
		if r.Leader && r.Follows == r.ID {
			a.leader = &r
			a.commits = append(a.commits, commit{now, r.CommitIndex})
		}
	}
	for len(a.commits) > 1 && now.Sub(a.commits[1].at) >= maxLag {
		a.commits = a.commits[1:]
	}
	a.notReplicating = a.track(a.notReplicating, a.replicationFault)
	a.disconnected = a.track(a.disconnected, a.connectionFault)
}

// track returns since when each member has had a fault, given the result for the previous round.
func (a *assessor) track(before map[string]time.Time, find func(cluster.MemberReport) *cluster.Fault) map[string]time.Time {
	since := map[string]time.Time{}
	for _, r := range a.reports {
		if find(r) != nil {
			since[r.ID] = cmp.Or(before[r.ID], a.at)
		}
	}
	return since
}

// replicationFault returns the evidence that a member is not replicating, or nil if there is none.
func (a *assessor) replicationFault(r cluster.MemberReport) *cluster.Fault {
	switch {
	case r.Err != nil && a.leaderReaches(r):
		return nil // the fault is this node's own; see connectionFault
	case errors.Is(r.Err, cluster.ErrEmptyDisk):
		return Fault(decreev1.HealthCause_HEALTH_CAUSE_EMPTY, "it has an empty data directory, and waits at %s to be admitted", r.RaftAddress)
	case errors.Is(r.Err, cluster.ErrTooOld):
		return Fault(decreev1.HealthCause_HEALTH_CAUSE_TOO_OLD, "a release before %s cannot run beside that of %s", cluster.OldestPeer, a.self)
	case errors.Is(r.Err, cluster.ErrWrongNode):
		return Fault(decreev1.HealthCause_HEALTH_CAUSE_WRONG_NODE, "%v", r.Err)
	case r.Err != nil:
		return Fault(decreev1.HealthCause_HEALTH_CAUSE_UNREACHABLE, "%s cannot reach its Raft address: %v", a.self, r.Err)
	case a.leader == nil:
		return nil
	case r.Follows != a.leader.ID:
		return Fault(decreev1.HealthCause_HEALTH_CAUSE_NO_LEADER, "it receives no heartbeats from the leader, %s", a.leader.ID)
	case r.Report.Applied < a.commits[0].index:
		return Fault(decreev1.HealthCause_HEALTH_CAUSE_BEHIND, "it has applied only %d of %d entries", r.Report.Applied, a.commits[len(a.commits)-1].index)
	}
	return nil
}

// connectionFault reports a voter that the leader reaches but r does not. Followers do not connect to each
// other until an election, so such a link can be broken for a long time without any effect.
func (a *assessor) connectionFault(r cluster.MemberReport) *cluster.Fault {
	own := selfCheck(r)
	if own == nil {
		return nil
	}
	for _, peer := range a.reports {
		if err, broken := own.Unreachable[peer.ID]; broken && peer.Voter && a.leaderReaches(peer) {
			return Fault(decreev1.HealthCause_HEALTH_CAUSE_PEER, "it cannot reach %s: %s", peer.ID, err)
		}
	}
	return nil
}

// leaderReaches uses this node's own request in place of the leader's if the leader does not report its own.
func (a *assessor) leaderReaches(r cluster.MemberReport) bool {
	if a.leader == nil || a.leader.ID == a.self || selfCheck(*a.leader) == nil {
		return r.Err == nil
	}
	_, broken := selfCheck(*a.leader).Unreachable[r.ID]
	return !broken
}

func selfCheck(r cluster.MemberReport) *cluster.SelfCheck {
	if r.Report == nil {
		return nil
	}
	return r.Report.SelfCheck
}

// assess returns the health of the given members. They and the revision of the newest registration may have
// changed since the last round. Whatever that round did not cover is pending.
func (a *assessor) assess(members []cluster.Member, revision uint64) *decreev1.Health {
	h := &decreev1.Health{DifferentSettings: differentSettings(a.reports)}
	for _, member := range members {
		m := &decreev1.MemberHealth{Id: member.ID, Voter: member.Voter, Replicating: state(pending), CanLead: state(pending), CanRestart: state(pending)}
		if i := slices.IndexFunc(a.reports, func(r cluster.MemberReport) bool { return r.ID == member.ID }); i >= 0 {
			r := a.reports[i]
			m.Replicating, m.CanLead, m.CanRestart = a.replicating(r), a.canLead(r, revision), a.canRestart(r)
		}
		h.Members = append(h.Members, m)
	}
	slices.SortFunc(h.Members, func(x, y *decreev1.MemberHealth) int { return cmp.Compare(x.GetId(), y.GetId()) })
	h.FailureTolerance = tolerance(h.GetMembers())
	return h
}

func (a *assessor) replicating(r cluster.MemberReport) *decreev1.HealthCheck {
	switch f := a.replicationFault(r); {
	case f != nil:
		return a.afterGrace(f, a.notReplicating[r.ID])
	case r.Err != nil:
		return state(unknown)
	case a.leader == nil:
		return state(pending)
	}
	return state(ok)
}

func (a *assessor) canLead(r cluster.MemberReport, revision uint64) *decreev1.HealthCheck {
	switch own, link := selfCheck(r), a.connectionFault(r); {
	case own != nil && own.CannotLead != nil && own.Revision == revision:
		return failure(own.CannotLead)
	case r.DiskLow:
		return failure(Fault(decreev1.HealthCause_HEALTH_CAUSE_DISK, "its disk is nearly full"))
	case r.Report == nil:
		return state(unknown)
	case link != nil:
		return a.afterGrace(link, a.disconnected[r.ID])
	case own == nil || own.Revision != revision:
		return state(pending)
	}
	return state(ok)
}

func (a *assessor) canRestart(r cluster.MemberReport) *decreev1.HealthCheck {
	seesCopy := func(peer cluster.MemberReport) bool {
		return peer.Report != nil && slices.Contains(peer.Report.Duplicated, r.ID)
	}
	switch own := selfCheck(r); {
	case slices.ContainsFunc(a.reports, seesCopy):
		return failure(Fault(decreev1.HealthCause_HEALTH_CAUSE_DUPLICATE, "a second process runs on a copy of its data directory, and would take its place"))
	case r.Report == nil:
		return state(unknown)
	case own == nil:
		return state(pending)
	case own.CannotRestart != nil:
		return failure(own.CannotRestart)
	}
	return state(ok)
}

func (a *assessor) afterGrace(f *cluster.Fault, since time.Time) *decreev1.HealthCheck {
	if a.at.Sub(since) < grace {
		return state(pending)
	}
	return failure(f)
}

// tolerance returns how many more nodes can fail.
func tolerance(members []*decreev1.MemberHealth) uint32 {
	voters, healthy := 0, 0
	for _, m := range members {
		if !m.GetVoter() {
			continue
		}
		voters++
		switch {
		case m.GetReplicating().GetState() != ok:
		case m.GetCanLead().GetState() == failed:
			return 0 // it may win the next election
		case m.GetCanRestart().GetState() != failed:
			healthy++
		}
	}
	return uint32(max(0, healthy-(voters/2+1)))
}

// differentSettings compares each setting among the members that report it.
func differentSettings(reports []cluster.MemberReport) (different []*decreev1.SettingDifference) {
	values := map[string][]*decreev1.SettingValue{}
	for _, r := range reports {
		if r.Report == nil {
			continue
		}
		for name, value := range r.Report.Settings {
			if i := slices.IndexFunc(values[name], func(v *decreev1.SettingValue) bool { return v.GetValue() == value }); i >= 0 {
				values[name][i].Nodes = append(values[name][i].Nodes, r.ID)
			} else {
				values[name] = append(values[name], &decreev1.SettingValue{Value: value, Nodes: []string{r.ID}})
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if len(values[name]) > 1 {
			different = append(different, &decreev1.SettingDifference{Name: name, Values: values[name]})
		}
	}
	return different
}

func state(s decreev1.HealthState) *decreev1.HealthCheck { return &decreev1.HealthCheck{State: s} }

func failure(f *cluster.Fault) *decreev1.HealthCheck {
	return &decreev1.HealthCheck{State: failed, Cause: decreev1.HealthCause(f.Cause), Detail: f.Detail}
}

// Fault returns the reason for a failed check.
func Fault(cause decreev1.HealthCause, format string, args ...any) *cluster.Fault {
	return &cluster.Fault{Cause: int32(cause), Detail: OneLine(fmt.Sprintf(format, args...))}
}

// maxDetail limits an error in bytes, because a report must fit into one message between nodes.
const maxDetail = 600

// OneLine shortens an error for a report.
func OneLine(text string) string {
	if text = strings.ReplaceAll(text, "\n", "; "); len(text) > maxDetail {
		text = text[:maxDetail] + "…"
	}
	return strings.ToValidUTF8(text, "")
}
