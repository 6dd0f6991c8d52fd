package metrics

import (
	"errors"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/coordinator/node"
	"github.com/decree-tx/decree/fsm"
)

// Observe exports the state of an open node. It is called once.
func (m *Metrics) Observe(n *node.Node) error {
	return errors.Join(m.registry.Register(nodeCollector{n}), m.registry.Register(loadCollector(n.Coordinator.Load)))
}

// nodeCollector reads a node's state at each scrape.
type nodeCollector struct{ node *node.Node }

// nodeMetric is one series that is derived from a node's state.
type nodeMetric struct {
	desc *prometheus.Desc
	kind prometheus.ValueType
	read func(*nodeState) float64
}

// nodeState is what a node looked like at one scrape.
type nodeState struct {
	stats    fsm.Stats
	status   cluster.Status
	applied  uint64
	leads    bool
	now      time.Time
	scrubbed time.Time
}

func gauge(name, help string, read func(*nodeState) float64) nodeMetric {
	return nodeMetric{newDesc(name, help), prometheus.GaugeValue, read}
}

func counter(name, help string, read func(*nodeState) float64) nodeMetric {
	return nodeMetric{newDesc(name, help), prometheus.CounterValue, read}
}

func newDesc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc(prometheus.BuildFQName(namespace, "", name), help, labels, nil)
}

var nodeMetrics = []nodeMetric{
	gauge("unfinished_transactions", "Transactions that are waiting for a decision or a delivery.",
		func(m *nodeState) float64 { return float64(m.stats.Unfinished) }),
	gauge("unfinished_oldest_age_seconds", "Age of the oldest unfinished transaction, taken from its txid, or 0 if there is none.",
		func(m *nodeState) float64 { return age(m.stats, m.now) }),
	gauge("retained_transactions", "All known transactions, including finished ones.",
		func(m *nodeState) float64 { return float64(m.stats.Retained) }),
	gauge("damaged_transactions", "Transactions with a branch that ended against their decision, which an operator must resolve.",
		func(m *nodeState) float64 { return float64(m.stats.Damaged) }),
	gauge("participants", "Registered participants.",
		func(m *nodeState) float64 { return float64(m.stats.Participants) }),

	gauge("leader", "1 if this node is the leader and is coordinating transactions.",
		func(m *nodeState) float64 { return one(m.leads) }),
	gauge("leader_known", "1 if this node knows of a leader.",
		func(m *nodeState) float64 { return one(m.status.Leader.ID != "") }),
	gauge("members", "Number of cluster members known to this node.",
		func(m *nodeState) float64 { return float64(len(m.status.Members)) }),
	gauge("voters", "Number of voting cluster members.", func(m *nodeState) float64 { return float64(voters(m.status.Members)) }),
	gauge("term", "The highest Raft term that this node has seen.",
		func(m *nodeState) float64 { return float64(m.status.Term) }),
	gauge("log_last_index", "Index of the last entry in this node's log.",
		func(m *nodeState) float64 { return float64(m.status.LastIndex) }),
	gauge("log_commit_index", "Index of the last entry that this node knows to be committed.",
		func(m *nodeState) float64 { return float64(m.status.CommitIndex) }),
	gauge("log_applied_index", "Index of the last entry that this node's state machine has applied, excluding barriers.",
		func(m *nodeState) float64 { return float64(m.applied) }),
	gauge("log_apply_lag_entries", "Committed entries that this node has not applied yet.",
		func(m *nodeState) float64 { return float64(m.status.Lag) }),

	counter("log_entries_applied_total", "Log entries that this node has applied since it started.",
		func(m *nodeState) float64 { return float64(m.stats.Entries) }),
	counter("log_commands_applied_total", "Commands that this node has applied since it started.",
		func(m *nodeState) float64 { return float64(m.stats.Commands) }),
	counter("log_bytes_applied_total", "Bytes of log entries that this node has applied since it started.",
		func(m *nodeState) float64 { return float64(m.stats.Bytes) }),
	counter("log_entries_refused_total", "Log entries that came from a leader that had already been replaced.",
		func(m *nodeState) float64 { return float64(m.stats.Refused) }),

	gauge("disk_free_bytes", "Free bytes on the file system of the data directory.",
		func(m *nodeState) float64 { return float64(m.status.Disk.Free) }),
	gauge("disk_reserve_bytes", "Bytes of disk space reserved for this node's log.",
		func(m *nodeState) float64 { return float64(m.status.Disk.Reserve) }),
	gauge("disk_low", "1 if this node's disk is so full that it rejects new transactions when it is the leader.",
		func(m *nodeState) float64 { return one(m.status.Disk.Low) }),
	gauge("disk_low_in_seconds", "Estimated time until the growing history causes low disk space, or 0 if that is more than a day away.",
		func(m *nodeState) float64 { return m.status.Disk.LowIn.Seconds() }),
	gauge("history_bytes", "Size of the finished transactions on this node's disk.",
		func(m *nodeState) float64 { return float64(m.status.Disk.History) }),
	gauge("history_scrub_completed_timestamp_seconds", "Unix time at which this node last finished verifying its whole history, or 0.",
		func(m *nodeState) float64 { return unixSeconds(m.scrubbed) }),
}

