package troubles

import (
	"slices"
	"time"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// MaxListed is the most transactions that a caller needs to put in each list of an [Observation].
const MaxListed = 500

// An Observation is what a caller has found out about a cluster. What it could not find out stays empty.
type Observation struct {
	At time.Time
	// Views has an entry for each node that was asked. One that failed has only Error, and in Node the
	// node's ID or the address that was tried.
	Views []*decreev1.View
	// AskedAll says that every member was asked, directly or through another node.
	AskedAll bool
	// Best is the status of the leader, or else of the node that knows most.
	Best *decreev1.StatusResponse

	// TooOld, if set, reports nodes whose release is too old. It replaces what the nodes say about each other,
	// because they take a refusal for an outage.
	TooOld *Trouble

	Participants []*decreev1.Participant
	// Checks has the results of checks that have just run or are recent, by participant. They override what earlier
	// calls have shown.
	Checks map[string]*decreev1.CheckResponse

	// These are the newest transactions of each kind, newest first.
	Damaged, Delivering []*decreev1.Transaction
	MoreDamaged         bool
	// Refusals is the result of [Refusals].
	Refusals []Refusal
}

// Severity classifies a cluster's worst problem.
type Severity int

// The severities correspond to the exit codes of decree status.
const (
	Healthy        Severity = iota
	NeedsAttention          // any other problem
	Damaged                 // a branch did not follow its decision
	Stopped                 // no transaction can run
)

// A Diagnosis is what decree status and the web UI show.
type Diagnosis struct {
	// Troubles has the most serious problem first. It leaves out the consequences of a listed problem.
	Troubles []Trouble
	Severity Severity
	// Summary is a sentence such as "All is well.", if there are no troubles.
	Summary string
	// Participants has the state of each one, in the order of the observation.
	Participants []*decreev1.ParticipantState
	// Unusable names the participants that transactions cannot use now.
	Unusable []string
	// Notes are facts that an operator should know but that are not faults.
	Notes []string
	// Health is nil if no node has responded, or some are too old.
	Health *decreev1.Health
}

// Diagnose explains an observation, which it does not change.
func Diagnose(o Observation) Diagnosis {
	var leader *decreev1.View
	var statuses []*decreev1.StatusResponse
	for _, v := range o.Views {
		if statuses = append(statuses, v.GetStatus()); leader == nil && v.GetLeading() {
			leader = v
		}
	}
	d := Diagnosis{Health: o.Best.GetHealth()}
	nodes := o.nodeTroubles(d.Health)
	if o.TooOld != nil {
		d.Health, nodes = nil, []Trouble{*o.TooOld}
	}
	found := slices.Concat(nodes, Damages(o.Damaged, o.MoreDamaged), diskTroubles(statuses))
	var all participantStates
	if o.Best.GetLeader() != "" { // Without a leader nothing is delivered, and no participant is at fault.
		all = o.participantStates(leader.GetLoads())
		found = append(found, all.diagnose()...)
		found = append(found, Stuck(slices.Values(o.Delivering), all.explainsDelay, o.At)...)
	}
	found = append(found, AccessFiles(statuses)...)
	found = append(found, Health(d.Health, found)...)
	if clients := Clients(o.Best, statuses, all.explainsFailure); slices.ContainsFunc(found, Trouble.Serious) {
		found = append(found, clients...)
	} else {
		found = append(clients, found...)
	}
	restoring := slices.ContainsFunc(o.Participants, (*decreev1.Participant).GetTablesReplaced)
	for i := range found {
		if restoring && found[i].Kind == "damage" {
			found[i].Remedy = "Repair nothing at a database that is being restored until you have resumed it. " + found[i].Remedy
		}
	}
	if d.Troubles = WithRecovery(o.Best, leader.GetLoads(), found); len(d.Troubles) > 0 {
		d.Severity = severity(o.Best, found)
	} else {
		d.Summary = summary(d.Health, leader)
	}
	d.Participants = o.statesOf(all)
	d.Unusable = all.unusable()
	d.Notes = slices.Concat(all.notes(), BottleneckNotes(leader), Notes(d.Health, leader.GetLoads()), RecoveryNotes(o.Best))
	return d
}

// AllWell is the summary of a cluster without troubles or reservations.
const AllWell = "All is well."

func summary(health *decreev1.Health, leader *decreev1.View) string {
	switch {
	case HealthPending(health):
		return "No problem was found, but the checks of the nodes have not finished."
	case len(Bottlenecks(leader)) > 0:
		return "The cluster is healthy, but a bottleneck delays transactions."
	default:
		return AllWell
	}
}

// severity classifies a cluster that has a problem. found does not include the signs of a lost log, which count
// only if the cluster has halted.
func severity(best *decreev1.StatusResponse, found []Trouble) Severity {
	switch {
	case best.GetLeader() == "", best.GetLostLog().GetHalted():
		return Stopped
	case len(found) == 0:
		return NeedsAttention
	case found[0].Kind == "damage":
		return Damaged
	case found[0].Kind == "disk" && found[0].Subject == best.GetLeader():
		return Stopped
	default:
		return NeedsAttention
	}
}

func diskTroubles(statuses []*decreev1.StatusResponse) (found []Trouble) {
	for _, s := range statuses {
		if s.GetDiskLow() {
			found = append(found, Disk(s))
		} else if s.GetDiskLowInSeconds() > 0 {
			found = append(found, DiskFilling(s))
		}
	}
	return found
}
