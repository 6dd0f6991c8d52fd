package metrics

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/coordinator/meter"
	"github.com/decree-tx/decree/fsm/txn"
)

// transactionMeter implements meter.Meter. The labels for hot paths are resolved in advance, so
// recording costs only a few atomic additions.
type transactionMeter struct {
	committed timing
	aborted   timing
	phases    struct{ prepare, decision, delivery timing }
	outcomes  [txn.ReasonRefused + 1]prometheus.Counter // by abort reason; ReasonNone counts commits
	refused   *prometheus.CounterVec

	batched, inOrder, lockWaits, deadlocks prometheus.Counter

	calls   *prometheus.CounterVec
	latency *prometheus.HistogramVec

	mu           sync.Mutex
	participants map[string]*participantMeter // guarded by mu
}

// timing is a histogram that periodically records an exemplar.
type timing struct {
	prometheus.Histogram
	wantsExemplar *atomic.Bool // whether the next observation becomes an exemplar
}

func newTiming(h prometheus.Observer) timing {
	return timing{h.(prometheus.Histogram), new(atomic.Bool)}
}

func (t timing) observe(id txn.TxID, took time.Duration) {
	if t.wantsExemplar.Load() && t.wantsExemplar.CompareAndSwap(true, false) {
		t.example(id, took)
		return
	}
	t.Observe(took.Seconds())
}

func (t timing) example(id txn.TxID, took time.Duration) {
	t.Histogram.(prometheus.ExemplarObserver).ObserveWithExemplar( // Every histogram implements this.
		took.Seconds(), prometheus.Labels{"txid": id.String()})
}

func newMeter(r prometheus.Registerer) *transactionMeter {
	seconds := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Namespace: namespace, Name: "transaction_seconds",
		Help:    "Time on this leader from a transaction's admission, or the end of its enlistment, until its decision is applied.",
		Buckets: fine,
	}, []string{"outcome"})
	phase := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Namespace: namespace, Name: "transaction_phase_seconds",
		Help:    "Time that transactions spend in each phase: prepare (until the decision is proposed), decision (until it is applied) and delivery (until every branch acknowledges it).",
		Buckets: fine,
	}, []string{"phase"})
	outcomes := prometheus.NewCounterVec(prometheus.CounterOpts{
		Namespace: namespace, Name: "transactions_total",
		Help: "Transactions decided by this leader, by outcome and abort reason.",
	}, []string{"outcome", "reason"})
	counter := func(name, help string) prometheus.Counter {
		c := prometheus.NewCounter(prometheus.CounterOpts{Namespace: namespace, Name: name, Help: help})
		r.MustRegister(c)
		return c
	}
	m := &transactionMeter{
		batched:   counter("transactions_batched_total", "Transactions that committed as members of a batch."),
		inOrder:   counter("prepared_in_order_total", "Transactions whose branches were prepared one at a time because of contention."),
		lockWaits: counter("lock_waits_total", "Transactions that were seen waiting for a lock. Waits of a few milliseconds are usually missed."),
		deadlocks: counter("deadlock_aborts_total", "Transactions that this leader aborted to break a deadlock."),
		refused: prometheus.NewCounterVec(prometheus.CounterOpts{
			Namespace: namespace, Name: "submissions_refused_total",
			Help: "New transactions that this leader rejected, by reason.",
		}, []string{"reason"}),
		calls: prometheus.NewCounterVec(prometheus.CounterOpts{
			Namespace: namespace, Name: "participant_calls_total",
			Help: "Completed calls to participants, by result.",
		}, []string{"participant", "operation", "result"}),
		latency: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Namespace: namespace, Name: "participant_call_seconds",
			Help:    "Duration of calls to participants, including failed calls.",
			Buckets: coarse,
		}, []string{"participant", "operation"}),
		participants: make(map[string]*participantMeter),
	}
	m.committed = newTiming(seconds.WithLabelValues("committed"))
	m.aborted = newTiming(seconds.WithLabelValues("aborted"))
	m.phases.prepare = newTiming(phase.WithLabelValues("prepare"))
	m.phases.decision = newTiming(phase.WithLabelValues("decision"))
	m.phases.delivery = newTiming(phase.WithLabelValues("delivery"))
	for reason := range m.outcomes {
		outcome := "aborted"
		if txn.ReasonCode(reason) == txn.ReasonNone {
			outcome = "committed"
		}
		m.outcomes[reason] = outcomes.WithLabelValues(outcome, txn.ReasonCode(reason).String())
	}
	for _, reason := range refusals {
		m.refused.WithLabelValues(reason.label)
	}
	m.refused.WithLabelValues(otherRefusal)
	r.MustRegister(seconds, phase, outcomes, m.refused, m.calls, m.latency)
	return m
}

