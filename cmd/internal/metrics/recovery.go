package metrics

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/decree-tx/decree/fsm"
)

// ObserveRecovery exports the signs that the cluster has lost commits. It is called once.
func (m *Metrics) ObserveRecovery(machine *fsm.Machine, oldBackups func() []string) error {
	return m.registry.Register(recoveryCollector{machine, oldBackups})
}

type recoveryCollector struct {
	machine    *fsm.Machine
	oldBackups func() []string
}

var (
	halted          = newDesc("halted", "1 if the cluster has halted because its log has lost commits.")
	lostLogFindings = newDesc("lost_log_findings", "Databases and nodes that have commits which the log has lost, until a recovery or a dismissal.")
	strayCommits    = newDesc("participant_stray_commits", "Unknown commits at a database that a rollback of the log cannot explain, until they are dismissed.", "participant")
	oldBackups      = newDesc("old_backups", "Earlier clusters with the same nodes that have backups in backup_to, until they are dismissed. Only the leader counts them.")
)

// Describe implements prometheus.Collector.
func (c recoveryCollector) Describe(out chan<- *prometheus.Desc) {
	out <- halted
	out <- lostLogFindings
	out <- strayCommits
	out <- oldBackups
}

// Collect implements prometheus.Collector.
func (c recoveryCollector) Collect(out chan<- prometheus.Metric) {
	var isHalted, findings float64
	if c.machine.Cluster().Halted {
		isHalted = 1
	}
	strays := map[string]int{}
	for _, f := range c.machine.Recovery().Findings {
		switch {
		case f.Dismissed:
		case f.LostSince == 0:
			strays[f.Participant] = f.Commits
		default:
			findings++
		}
	}
	for _, p := range c.machine.Participants() {
		out <- prometheus.MustNewConstMetric(strayCommits, prometheus.GaugeValue, float64(strays[p.Name]), p.Name)
	}
	out <- prometheus.MustNewConstMetric(halted, prometheus.GaugeValue, isHalted)
	out <- prometheus.MustNewConstMetric(lostLogFindings, prometheus.GaugeValue, findings)
	out <- prometheus.MustNewConstMetric(oldBackups, prometheus.GaugeValue, float64(len(c.oldBackups())))
}
