package metrics

import (
	"github.com/prometheus/client_golang/prometheus"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// ObserveRequests exports the counts by which decree status finds failing requests. It is called once.
func (m *Metrics) ObserveRequests(failing func() []*decreev1.FailingRequests) error {
	return m.registry.Register(requestCollector(failing))
}

type requestCollector func() []*decreev1.FailingRequests

var failingRequests = newDesc("failing_requests",
	"Recent failed requests of one kind that clients sent to this node. The series exists only while most of that kind fail.", "request", "reason")

// Describe implements prometheus.Collector.
func (c requestCollector) Describe(out chan<- *prometheus.Desc) { out <- failingRequests }

// Collect implements prometheus.Collector.
func (c requestCollector) Collect(out chan<- prometheus.Metric) {
	for _, kind := range c() {
		for _, f := range kind.GetFailures() {
			out <- prometheus.MustNewConstMetric(failingRequests, prometheus.GaugeValue, float64(f.GetCount()), kind.GetKind(), f.GetReason())
		}
	}
}