// timings returns all histograms that record exemplars.
func (m *transactionMeter) timings() []timing {
	return []timing{m.committed, m.aborted, m.phases.prepare, m.phases.decision, m.phases.delivery}
}

// Decided implements meter.Meter.
func (m *transactionMeter) Decided(d meter.Decided) {
	reason, whole := txn.ReasonNone, m.committed
	if d.Decision == txn.Abort {
		reason, whole = d.Reason, m.aborted
	}
	if int(reason) < len(m.outcomes) {
		m.outcomes[reason].Inc()
	}
	if d.Batched {
		m.batched.Inc()
	}
	if d.InOrder {
		m.inOrder.Inc()
	}
	if d.LockWait {
		m.lockWaits.Inc()
	}
	if d.Deadlock {
		m.deadlocks.Inc()
	}
	if d.Tombstone {
		return // There is no duration to record.
	}
	whole.observe(d.TxID, d.Preparing+d.Deciding)
	m.phases.prepare.observe(d.TxID, d.Preparing)
	m.phases.decision.observe(d.TxID, d.Deciding)
}

// Delivered implements meter.Meter.
func (m *transactionMeter) Delivered(id txn.TxID, took time.Duration) {
	m.phases.delivery.observe(id, took)
}

// refusals maps admission errors to labels. The first match wins.
var refusals = []struct {
	err   error
	label string
}{
	{txn.ErrExpired, "expired"},
	{txn.ErrFuture, "future"},
	{txn.ErrOtherGroup, "other-group"},
	{coordinator.ErrUnknownParticipant, "unknown-participant"},
}

const (
	busyRefusal  = "busy"
	otherRefusal = "invalid"
)

// Refused implements meter.Meter.
func (m *transactionMeter) Refused(err error) {
	label := otherRefusal
	var busy *coordinator.BusyError
	if errors.As(err, &busy) {
		label = busyRefusal
	}
	for _, r := range refusals {
		if errors.Is(err, r.err) {
			label = r.label
			break
		}
	}
	m.refused.WithLabelValues(label).Inc()
}

// Participant implements meter.Meter.
func (m *transactionMeter) Participant(name string) meter.Participant {
	m.mu.Lock()
	defer m.mu.Unlock()
	p, ok := m.participants[name]
	if !ok {
		p = m.newParticipant(name)
		m.participants[name] = p
	}
	return p
}

// Unregistered implements meter.Meter.
func (m *transactionMeter) Unregistered(name string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.participants, name)
	m.calls.DeletePartialMatch(prometheus.Labels{"participant": name})
	m.latency.DeletePartialMatch(prometheus.Labels{"participant": name})
}

// operations are the calls that are counted, by txn.WorkKind.
var operations = map[txn.WorkKind]string{txn.PrepareBranch: "prepare", txn.CommitBranch: "commit", txn.AbortBranch: "abort"}

// participantMeter implements meter.Participant.
type participantMeter struct {
	kinds [txn.AbortBranch + 1]operationMeter
}

type operationMeter struct {
	latency prometheus.Observer
	results [meter.CallResults]prometheus.Counter
}

func (m *transactionMeter) newParticipant(name string) *participantMeter {
	p := &participantMeter{}
	for kind, operation := range operations {
		o := &p.kinds[kind]
		o.latency = m.latency.WithLabelValues(name, operation)
		for r := range o.results {
			if result := meter.CallResult(r); result.Answers(kind) {
				o.results[r] = m.calls.WithLabelValues(name, operation, result.String())
			}
		}
	}
	return p
}

// Called implements meter.Participant.
func (p *participantMeter) Called(kind txn.WorkKind, result meter.CallResult, took time.Duration) {
	o := &p.kinds[kind]
	o.latency.Observe(took.Seconds())
	o.results[result].Inc()
}
