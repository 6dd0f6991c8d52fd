package daemon

import (
	"context"
	"errors"
	"sync"

	"github.com/decree-tx/decree/cmd/internal/logs"
	"github.com/decree-tx/decree/cmd/internal/metrics"
	"github.com/decree-tx/decree/cmd/internal/operator"
	"github.com/decree-tx/decree/coordinator/node"
)

// serveOperators starts the operator server. It runs before the node opens, so that health checks
// can report a node that is still waiting for its peers.
func (d *Daemon) serveOperators(levels *logs.Levels) error {
	if d.cfg.OperatorAddr == "" {
		return nil
	}
	var err error
	d.operators, err = operator.Listen(d.cfg.OperatorAddr, operator.Config{
		Metrics: d.metrics.Handler(), Ready: d.readiness.check, Levels: levels, Hosts: d.cfg.Hosts(),
	})
	if err != nil {
		return err
	}
	d.Operator = d.operators.Addr()
	return nil
}

func (d *Daemon) closeOperators() {
	if d.operators != nil {
		d.operators.Close()
	}
}

// readiness tracks whether this node should receive client traffic.
type readiness struct {
	mu                sync.Mutex
	node              *node.Node // nil before it has opened
	serving, stopping bool
}

func (r *readiness) opened(n *node.Node) { r.change(func() { r.node = n }) }
func (r *readiness) serves()             { r.change(func() { r.serving = true }) }
func (r *readiness) stops()              { r.change(func() { r.stopping = true }) }

func (r *readiness) change(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f()
}

// The reasons for not being ready, besides the cluster's.
var (
	errOpening  = errors.New("the node is opening its log or waiting for its peers")
	errStopping = errors.New("the node is shutting down")
)

// check returns nil if this node is serving and has caught up, and otherwise the reason why it is
// not ready.
func (r *readiness) check() error {
	node, err := r.open()
	if err != nil {
		return err
	}
	return node.Cluster.Ready(context.Background()) // it takes half a second at most
}

// open returns the node while it serves.
func (r *readiness) open() (*node.Node, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case r.stopping:
		return nil, errStopping
	case r.node == nil, !r.serving:
		return nil, errOpening
	}
	return r.node, nil
}

// expiry returns the expiry times of the certificates in use, for metrics.
func (s *security) expiry() (all []metrics.Certificate) {
	if s == nil {
		return nil
	}
	for _, e := range s.certificates.Expiry() {
		all = append(all, metrics.Certificate{Use: e.Use, Subject: e.Subject, Until: e.Until})
	}
	return all
}
