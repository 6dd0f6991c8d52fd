package daemon

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/time/rate"
)

// ownAccountNetwork is the Raft network of a node on loopback without TLS. Anyone who can use the Raft
// port can act as a node and needs no operator token, so it connects only the processes of one
// account, and root. It asks the kernel who owns the other end, which needs nothing from the peer.
type ownAccountNetwork struct {
	uid int
	log hclog.Logger
}

// newOwnAccountNetwork returns an error if this system does not reveal the owners of sockets.
func newOwnAccountNetwork(log hclog.Logger) (ownAccountNetwork, error) {
	n := ownAccountNetwork{uid: os.Geteuid(), log: log}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return n, err
	}
	defer l.Close()
	return n, n.check(l.Addr(), nil)
}

// check returns an error unless the account or root owns the socket at local that is connected to
// remote. If remote is nil, it checks the listener at local.
func (n ownAccountNetwork) check(local, remote net.Addr) error {
	to, _ := remote.(*net.TCPAddr)
	uid, err := socketOwner(local.(*net.TCPAddr), to)
	switch {
	case err != nil:
		return fmt.Errorf("find the account at %s: %w", local, err)
	case uid != n.uid && uid != 0:
		return fmt.Errorf("the process at %s belongs to another account (user ID %d), which could read this node's secrets as a member: "+
			"run all nodes under one account or with TLS, or set insecure to accept the risk", local, uid)
	}
	return nil
}

// Dial implements cluster.Network.
func (n ownAccountNetwork) Dial(ctx context.Context, address string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil || !conn.RemoteAddr().(*net.TCPAddr).IP.IsLoopback() {
		return conn, err
	}
	// The connection's other end has no owner until it is accepted, but the listener has.
	if err := n.check(conn.RemoteAddr(), nil); err != nil {
		conn.Close()
		return nil, err
	}
	return conn, nil
}

// Listen implements cluster.Network.
func (n ownAccountNetwork) Listen(address string) (net.Listener, error) {
	l, err := net.Listen("tcp", address)
	if err != nil {
		return nil, err
	}
	return &ownAccountListener{Listener: l, network: n, refusals: rate.Sometimes{Interval: time.Minute}}, nil
}

type ownAccountListener struct {
	net.Listener
	network  ownAccountNetwork
	refusals rate.Sometimes // limits the log, because a refused node retries many times a second
}

func (l *ownAccountListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if err = l.network.check(conn.RemoteAddr(), conn.LocalAddr()); err == nil {
			return conn, nil
		}
		conn.Close()
		if !errors.Is(err, os.ErrNotExist) { // A peer that has already disconnected is not worth a warning.
			l.refusals.Do(func() { l.network.log.Warn("refused a connection to the Raft port", "error", err) })
		}
	}
}
