package metrics

import (
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	gometrics "github.com/hashicorp/go-metrics"
	"github.com/prometheus/client_golang/prometheus"
)

// ObserveRaft exports the metrics of the Raft library and its log stores under their own names,
// such as raft_commitTime (in milliseconds). Those libraries share one process-wide sink, so call
// it once, and only in a process that runs a single node.
func (m *Metrics) ObserveRaft() error {
	s := &sink{series: make(map[string]*series)}
	conf := gometrics.DefaultConfig("")
	conf.EnableHostname = false
	conf.EnableRuntimeMetrics = false // The Go collector is more complete.
	if _, err := gometrics.NewGlobal(conf, s); err != nil {
		return err
	}
	return m.registry.Register(s)
}

// maxSeries bounds the series that the libraries can create. They use about eighty names, a few of
// them once for each peer.
const maxSeries = 2048

// sink implements go-metrics' MetricSink, and prometheus.Collector.
type sink struct {
	mu     sync.RWMutex
	series map[string]*series // guarded by mu: by name and labels
}

// series is one metric with one set of labels.
type series struct {
	kind   prometheus.ValueType // Untyped for a sample
	name   string
	labels []gometrics.Label

	sum   atomicFloat // for a gauge, the current value
	count atomic.Uint64
}

type atomicFloat struct{ bits atomic.Uint64 }

func (f *atomicFloat) set(v float64) { f.bits.Store(math.Float64bits(v)) }
func (f *atomicFloat) get() float64  { return math.Float64frombits(f.bits.Load()) }

func (f *atomicFloat) add(v float64) {
	for {
		old := f.bits.Load()
		if f.bits.CompareAndSwap(old, math.Float64bits(math.Float64frombits(old)+v)) {
			return
		}
	}
}

// SetGauge implements MetricSink, as the methods after it do.
func (s *sink) SetGauge(key []string, v float32) { s.SetGaugeWithLabels(key, v, nil) }

func (s *sink) SetGaugeWithLabels(key []string, v float32, labels []gometrics.Label) {
	if x := s.find(prometheus.GaugeValue, key, labels); x != nil {
		x.sum.set(float64(v))
	}
}

func (s *sink) IncrCounter(key []string, v float32) { s.IncrCounterWithLabels(key, v, nil) }

func (s *sink) IncrCounterWithLabels(key []string, v float32, labels []gometrics.Label) {
	if x := s.find(prometheus.CounterValue, key, labels); x != nil && v > 0 {
		x.sum.add(float64(v))
	}
}

func (s *sink) AddSample(key []string, v float32) { s.AddSampleWithLabels(key, v, nil) }

func (s *sink) AddSampleWithLabels(key []string, v float32, labels []gometrics.Label) {
	if x := s.find(prometheus.UntypedValue, key, labels); x != nil {
		x.sum.add(float64(v))
		x.count.Add(1)
	}
}

func (s *sink) EmitKey([]string, float32) {}

// find returns the series for a name and labels. It returns nil if there are too many series or the
// name is used for another metric type.
func (s *sink) find(kind prometheus.ValueType, key []string, labels []gometrics.Label) *series {
	var room [128]byte // avoids an allocation for nearly all keys
	id := appendIdentity(room[:0], key, labels)
	s.mu.RLock()
	x, ok := s.series[string(id)]
	s.mu.RUnlock()
	if !ok {
		x = s.add(kind, string(id), key, labels)
	}
	if x == nil || x.kind != kind {
		return nil
	}
	return x
}

func appendIdentity(id []byte, key []string, labels []gometrics.Label) []byte {
	for _, k := range key {
		id = append(append(id, k...), '_')
	}
	for _, l := range labels {
		id = append(append(id, 0), l.Name...)
		id = append(append(id, 0), l.Value...)
	}
	return id
}

func (s *sink) add(kind prometheus.ValueType, id string, key []string, labels []gometrics.Label) *series {
	s.mu.Lock()
	defer s.mu.Unlock()
	if x, ok := s.series[id]; ok {
		return x
	}
	if len(s.series) >= maxSeries {
		return nil
	}
	x := &series{kind: kind, name: seriesName(key), labels: slices.Clone(labels)}
	s.series[id] = x
	return x
}

// seriesName joins a key in the same way as the Prometheus sink of go-metrics.
func seriesName(key []string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case r >= 'a' && r <= 'z', r >= 'A' && r <= 'Z', r >= '0' && r <= '9', r == '_':
			return r
		default:
			return '_'
		}
	}, strings.Join(key, "_"))
}

// Describe implements prometheus.Collector. It sends nothing, because series appear dynamically.
func (s *sink) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (s *sink) Collect(out chan<- prometheus.Metric) {
	s.mu.RLock()
	all := slices.Collect(maps.Values(s.series))
	s.mu.RUnlock()
	for _, x := range all {
		out <- x.metric()
	}
}

func (x *series) metric() prometheus.Metric {
	var names, values []string
	for _, l := range x.labels {
		names, values = append(names, seriesName([]string{l.Name})), append(values, l.Value)
	}
	name := x.name
	if x.kind == prometheus.CounterValue {
		name += "_total"
	}
	desc := prometheus.NewDesc(name, "Reported by hashicorp/raft or its log store. Times are in milliseconds.", names, nil)
	if x.kind == prometheus.UntypedValue {
		return prometheus.MustNewConstSummary(desc, x.count.Load(), x.sum.get(), nil, values...)
	}
	return prometheus.MustNewConstMetric(desc, x.kind, x.sum.get(), values...)
}
