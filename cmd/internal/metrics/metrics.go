// Package metrics records a node's activity in a dedicated Prometheus registry.
//
// It defines the names and labels of the series, and derives the web UI's recent figures from the
// same histograms. Cardinality is bounded: a label holds either the name of a registered
// participant or of its database server, or one of a few fixed values, never a txid or client name.
// The server that exposes the metrics is responsible for access control.
package metrics

import (
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/coordinator/meter"
)

// namespace is the prefix of decree's own metrics.
const namespace = "decree"

// Build describes the binary.
type Build struct{ Version, Revision, Go string }

// Metrics holds one node's metrics. Its methods may be called concurrently.
type Metrics struct {
	registry *prometheus.Registry
	meter    *transactionMeter
	writes   prometheus.Histogram
	damage   *prometheus.CounterVec
	reads    *prometheus.HistogramVec
	pulse    *pulse
}

// New makes the metrics of a node that has not opened yet.
func New(b Build) *Metrics {
	m := &Metrics{
		registry: prometheus.NewRegistry(),
		reads:    newReadSeconds(),
		writes: prometheus.NewHistogram(prometheus.HistogramOpts{
			Namespace: namespace, Name: "log_write_seconds",
			Help:    "Duration of one append to this node's log, including the fsync.",
			Buckets: coarse,
		}),
		damage: prometheus.NewCounterVec(prometheus.CounterOpts{
			Namespace: namespace, Name: "heuristics_total",
			Help: "Branches that this leader found to have ended against their transaction's decision, or with an outcome that cannot be proven.",
		}, []string{"participant", "receipt"}),
	}
	m.meter = newMeter(m.registry)
	m.pulse = newPulse(m.meter)
	build := prometheus.NewGauge(prometheus.GaugeOpts{
		Namespace: namespace, Name: "build_info", Help: "Build information for this node. The value is always 1.",
		ConstLabels: prometheus.Labels{"version": b.Version, "revision": b.Revision, "goversion": b.Go},
	})
	build.Set(1)
	m.registry.MustRegister(m.writes, m.damage, m.reads, build,
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return m
}

// Meter counts what the node's coordinator does.
func (m *Metrics) Meter() meter.Meter { return m.meter }

// Damaged counts a branch that contradicted the decision. Use it as coordinator.Config.OnDamage.
func (m *Metrics) Damaged(d coordinator.Damage) {
	m.damage.WithLabelValues(d.Participant, d.Receipt.String()).Inc()
}

// LogWritten records one append to the node's log. Use it as cluster.Config.OnLogWrite.
func (m *Metrics) LogWritten(took time.Duration) { m.writes.Observe(took.Seconds()) }

// Handler serves the metrics in Prometheus text format or, if the client asks for it, as
// OpenMetrics with exemplars.
func (m *Metrics) Handler() http.Handler {
	return promhttp.HandlerFor(m.registry, promhttp.HandlerOpts{EnableOpenMetrics: true})
}

// The bucket bounds, in seconds. The web UI's percentiles come from the fine buckets. The coarse
// ones cover the same range and are used for each participant.
var (
	fine = []float64{
		.00025, .0005, .00075, .001, .0015, .002, .003, .004, .006, .008, .012, .016, .024, .032, .048, .064,
		.1, .15, .25, .4, .6, 1, 1.5, 2.5, 5, 10, 30, 60,
	}
	coarse = []float64{.00025, .0005, .001, .002, .004, .008, .016, .032, .064, .125, .25, .5, 1, 2.5, 5, 10}
)
