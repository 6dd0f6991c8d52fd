package clustertest

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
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
	sender := raft.NewNetworkTransport(raftStreams{listener, host, id}, 1, waitTimeout, io.Discard)
	request := raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}}
	err = sender.TimeoutNow(raft.ServerID(id), raft.ServerAddress(Address(id)), &request, new(raft.TimeoutNowResponse))
	if err := errors.Join(err, sender.Close()); err != nil {
		c.t.Fatalf("start an election at %s: %v", id, err)
	}
}

// raftStreams is a raft.StreamLayer that reaches a node of a cluster that was never restored.
type raftStreams struct {
	net.Listener
	host *Host
	to   string // the node's ID
}

func (s raftStreams) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	conn, err := s.host.Dial(ctx, string(to))
	if err != nil {
		return nil, err
	}
	if err := s.handshake(conn); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return conn, nil
}

// handshake introduces the sender as a node that does not know its cluster's ID yet, and skips the response.
func (s raftStreams) handshake(conn net.Conn) error {
	request := fmt.Sprintf(`{"version":1,"next":"raft","hello":{"from":"campaign","process":"campaign","to":%q}}`, s.to)
	if _, err := conn.Write(append(binary.BigEndian.AppendUint32([]byte{'H'}, uint32(len(request))), request...)); err != nil {
		return err
	}
	var size uint32
	if err := binary.Read(conn, binary.BigEndian, &size); err != nil {
		return err
	}
	_, err := io.CopyN(io.Discard, conn, int64(size))
	return err
}
