package clustertest

import (
	"context"
	"errors"
	"io"
	"net"
	"time"

	"github.com/hashicorp/raft"
)

// Campaign makes a running node start an election at once, with the message that a leader sends to
// its successor. A test in real time can then use Raft timeouts that a busy machine never reaches,
// without waiting that long for its first leader.
func (c *Cluster) Campaign(id string) {
	c.t.Helper()
	host := c.Network.Host("campaign")
	listener, err := host.Listen(Address("campaign"))
	if err != nil {
		c.t.Fatal(err)
	}
	sender := raft.NewNetworkTransport(raftStreams{listener, host}, 1, waitTimeout, io.Discard)
	request := raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}}
	err = sender.TimeoutNow(raft.ServerID(id), raft.ServerAddress(Address(id)), &request, new(raft.TimeoutNowResponse))
	if err := errors.Join(err, sender.Close()); err != nil {
		c.t.Fatalf("start an election at %s: %v", id, err)
	}
}

// raftStreams is a raft.StreamLayer that reaches the nodes of a cluster that was never restored.
type raftStreams struct {
	net.Listener
	host *Host
}

func (s raftStreams) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	conn, err := s.host.Dial(ctx, string(to))
	if err != nil {
		return nil, err
	}
	// The first byte marks the connection as carrying Raft's messages.
	if _, err := conn.Write([]byte{'R'}); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return conn, nil
}