// The per-participant series. Every node reports the first two, and only the leader
// reports the others.
var (
	unfinishedAt = newDesc("participant_unfinished_transactions", "Unfinished transactions with a branch at a participant.", "participant")
	pausedAt     = newDesc("participant_paused", "1 while a participant is paused, by an operator or by decree after a restore of its database.", "participant")
	pendingAt    = newDesc("participant_deliveries_pending", "Deliveries to a participant that are in flight or queued.", "participant")
	preparingAt  = newDesc("participant_prepares_pending", "Prepare calls to a participant that are in flight or queued.", "participant")
	setAsideAt   = newDesc("participant_deliveries_set_aside", "Deliveries that keep failing although their participant is up, and are retried slowly.", "participant")
	downAt       = newDesc("participant_down", "1 if deliveries to a participant keep failing, so that only one is attempted at a time.", "participant")
	findingsAt   = newDesc("participant_findings", "Findings of a participant's last fitness check that its registration does not accept.", "participant")
)

// Describe implements prometheus.Collector.
func (c nodeCollector) Describe(out chan<- *prometheus.Desc) {
	for _, r := range nodeMetrics {
		out <- r.desc
	}
	for _, d := range []*prometheus.Desc{unfinishedAt, pausedAt, pendingAt, preparingAt, setAsideAt, downAt, findingsAt} {
		out <- d
	}
}

// Collect implements prometheus.Collector.
func (c nodeCollector) Collect(out chan<- prometheus.Metric) {
	n := c.node
	m := &nodeState{
		stats: n.Machine.Stats(), status: n.Cluster.Status(), applied: n.Machine.AppliedIndex(),
		leads: n.Coordinator.Leads(), now: time.Now(), scrubbed: n.Machine.HistoryScrubbed(),
	}
	for _, r := range nodeMetrics {
		out <- prometheus.MustNewConstMetric(r.desc, r.kind, r.read(m))
	}
	for _, p := range n.Machine.Participants() {
		out <- prometheus.MustNewConstMetric(unfinishedAt, prometheus.GaugeValue, float64(n.Machine.OpenAt(p.Name)), p.Name)
		out <- prometheus.MustNewConstMetric(pausedAt, prometheus.GaugeValue, one(p.IsPaused()), p.Name)
	}
	for _, l := range n.Coordinator.Loads() {
		collectLoad(out, l)
	}
}

func collectLoad(out chan<- prometheus.Metric, l coordinator.Load) {
	var findings float64
	for _, f := range l.Findings {
		findings += one(!f.Accepted)
	}
	for _, r := range []struct {
		desc  *prometheus.Desc
		value float64
	}{
		{pendingAt, float64(l.Delivering + l.DeliveriesWaiting)},
		{preparingAt, float64(l.Preparing + l.PreparesWaiting)},
		{setAsideAt, float64(l.SetAside)},
		{downAt, one(l.Down())},
		{findingsAt, findings},
	} {
		out <- prometheus.MustNewConstMetric(r.desc, prometheus.GaugeValue, r.value, l.Participant)
	}
}

// age returns the age of the oldest unfinished transaction in seconds. It uses the wall clock,
// because cluster time advances only with log writes.
func age(s fsm.Stats, now time.Time) float64 {
	if s.Unfinished == 0 {
		return 0
	}
	return max(0, now.Sub(time.Unix(0, int64(s.OldestUnfinished))).Seconds())
}

func voters(all []cluster.Member) (n int) {
	for _, m := range all {
		if m.Voter {
			n++
		}
	}
	return n
}

func one(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
