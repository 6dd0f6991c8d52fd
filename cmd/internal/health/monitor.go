package health

import (
	"context"
	"sync"
	"time"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/fsm/support/async"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/troubles"
)

const (
	// askInterval is the pause between rounds of reports. A round opens one connection to each member.
	askInterval = time.Second
	// askTimeout keeps a member that hangs from delaying the reports of the others.
	askTimeout = 2 * time.Second
	// checkInterval is the pause between self-checks. It matches how often a node reloads its certificates.
	checkInterval = 2 * time.Second
	// shortPause replaces both pauses while a result is pending.
	shortPause = 200 * time.Millisecond
	// stuckAfter is far longer than a self-check takes, unless a file system hangs.
	stuckAfter = 30 * time.Second
)

// Node is what a [Monitor] reads. Only Reports and Check may block.
type Node struct {
	Members func() []cluster.Member
	Reports func(context.Context) []cluster.MemberReport
	// Revision returns the revision of the newest participant registration.
	Revision func() uint64
	// Check returns why this node could not lead and could not restart. Each result is nil if it could.
	Check func() (cannotLead, cannotRestart *cluster.Fault)
}

// Monitor keeps one node's assessment up to date. Its methods may be called concurrently.
type Monitor struct {
	node Node // set once by NewMonitor

	mu            sync.Mutex // guards the fields below; never held during I/O
	assessor      assessor
	checked       *cluster.SelfCheck // the latest result, or nil
	checkingSince time.Time          // zero between self-checks
	unreachable   map[string]string  // replaced, never modified
}

// NewMonitor returns a monitor for the node with the given ID. It does not call the node's functions yet.
func NewMonitor(id string, node Node) *Monitor {
	return &Monitor{node: node, assessor: assessor{self: id}}
}

// Health returns the current assessment without blocking.
func (m *Monitor) Health() *decreev1.Health {
	members, revision := m.node.Members(), m.node.Revision()
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.assessor.assess(members, revision)
}

// SelfCheck implements [cluster.Config.SelfCheck]. It may be called while the node is still opening.
func (m *Monitor) SelfCheck() *cluster.SelfCheck {
	m.mu.Lock()
	defer m.mu.Unlock()
	var own cluster.SelfCheck
	if m.checked != nil {
		own = *m.checked
	}
	if !m.checkingSince.IsZero() && time.Since(m.checkingSince) > stuckAfter {
		own.CannotRestart = Fault(decreev1.HealthCause_HEALTH_CAUSE_CHECK_STUCK, "reading its files has taken more than %s", stuckAfter)
	} else if m.checked == nil {
		return nil
	}
	own.Unreachable = m.unreachable
	return &own
}

// Run checks this node and asks the members until ctx ends.
func (m *Monitor) Run(ctx context.Context) {
	var checks sync.WaitGroup
	defer checks.Wait()
	checks.Go(func() {
		for ctx.Err() == nil {
			revision := m.node.Revision()
			m.check(ctx, revision)
			pause(ctx, checkInterval, func() bool { return m.node.Revision() != revision })
		}
	})
	for ctx.Err() == nil {
		m.ask(ctx)
		pause(ctx, askInterval, func() bool { return troubles.HealthPending(m.Health()) })
	}
}

// pause waits for the interval, or for less if due returns true.
func pause(ctx context.Context, interval time.Duration, due func() bool) {
	for range interval / shortPause {
		if !async.Sleep(ctx, shortPause) || due() {
			return
		}
	}
}

// check runs one self-check. A read from a file cannot be canceled and must not keep the node from stopping,
// so check does not wait for the result after ctx has ended.
func (m *Monitor) check(ctx context.Context, revision uint64) {
	m.mu.Lock()
	m.checkingSince = time.Now()
	m.mu.Unlock()
	done := make(chan *cluster.SelfCheck, 1)
	go func() {
		lead, restart := m.node.Check()
		if (lead != nil || restart != nil) && async.Sleep(ctx, shortPause) {
			lead, restart = m.node.Check() // a file may have been in the middle of being replaced
		}
		done <- &cluster.SelfCheck{CannotLead: lead, CannotRestart: restart, Revision: revision}
	}()
	select {
	case result := <-done:
		m.mu.Lock()
		defer m.mu.Unlock()
		m.checked, m.checkingSince = result, time.Time{}
	case <-ctx.Done():
	}
}

// ask collects one round of reports.
func (m *Monitor) ask(ctx context.Context) {
	asking, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	reports := m.node.Reports(asking)
	if ctx.Err() != nil {
		return // the errors say nothing about the members
	}
	unreachable := map[string]string{}
	for _, r := range reports {
		if r.Err != nil {
			unreachable[r.ID] = OneLine(r.Err.Error())
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.unreachable = unreachable
	m.assessor.observe(time.Now(), reports)
}
