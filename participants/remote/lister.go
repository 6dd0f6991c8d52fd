// Package remote has the code that the drivers for remote services share. It detects whether a
// service can list its prepared branches, and loads TLS certificates that can be rotated at run
// time.
package remote

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/participants"
)

// MaxRecovered limits the branches that one Recover accepts, which bounds its memory use. A longer
// list is an error, because truncating it would hide branches.
const MaxRecovered = 100_000

const (
	// probeCluster is not a real cluster id, so its list is empty.
	probeCluster = "probe"
	probeTimeout = 30 * time.Second
	probePause   = 250 * time.Millisecond
	// probePauseMax is the longest interval between probes of a service that is down or cannot
	// list. The service may come up or be upgraded later.
	probePauseMax = time.Minute
)

// List asks a service for its prepared branches of a cluster. The error wraps errors.ErrUnsupported
// if the service cannot list them. If mayWait is true, the call may wait for a service that is
// down.
type List func(ctx context.Context, cluster string, mayWait bool) ([]participants.Branch, error)

// Lister implements Recover and Recovers of participants.Participant for a service.
type Lister struct {
	list     List
	log      hclog.Logger
	recovers atomic.Bool
	stop     context.CancelFunc
	stopped  chan struct{}
}

// NewLister finds out in the background whether the service can list its branches, so that
// the first transactions need not wait for a recovery scan. Close it when done.
func NewLister(list List, log hclog.Logger) *Lister {
	ctx, stop := context.WithCancel(context.Background())
	l := &Lister{list: list, log: log, stop: stop, stopped: make(chan struct{})}
	go l.probe(ctx)
	return l
}

// Close ends the probing and waits for it.
func (l *Lister) Close() {
	l.stop()
	<-l.stopped
}

// Recovers returns true once the service has listed its branches, until it reports that it does not
// support listing.
func (l *Lister) Recovers() bool { return l.recovers.Load() }

// Recover lists the prepared branches of a cluster. The error of a service that cannot do
// that wraps errors.ErrUnsupported.
func (l *Lister) Recover(ctx context.Context, cluster string) ([]participants.Branch, error) {
	return l.recover(ctx, cluster, false)
}

func (l *Lister) recover(ctx context.Context, cluster string, mayWait bool) ([]participants.Branch, error) {
	branches, err := l.list(ctx, cluster, mayWait)
	switch {
	case err == nil:
		if !l.recovers.Swap(true) {
			l.log.Info("the service supports Recover; prepares can be sent before the transaction is replicated")
		}
	case errors.Is(err, errors.ErrUnsupported):
		if l.recovers.Swap(false) {
			l.log.Warn("the service no longer supports Recover; prepares will wait until the transaction is replicated")
		}
	}
	return branches, err
}

func (l *Lister) probe(ctx context.Context) {
	defer close(l.stopped)
	for retry := async.NewBackoff(probePause, probePauseMax); ; {
		call, cancel := context.WithTimeout(ctx, probeTimeout)
		_, err := l.recover(call, probeCluster, true)
		cancel()
		if err == nil {
			return
		}
		if errors.Is(err, errors.ErrUnsupported) {
			retry = async.NewBackoff(probePauseMax, probePauseMax)
		}
		if !retry.Wait(ctx) {
			return
		}
	}
}
