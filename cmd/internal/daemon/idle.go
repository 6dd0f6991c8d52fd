package daemon

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/transport"
)

// exitOrIdle returns the node's exit function. With auto_admit, a node that an operator removes stays idle instead
// of exiting, because its supervisor would restart it and it would rejoin.
func (d *Daemon) exitOrIdle(exit func(error)) func(error) {
	if !d.cfg.AutoAdmit {
		return exit
	}
	return func(err error) {
		switch {
		case errors.Is(err, cluster.ErrRemovedWhileRunning):
			close(d.removed)
		case errors.Is(err, cluster.ErrRemoved) && len(d.cfg.Peers) > 1:
			exit(fmt.Errorf("%w; if you start it again, it erases its data and rejoins", err))
		default:
			exit(err)
		}
	}
}

// idle waits for ctx to end. It keeps the client ports open and answers /healthz, so that a liveness probe causes
// no restart.
func (d *Daemon) idle(ctx context.Context) error {
	d.logger.Warn("this node was removed and is idle: stop it, or restart it to erase its data and rejoin", "node", d.cfg.NodeID)
	if l, err := listen(d.cfg); err != nil {
		d.logger.Warn("cannot keep the client ports open", "error", err)
	} else {
		defer l.close()
		defer listeners{grpc: l.grpc}.refuse()()
		defer transport.ServeRemoved(l.http, d.Certificates(), d.logger)()
	}
	<-ctx.Done()
	return nil
}

// refuse closes every incoming connection until stop is called. A client then tries another node at once, where it
// would otherwise wait for its timeout.
func (l listeners) refuse() (stop func()) {
	var ports []*net.TCPListener
	var accepting sync.WaitGroup
	for _, listener := range []net.Listener{l.grpc, l.http} {
		if port, enabled := listener.(*net.TCPListener); enabled {
			ports = append(ports, port)
			accepting.Go(func() {
				for conn, err := port.Accept(); err == nil; conn, err = port.Accept() {
					conn.Close()
				}
			})
		}
	}
	setDeadline := func(t time.Time) {
		for _, port := range ports {
			port.SetDeadline(t)
		}
	}
	return func() {
		setDeadline(time.Unix(1, 0))
		accepting.Wait()
		setDeadline(time.Time{})
	}
}
