package metrics

import (
	"errors"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/decree-tx/decree/cmd/internal/backup"
)

// ObserveBackups exports the state of the scheduled backups. It is called at most once.
func (m *Metrics) ObserveBackups(s *backup.Scheduler) error {
	return errors.Join(
		m.registry.Register(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "decree_backup_last_success_timestamp_seconds",
			Help: "Unix time of the newest verified backup that this node has seen as the leader, or 0. Use the maximum over the nodes.",
		}, func() float64 { return unixSeconds(s.Status().Last) })),
		m.registry.Register(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "decree_backup_interval_seconds",
			Help: "The backup_interval setting. The backup metrics exist only if backup_to is set.",
		}, s.Interval.Seconds)),
		m.registry.Register(prometheus.NewCounterFunc(prometheus.CounterOpts{
			Name: "decree_backup_failures_total",
			Help: "Failed attempts to take a scheduled backup or to delete old ones.",
		}, func() float64 { return float64(s.Status().Failures) })),
	)
}

// unixSeconds returns 0 for the zero time.
func unixSeconds(t time.Time) float64 { return float64(max(t.Unix(), 0)) }
