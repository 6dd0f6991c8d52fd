package metrics

import (
	"github.com/prometheus/client_golang/prometheus"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// ObserveHealth exports the failure tolerance and the checks of each member. It is called once.
func (m *Metrics) ObserveHealth(health func() *decreev1.Health) error {
	return m.registry.Register(healthCollector(health))
}

type healthCollector func() *decreev1.Health

var (
	failureTolerance = newDesc("failure_tolerance",
		"How many more nodes can fail, as far as this node knows. Use the maximum over the nodes, because one that is cut off reports 0.")
	checkFailed = newDesc("member_check_failed",
		"1 if a member fails a check (replicating, can_lead or can_restart), as far as this node knows.", "member", "check")
)

// Describe implements prometheus.Collector.
func (c healthCollector) Describe(out chan<- *prometheus.Desc) {
	out <- failureTolerance
	out <- checkFailed
}

// Collect implements prometheus.Collector.
func (c healthCollector) Collect(out chan<- prometheus.Metric) {
	h := c()
	out <- prometheus.MustNewConstMetric(failureTolerance, prometheus.GaugeValue, float64(h.GetFailureTolerance()))
	for _, m := range h.GetMembers() {
		for name, check := range map[string]*decreev1.HealthCheck{"replicating": m.GetReplicating(), "can_lead": m.GetCanLead(), "can_restart": m.GetCanRestart()} {
			value := 0.0
			if check.GetState() == decreev1.HealthState_HEALTH_STATE_FAILED {
				value = 1
			}
			out <- prometheus.MustNewConstMetric(checkFailed, prometheus.GaugeValue, value, m.GetId(), name)
		}
	}
}
