package metrics

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// Certificate describes a certificate that a node uses or trusts.
type Certificate struct {
	Use     string // certificate or ca
	Subject string
	Until   time.Time
}

// ObserveCertificates exports the expiry times of the certificates in use. It is called once. The
// function runs at every scrape, because certificates are replaced while the node runs.
func (m *Metrics) ObserveCertificates(all func() []Certificate) error {
	return m.registry.Register(certificates{all})
}

type certificates struct{ all func() []Certificate }

var expires = newDesc("certificate_expiry_timestamp_seconds", "Expiry time of a certificate that this node uses or trusts.", "use", "subject")

// Describe implements prometheus.Collector.
func (c certificates) Describe(out chan<- *prometheus.Desc) { out <- expires }

// Collect implements prometheus.Collector. If several certificates share a name, as during a CA
// rotation, it reports the earliest expiry.
func (c certificates) Collect(out chan<- prometheus.Metric) {
	first := map[[2]string]time.Time{}
	for _, x := range c.all() {
		name := [2]string{x.Use, x.Subject}
		if until, ok := first[name]; !ok || x.Until.Before(until) {
			first[name] = x.Until
		}
	}
	for name, until := range first {
		out <- prometheus.MustNewConstMetric(expires, prometheus.GaugeValue, float64(until.Unix()), name[0], name[1])
	}
}
