package doctor

import (
	"context"
	"errors"
	"net"
	"strings"
	"syscall"
)

const (
	// A node uses up to 512 peer connections, one connection for each client and participant, and
	// about ten files. With a limit below warnFileLimit it may run out under load.
	warnFileLimit = 4096
	// With a limit below failFileLimit it runs out even without load.
	failFileLimit = 768
)

func (e *checker) openFiles() {
	limit, known := fileLimit()
	remedy := "raise the limit: LimitNOFILE=65536 in the systemd unit, or ulimit -n 65536"
	switch {
	case !known:
		e.report("open files", "", Skip, "", "not reported on this platform")
	case limit < failFileLimit:
		e.report("open files", "", Fail, remedy, "the limit is %d files and connections; peers alone may use 512", limit)
	case limit < warnFileLimit:
		e.report("open files", "", Warn, remedy, "the limit is %d files and connections", limit)
	default:
		e.report("open files", "", OK, "", "the limit is %d", limit)
	}
}

// ownNode detects whether this node is running by querying its Raft address.
func (e *checker) ownNode(ctx context.Context) {
	address := e.Config.AdvertisedRaft()
	if address == "" {
		return
	}
	g, err := e.askNode(ctx, address)
	switch {
	case err != nil:
		e.report("node", e.Config.NodeID, OK, "", "not running")
	case g.ID != e.Config.NodeID:
		e.report("node", e.Config.NodeID, Fail, "correct --node-id or --raft-addr", "node %s answers at %s", g.ID, address)
	default:
		e.running = true
		e.report("node", e.Config.NodeID, OK, "", "running: %s", describe(g))
	}
	if err == nil {
		e.nodes = append(e.nodes, nodeInfo{id: g.ID, address: address, PeerInfo: g, self: e.running})
	}
}

// ports checks that the node's ports are free if it is stopped, and respond if it is running.
func (e *checker) ports(ctx context.Context) {
	for _, l := range []struct{ setting, address string }{
		{"raft-addr", e.Config.RaftAddr}, {"grpc-addr", e.Config.GRPCAddr},
		{"http-addr", e.Config.HTTPAddr}, {"operator-addr", e.Config.OperatorAddr},
	} {
		if l.address == "" || strings.HasSuffix(l.address, ":0") {
			continue
		}
		if e.running {
			e.answers(ctx, l.setting, l.address)
		} else {
			e.free(l.setting, l.address)
		}
	}
}

func (e *checker) answers(ctx context.Context, setting, address string) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	var d net.Dialer
	conn, err := d.DialContext(ctx, "tcp", address)
	if err != nil {
		e.report("port", setting, Fail, "check that the running node uses this configuration", "the node is running, but %s is unreachable: %s", address, err)
		return
	}
	conn.Close()
	e.report("port", setting, OK, "", "%s is reachable", address)
}

func (e *checker) free(setting, address string) {
	l, err := net.Listen("tcp", address)
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		e.report("port", setting, Fail, "choose another port with --"+setting+", or stop that process (ss -ltnp shows it)", "another process is listening on %s", address)
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		e.report("port", setting, Fail, "use an address of this machine, or 0.0.0.0", "%s is not an address of this machine", address)
	case errors.Is(err, syscall.EACCES):
		e.report("port", setting, Fail, "choose a port above 1023, or give the process CAP_NET_BIND_SERVICE", "this user is not permitted to listen on %s", address)
	case err != nil:
		e.report("port", setting, Fail, "correct --"+setting, "%s", err)
	default:
		l.Close()
		e.report("port", setting, OK, "", "%s is free", address)
	}
}
